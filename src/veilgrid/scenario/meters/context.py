"""What the reading of all meter files shares."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from veilgrid.errors import Finding
from veilgrid.scenario.meters.model import MeterOptions
from veilgrid.scenario.series.axis import TimeContext
from veilgrid.tables.encoding import fold_name

EMPTY_ROW_ADVICE = "; a row with a time and empty cells is estimated"


@dataclass(frozen=True, slots=True)
class Survey:
    """What a question shows of a file: its header, and cells and the role of each series."""

    header: Sequence[str]
    is_table: bool = False
    samples: dict[str, list[str]] = field(default_factory=dict)
    roles: dict[str, str] = field(default_factory=dict)


@dataclass(kw_only=True)
class Context(TimeContext):
    """The options, and what has been learnt of the files so far.

    Attributes
    ----------
    is_folder
        True if the files are those of a folder, or several.
    headers
        By file, its header, and a few cells of each series of numbers.
    """

    options: MeterOptions
    is_folder: bool = False
    headers: dict[str, Survey] = field(default_factory=dict)

    @cached_property
    def known_names(self) -> dict[str, str]:
        """The names that the user has listed, by their folded spelling."""
        return {fold_name(name): name for name in self.options.names}

    def check_step(self, where: str, item: str, step: float) -> list[Finding]:
        """Return the error if a file has a row or a reading only every ``step`` minutes."""
        limit = max(self.options.minutes_max, self.horizon.interval_minutes if self.horizon else 0)
        advice = f"download readings with intervals of 1 to {limit} minutes"
        error = Finding(where, f"has a {item} every {step:g} minutes", advice)
        return [error] if step > limit else []
