"""Signed figures of a committee: their file, and a line for people."""

import json
import logging
import os
from pathlib import Path
from typing import Any, Final

import msgspec

from veilgrid.deploy.node.health import FIGURES_MAX
from veilgrid.source.messages import SignedFigure

TAIL_OCTETS: Final = 8 << 20
"""So much of the end of a file is read, however long the committee has run."""

_log = logging.getLogger("veilgrid.node")


class FigureFile:
    """Signed figures, one a line, each round of a question once also after a restart."""

    def __init__(self, path: Path) -> None:
        self._path = path
        path.parent.mkdir(parents=True, exist_ok=True)
        lines, torn = last_lines(path) if path.exists() else ([], b"")
        if torn:
            _log.warning("%s ends in half a figure, which is dropped", path)
            os.truncate(path, path.stat().st_size - len(torn))
        self.recent = lines[-FIGURES_MAX:]
        self._last: dict[str, int] = {}
        for figure in map(figure_in, lines):
            self._last[figure.get("question", "")] = figure["round"]

    def write(self, line: bytes, question: str, number: int) -> bool:
        """Append a figure; return False if it is there already."""
        if number <= self._last.get(question, 0):
            return False
        with self._path.open("ab") as file:
            file.write(line + b"\n")
        self._last[question] = number
        return True


def last_lines(path: Path) -> tuple[list[bytes], bytes]:
    """Return the last whole lines of a file, and what there is of one that is not finished."""
    with path.open("rb") as file:
        start = file.seek(max(file.seek(0, os.SEEK_END) - TAIL_OCTETS, 0))
        *lines, rest = file.read().split(b"\n")
    return lines[1 if start else 0 :], rest


def figure_in(line: bytes) -> dict[str, Any]:
    """Return what was signed, from a line of a file of figures."""
    found: dict[str, Any] = json.loads(bytes(msgspec.json.decode(line, type=SignedFigure).figure))
    return found


def why_withheld(figure: dict[str, Any]) -> str:
    """Return why a figure has no value."""
    faults = figure.get("electrical_check", {}).get("faults", [])
    return figure.get("withheld") or "; ".join(faults)


def figure_words(figure: dict[str, Any]) -> str:
    """Return a line for people."""
    head = f"round {figure['round']}"
    if figure.get("volume") == 0:
        return f"{head}: nobody of {figure['accepted']} sources trades"
    if figure["value"] is None:
        return f"{head}: withheld: {why_withheld(figure)}"
    count = figure["accepted"] + len(figure["rejected"])
    accepted = f"{figure['accepted']} of {count} sources"
    return f"{head}: {figure['function']} {figure['value']:.6g} from {accepted}"
