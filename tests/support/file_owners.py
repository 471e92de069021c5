"""Record which process writes which file, to check that no stored file has two writers."""

import io
import os
from collections.abc import Callable, Mapping, Set
from pathlib import Path

import pytest

from veilgrid.files import is_temporary


def watch_writes(patch: pytest.MonkeyPatch, on_write: Callable[[Path], object]) -> None:
    """Report each path that is opened for writing, renamed, linked or deleted."""

    def wrap(module, name: str, changed: Callable[..., tuple]) -> None:
        original = getattr(module, name)

        def wrapper(*arguments, **options):
            result = original(*arguments, **options)
            for path in changed(*arguments, **options):
                if not isinstance(path, int) and not any(map(is_temporary, Path(path).parts)):
                    on_write(Path(path).resolve())
            return result

        patch.setattr(module, name, wrapper)

    wrap(io, "open", lambda path, mode="r", *_, **__: (path,) if set(mode) & set("wax+") else ())
    wrap(os, "open", lambda path, flags, *_, **__: (path,) if flags & os.O_ACCMODE else ())
    for name in ("rename", "replace", "link"):
        wrap(os, name, lambda source, target, **_: (source, target))
    wrap(os, "unlink", lambda path, **_: (path,))


def record_writes(listing: Path) -> None:
    """Append each path that this process changes from now on to a file ``NODE.writes``."""
    descriptor = os.open(listing, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    watch_writes(pytest.MonkeyPatch(), lambda path: os.write(descriptor, f"{path}\n".encode()))


def read_writes(lists: Path, folder: Path) -> dict[str, set[Path]]:
    """Return the paths below ``folder`` that each ``NODE.writes`` in ``lists`` names."""
    return {
        file.stem: {
            path
            for path in map(Path, file.read_text().splitlines())
            if path.is_relative_to(folder.resolve())
        }
        for file in lists.glob("*.writes")
    }


def contested_files(writes: Mapping[str, Set[Path]]) -> list[str]:
    """Return each path that one process writes although another writes it, or its whole folder."""
    return sorted(
        f"{node} writes {path}, which belongs to {other}"
        for node, paths in writes.items()
        for path in paths
        for other, others_paths in writes.items()
        if other != node and not others_paths.isdisjoint((path, *path.parents))
    )
