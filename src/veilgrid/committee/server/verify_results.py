"""Whether the lines of a file of figures are what a committee has signed."""

import json
from collections.abc import Iterable
from dataclasses import dataclass

import msgspec

from veilgrid.deploy.settings import DeploymentFile
from veilgrid.source.messages import SignedFigure, signers_of


@dataclass(frozen=True, slots=True)
class CheckedFigure:
    """A line, from 1; ``problem`` is empty if it counts."""

    line: int
    problem: str


def check_lines(lines: Iterable[bytes], deployment: DeploymentFile) -> list[CheckedFigure]:
    """Look at each line: enough signatures, of this committee, rounds rising."""
    keys = {
        one.node: bytes.fromhex(one.verify_key) for one in deployment.process if one.role == "party"
    }
    degree = deployment.degree or (len(keys) - 1) // 2
    found, lasts = [], dict[str, int]()
    for number, line in enumerate(lines, 1):
        problem = ""
        try:
            signed = msgspec.json.decode(line, type=SignedFigure)
            figure = json.loads(bytes(signed.figure))
            committee, round_ = figure["committee"], int(figure["round"])
            question = figure.get("question", "")
        except (ValueError, KeyError, TypeError, msgspec.DecodeError):
            found.append(CheckedFigure(number, "is no signed figure"))
            continue
        signers = signers_of(signed, keys)
        if len(signers) <= degree:
            who = ", ".join(signers) or "nobody"
            problem = f"is signed by {who}; more than {degree} parties are needed"
        elif committee != deployment.name:
            problem = f"is of committee {committee!r}, not {deployment.name!r}"
        elif round_ <= lasts.get(question, 0):
            problem = f"has round {round_} after round {lasts[question]}"
        lasts[question] = max(lasts.get(question, 0), round_)
        found.append(CheckedFigure(number, problem))
    return found
