"""The release of veilgrid that a process states to its peers [runtime 3]."""

from typing import Final

VERSION: Final = "0.3.0"
"""Equal to the version in pyproject.toml. It describes this code, whatever else is installed."""


def is_compatible(version: str) -> bool:
    """Return whether a peer speaks the same protocols, which only a patch release leaves alone."""
    return version.split(".")[:2] == VERSION.split(".")[:2]
