"""Template filters that put the numbers of the member's and the operator's page into words.

A `Flow` is the planned power of a device or of the grid connection, with feed-in positive. Its
*live* set-point is the one that real-time control has put in place of the planned one.
"""

from collections.abc import Callable
from datetime import date
from functools import partial
from typing import Any, Final

from veilgrid.web.day_chart import step_paths
from veilgrid.web.language import day_in_words, localise_number, translate
from veilgrid.web.member import IDLE_KW, Flow

_TOTAL_LABELS: Final = {
    "grid": ("Feed-in", "Draw"),
    "battery": ("Discharge", "Charge"),
    "ev_charger": ("Discharge", "Charge"),
}
"""The labels of a device's total positive and negative energy, by its kind."""
_OTHER_LABELS: Final = ("Production", "Consumption")
_DEVICE_PHRASES: Final = {
    "grid": ("Grid connection", "Feeding in", "Drawing", "Balanced"),
    "pv": ("Solar panels", "Producing", "Using", "Not producing"),
    "wind": ("Wind turbine", "Producing", "Using", "Not producing"),
    "generator": ("Generator", "Producing", "Using", "Off"),
    "battery": ("Battery", "Discharging", "Charging", "Idle"),
    "ev_charger": ("Car charger", "Discharging", "Charging", "Not charging"),
    "heat_pump": ("Heat pump", "Feeding in", "Running", "Off"),
    "flexible_load": ("Flexible load", "Feeding in", "Running", "Off"),
}
"""The name of each kind of device, and its activity at positive, negative and zero power."""
_COMMAND_PHRASES: Final = {
    "hold": "Told to keep its charge",
    "charge": "Told to charge",
    "block": "Told to pause",
    "encourage": "Told to store heat",
}


def _phrases(kind: str) -> tuple[str, str, str, str]:
    return _DEVICE_PHRASES.get(
        kind, (kind.replace("_", " ").capitalize(), "Feeding in", "Drawing", "Idle")
    )


def describe_activity(power_kw: float, kind: str, *, with_power: bool = True) -> str:
    """Describe a set-point, for example ``Charging 2.4 kW``."""
    _, positive, negative, idle = _phrases(kind)
    if abs(power_kw) < IDLE_KW:
        return idle
    verb = positive if power_kw > 0 else negative
    return f"{verb} {abs(power_kw):,.1f} kW" if with_power else verb


def describe_control(flow: Flow) -> str:
    """Explain how a device's live set-point relates to its plan."""
    planned = describe_activity(flow.now_kw or 0.0, flow.kind)
    is_as_planned = planned == describe_activity(flow.live_kw or 0.0, flow.kind)
    planned = planned[:1].lower() + planned[1:]
    if flow.live_mode == "local":
        return "Controls itself." if is_as_planned else f"Controls itself (planned: {planned})."
    if command := _COMMAND_PHRASES.get(flow.live_command):
        return f"{command} (planned: {planned})."
    if is_as_planned:
        return "As planned."
    if flow.live_mode == "self-consumption":
        return f"Adjusted to your own meter and tariff (planned: {planned})."
    return f"Adjusted by live control (planned: {planned})."


def describe_change(next_kw: float, kind: str, time: str) -> str:
    """Describe the next change of activity, for example ``Charging from 14:00``."""
    if abs(next_kw) < IDLE_KW and kind != "grid":
        return f"Stops at {time}"
    return f"{describe_activity(next_kw, kind, with_power=False)} from {time}"


def format_amount(language: str, value: float, unit: str = "", digits: int = 2) -> str:
    """Format a number with a true minus sign, and keep its unit on the same line."""
    text = localise_number(language, f"{value:z,.{digits}f}").replace("-", "\N{MINUS SIGN}")
    return f"{text}\N{NO-BREAK SPACE}{unit}" if unit else text


def filters(language: str) -> dict[str, Callable[..., Any]]:
    """Return the filters of a language."""
    translated = partial(translate, language)

    def month_text(month: str) -> str:
        return f"{translated(format(date.fromisoformat(month[:7] + '-01'), '%B'))} {month[:4]}"

    return {
        "activity": lambda *values, **options: translated(describe_activity(*values, **options)),
        "amount": partial(format_amount, language),
        "change": lambda *values: translated(describe_change(*values)),
        "control": lambda flow: translated(describe_control(flow)),
        "day_text": partial(day_in_words, language),
        "kind_name": lambda kind: translated(_phrases(kind)[0]),
        "month_text": month_text,
        "sentence": lambda text: f"{text.rstrip('.')}.",
        "step_paths": step_paths,
        "translated": translated,
        "uncapitalised": lambda text: text[:1].lower() + text[1:],
        "total_names": lambda kind: [*map(translated, _TOTAL_LABELS.get(kind, _OTHER_LABELS))],
    }
