"""Give the feed-in among the loads of a recording a device."""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

from veilgrid.grid.devices import Photovoltaic
from veilgrid.grid.network import BusId, Floats
from veilgrid.tables.diagnostics import Diagnostics
from veilgrid.tables.units import format_power

Masks = dict[tuple[str, str], NDArray[np.bool_]]
"""Masks of intervals, keyed by table (``load_p_mw``) and column."""
_NEGATIVE_SHARE_MAX: Final = 0.01
"""Negative loads up to this fraction of a load's energy are taken as errors of measurement."""


def feed_in_device(member: str) -> str:
    """Return the name of the device that stands for the feed-in at a member's meter."""
    return f"{member} feed-in"


def with_feed_in(
    fields: dict[str, Any],
    feed_in_mw: Mapping[str, Floats],
    net_members: Collection[str],
    masks: Collection[Masks],
    locate: Callable[[int, str], str],
    diagnostics: Diagnostics,
) -> dict[str, Any]:
    """Return the fields of a scenario with the negative part of its loads, ``feed_in_mw``.

    For ``net_members``, the generation of their own plants is added to the net demand first. What
    is still negative becomes a device that cannot be controlled, and takes over the ``masks`` of
    the load.
    """
    loads = fields["load_p_mw"].copy()
    devices = list(fields["devices"])
    for row, bus in enumerate(fields["network"].buses):
        name = str(bus.name)
        plants = [d for d in devices if d.bus == bus.name and hasattr(d, "available_mw")]
        net = loads[row] - feed_in_mw.get(name, 0.0)
        if name in net_members and plants:
            net = (net + sum(plant.available_mw for plant in plants)).round(15)
            problem = "is the net demand at the meter, so the generation of its plants is added"
            diagnostics.add_warning(f"the load of {name}", problem)
        loads[row], surplus = net.clip(min=0.0), (-net).clip(min=0.0) + 0.0
        if not surplus.any():
            continue
        where = locate(int(surplus.argmax()), name)
        energy = f"{1e3 * surplus.sum() * fields['horizon'].hours:.4g} kWh"
        problem = f"is {format_power(-surplus.max())}"
        if name not in net_members and surplus.sum() <= _NEGATIVE_SHARE_MAX * loads[row].sum():
            diagnostics.add_warning(
                where, f"{problem}; negative loads, {energy} in all, count as 0"
            )
        elif name not in net_members and plants:
            advice = (
                f"give its consumption without {plants[0].name}; if it is the net demand at the "
                "meter, remove that device and its series"
            )
            diagnostics.add_error(where, f"{problem}, but {name} has a plant of its own", advice)
        else:
            device = feed_in_device(name)
            devices.append(
                Photovoltaic(name=device, bus=BusId(name), available_mw=surplus, curtailable=False)
            )
            problem = f"has {energy} of feed-in, which is modelled as the device {device}"
            diagnostics.add_warning(f"the load of {name}", problem)
            for by_series in (own for own in masks if ("load_p_mw", name) in own):
                by_series["available_mw", device] = by_series["load_p_mw", name]
    return fields | {"load_p_mw": loads, "devices": tuple(devices)}
