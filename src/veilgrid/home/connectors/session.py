"""What the connector of a site process needs from an open connection to either system."""

from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple, Protocol


class Order(NamedTuple):
    """A command for a device: a mode of the site controller, and the feed-in for ``power``."""

    mode: str
    kw: float = 0.0

    def __str__(self) -> str:
        if self.mode != "power":
            return "its own control" if self.mode == "normal" else f"the mode {self.mode}"
        return f"{'feed in' if self.kw > 0.0 else 'draw'} {abs(self.kw):.2f} kW"

    def is_like(self, other: "Order") -> bool:
        """Return whether both are the same command; a mode's power is only an expectation."""
        return self.mode == other.mode and (self.mode != "power" or self.kw == other.kw)


NORMAL: Final = Order("normal")


class Span(NamedTuple):
    """The mean of a quantity between two times, in seconds since 1970."""

    start_s: float
    end_s: float
    value: float


class Weather(NamedTuple):
    """What a system expects or measures: the power of all PV, and the outdoor temperature."""

    solar_kw: Sequence[Span] = ()
    outdoor_c: Sequence[Span] = ()


class Session(Protocol):
    """An open connection. Its methods raise ``TransportError`` when that is lost.

    Attributes
    ----------
    problems
        What the owner should know now, as complete sentences.
    reachable
        The devices to which a command can be delivered safely now.
    """

    problems: list[str]
    reachable: set[str]

    def read(self, now_s: float) -> dict[tuple[str, str], float]:
        """Return the values that are available, by device and key, and update the attributes."""

    def command(self, orders: Mapping[str, Order], now_s: float) -> list[tuple[str, str, bool]]:
        """Keep these orders in force and all other devices under their own control.

        Returns the device and the text of each change, and whether it was really sent.
        """

    def close(self) -> None:
        """End the connection."""
