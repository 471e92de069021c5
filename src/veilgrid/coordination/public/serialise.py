"""Serialisation of a day's public parameters and of one site's problem."""

import io
from collections.abc import Mapping
from dataclasses import asdict
from typing import Any

import msgspec
import numpy as np
from scipy import sparse

from veilgrid.coordination.coordinator import ExchangeSettings
from veilgrid.coordination.public.public_day import PublicDay
from veilgrid.coordination.public.public_parameters import Register
from veilgrid.coordination.public.sparsity import Shape
from veilgrid.grid.lindistflow import Correction, Limits
from veilgrid.grid.network import Tree
from veilgrid.grid.site import Site, Span

_REGISTER = {
    "buy": "buy",
    "sell": "sell",
    "give_p": "inverse_penalty_p",
    "give_q": "inverse_penalty_q",
}
"""Arrays of the register, by their keys in its file."""
_KEYS = {"shadow_price_max": "strength_max"}
_NAMES = {key: name for name, key in _KEYS.items()}
"""Settings that have another key in the file, and back."""
_TREE = (
    "parent",
    "order",
    "resistance_pu",
    "reactance_pu",
    "charging_pu",
    "rating_pu",
)
_BUS = ("base_pu", "conductance_pu", "susceptance_pu")
"""Arrays of a tree that files of earlier versions lack: there they are as usual."""
_SHAPE = ("rows", "columns", "is_equality", "has_lower", "has_upper")
_REACTIVE = ("reactive_rows", "reactive_columns", "curved")
_SITE = ("quadratic", "linear", "lower", "upper", "row_lower", "row_upper")
_REST = ("load_p", "load_q", "uncontrolled")


def _packed(arrays: Mapping[str, Any]) -> bytes:
    out = io.BytesIO()
    np.savez(out, **arrays)
    return out.getvalue()


def _unpacked(octets: bytes) -> dict[str, Any]:
    with np.load(io.BytesIO(octets), allow_pickle=False) as found:
        return {name: found[name] for name in found.files}


def _sparse_parts(name: str, matrix: Any) -> dict[str, Any]:
    own = matrix.tocoo()
    shape = np.array(own.shape)
    return {
        f"{name}/data": own.data,
        f"{name}/row": own.row,
        f"{name}/column": own.col,
        f"{name}/shape": shape,
    }


def _sparse_of(parts: Mapping[str, Any], name: str) -> sparse.coo_matrix:
    index = (parts[f"{name}/row"], parts[f"{name}/column"])
    shape = tuple(parts[f"{name}/shape"].tolist())
    return sparse.coo_matrix((parts[f"{name}/data"], index), shape=shape)


def pack_public(public: PublicDay) -> bytes:
    """Write the public part of a day."""
    register, limits = public.register, public.register.limits
    arrays: dict[str, Any] = {
        f"tree/{name}": getattr(limits.tree, name) for name in (*_TREE, *_BUS)
    }
    arrays |= {key: getattr(register, name) for key, name in _REGISTER.items()}
    arrays |= {
        f"voltage_limits/{side}": own
        for side, own in enumerate(register.voltage_limits)
        if own is not None
    }
    if limits.correction is not None:
        arrays |= {f"correction/{k}": part for k, part in enumerate(limits.correction)}
    for bus, shape in enumerate(public.shapes):
        arrays |= {f"shape/{bus}/{name}": getattr(shape, name) for name in (*_SHAPE, *_REACTIVE)}
        arrays |= _sparse_parts(f"shape/{bus}/inject_p", shape.inject_p)
        sizes = (shape.row_count, shape.variable_count, shape.interval_count)
        arrays[f"shape/{bus}/sizes"] = np.array(sizes)
    told = {
        "slack_voltage_pu": limits.tree.slack_voltage_pu,
        "squared_min": limits.squared_min,
        "squared_max": limits.squared_max,
        "strength_max": register.shadow_price_max,
        "settings": {_KEYS.get(name, name): one for name, one in asdict(public.settings).items()},
        "turnover_min": public.turnover_min,
        "flexible": list(public.flexible),
        "names": [shape.name for shape in public.shapes],
    }
    return msgspec.msgpack.encode([told, _packed(arrays)])


def unpack_public(octets: bytes) -> PublicDay:
    """Read the public part of a day."""
    told, packed = msgspec.msgpack.decode(octets)
    arrays = _unpacked(packed)
    tree = Tree(
        **{name: arrays[f"tree/{name}"] for name in (*_TREE, *_BUS) if f"tree/{name}" in arrays},
        slack_voltage_pu=told["slack_voltage_pu"],
    )
    has_correction = "correction/0" in arrays
    correction = (
        Correction(*(arrays[f"correction/{k}"] for k in range(3))) if has_correction else None
    )
    limits = Limits(
        tree=tree,
        squared_min=told["squared_min"],
        squared_max=told["squared_max"],
        correction=correction,
    )
    register = Register(
        limits=limits,
        **{name: arrays[key] for key, name in _REGISTER.items()},
        shadow_price_max=told["strength_max"],
        voltage_limits=(_voltage_limits(told, arrays, 0), _voltage_limits(told, arrays, 1)),
    )
    shapes = tuple(_shape_of(arrays, bus, name) for bus, name in enumerate(told["names"]))
    return PublicDay(
        register=register,
        shapes=shapes,
        settings=ExchangeSettings(
            **{_NAMES.get(key, key): one for key, one in told["settings"].items()}
        ),
        turnover_min=told["turnover_min"],
        flexible=tuple(told["flexible"]),
    )


def _voltage_limits(told: Mapping[str, Any], arrays: Mapping[str, Any], side: int) -> Any:
    """Return the limits of all buses; earlier versions wrote one for all."""
    one = told.get("voltage_limits", (None, None))[side]
    count = len(arrays["tree/parent"])
    return arrays.get(f"voltage_limits/{side}", None if one is None else np.full(count, one))


def _shape_of(arrays: Mapping[str, Any], bus: int, name: str) -> Shape:
    rows, variables, intervals = arrays[f"shape/{bus}/sizes"].tolist()
    return Shape(
        name=name,
        row_count=rows,
        variable_count=variables,
        interval_count=intervals,
        inject_p=_sparse_of(arrays, f"shape/{bus}/inject_p").tocsr(),
        **{part: arrays[f"shape/{bus}/{part}"] for part in (*_SHAPE, *_REACTIVE)},
    )


def pack_site(site: Site) -> bytes:
    """Write one site's own problem."""
    arrays = {name: getattr(site, name) for name in (*_SITE, *_REST)}
    for name in ("matrix", "inject_p", "inject_q"):
        arrays |= _sparse_parts(name, getattr(site, name))
    spans = [[span.device, span.kind, span.group, span.start] for span in site.spans]
    told = [str(site.name), site.bus, [list(row) for row in site.row_names], spans]
    return msgspec.msgpack.encode([told, _packed(arrays)])


def unpack_site(octets: bytes) -> Site:
    """Read one site's own problem."""
    (name, bus, row_names, spans), packed = msgspec.msgpack.decode(octets)
    arrays = _unpacked(packed)
    return Site(
        name=name,
        bus=bus,
        matrix=_sparse_of(arrays, "matrix").tocsc(),
        inject_p=_sparse_of(arrays, "inject_p").tocsr(),
        inject_q=_sparse_of(arrays, "inject_q").tocsr(),
        row_names=tuple((device, what, count) for device, what, count in row_names),
        spans=tuple(Span(*span) for span in spans),
        **{part: arrays[part] for part in (*_SITE, *_REST)},
    )
