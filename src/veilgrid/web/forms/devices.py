"""The forms with which a member connects Home Assistant or evcc, and confirms its devices.

They are the last steps of joining, and stay the place where a member changes its devices.
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from starlette.datastructures import FormData
from starlette.requests import Request
from starlette.responses import RedirectResponse, Response

from veilgrid.community.settings import Settings
from veilgrid.community.state import CONNECTION
from veilgrid.errors import VeilgridError
from veilgrid.home.add_device import add_device
from veilgrid.home.connectors import setup
from veilgrid.home.connectors.connection import Connection, SetupResult, load_connection
from veilgrid.home.connectors.home_assistant.client import Client, EntityState
from veilgrid.home.connectors.home_assistant.picks import action_roles, choices, sensor_roles
from veilgrid.home.connectors.home_assistant.sensors import dashboard_sources
from veilgrid.home.connectors.member_devices import (
    GRID_NAME,
    SetupRequest,
    choose_bus,
    listed_devices,
    split_pick,
)
from veilgrid.home.devices.readings import GRID
from veilgrid.web.forms.fields import findings_of, number_of, text_of
from veilgrid.web.rendering import home_of, host_state, render_page, state_of

_PICK: Final = "pick:"
_BATTERY_FIELDS: Final = {
    "battery_kw": "The power",
    "battery_kwh": "The capacity",
    "battery_wear": "The wear",
}
_RATING_MAX: Final = 1e6
_MAIN_ROLES: Final = {
    "battery": ("setpoint", "normal"),
    "ev_charger": ("power", "plugged", "energy", "setpoint", "on", "off", "normal"),
}


class RoleFields(NamedTuple):
    """The inputs of one role: the picks so far, and the sensors that were found without a pick."""

    role: str
    picks: list[str]
    found: str
    choices: str
    is_main: bool


class DeviceFields(NamedTuple):
    """A device or the grid meter on the page."""

    name: str
    kind: str
    roles: list[RoleFields]


def devices_step(request: Request, form: FormData) -> Response:
    """Carry out one step, and show the next one or what is wrong."""
    action = text_of(form, "action")
    values = {name: str(value) for name, value in form.items() if "token" not in name}
    values.pop("invitation", None)
    try:
        if action == "disconnect":
            return devices_page(request, warnings=setup.disconnect(_site(request)))
        result = _connect(_site(request), form, state_of(request).clock())
    except VeilgridError as error:
        step = "connect" if action == "connect" else ""
        return devices_page(request, step, form, problems=findings_of(error), form_values=values)
    if action == "finish":
        return RedirectResponse("member", 303)
    # The page asks for a battery's ratings itself.
    warnings = [w for w in result.warnings if "--battery" not in w.advice + w.where]
    return devices_page(request, warnings=warnings, history_hours=result.history_hours)


def devices_page(
    request: Request, step: str = "", form: FormData | None = None, **context: Any
) -> Response:
    """Render the step that is due, or ``connect``. ``form`` has the picks that were rejected."""
    settings, connection = _site(request), None
    context["is_connected"] = settings.state.exists(CONNECTION)
    try:
        connection = load_connection(settings)
        if connection is not None and step != "connect":
            return _render(request, "devices", **_devices(settings, connection, form), **context)
    except VeilgridError as error:
        context["problems"] = context.get("problems") or findings_of(error)
    return _render(request, "connect", connection=connection, **context)


def _render(request: Request, step: str, **context: Any) -> Response:
    status = 422 if context.get("problems") else 200
    defaults = {
        "step": step,
        "suggested_url": home_of(request).home_assistant_url,
        "history_hours": 0,
    }
    return render_page(request, "member_devices.html.j2", None, status, **(defaults | context))


def _site(request: Request) -> Settings:
    return host_state(request, "site")[0].with_role("site")[0]


def _connect(settings: Settings, form: FormData, now_s: float) -> SetupResult:
    """Connect a system, or repeat the setup of the present one with the devices of the form."""
    previous, action = load_connection(settings), text_of(form, "action")
    bus = choose_bus(settings, previous.bus if previous else settings.me.buses[0], previous)
    if action == "car":
        add_device(settings.owner_folder, _car_cells(form, bus))
    ratings = {
        name: number_of(form, name, label, _RATING_MAX)
        for name, label in _BATTERY_FIELDS.items()
        if text_of(form, name)
    }
    # The form of the connection does not show earlier picks, so its empty fields remove none.
    picks = [
        f"{name.removeprefix(_PICK)}={str(value).strip()}"
        for name, value in form.multi_items()
        if name.startswith(_PICK) and (str(value).strip() or action != "connect")
    ]
    request = SetupRequest(
        url=text_of(form, "url"),
        bus=bus,
        picks=tuple(picks),
        is_controlling="control" in form,
        battery_kw=ratings.get("battery_kw"),
        battery_kwh=ratings.get("battery_kwh"),
        battery_wear=ratings["battery_wear"] / 100.0 if "battery_wear" in ratings else None,
    )
    if (text_of(form, "system") or (previous.system if previous else "")) == "evcc":
        return setup.connect_evcc(settings, request)
    return setup.connect_home_assistant(settings, request, text_of(form, "access_token"), now_s)


def _car_cells(form: FormData, bus: str) -> dict[str, str]:
    return {
        "device": "car",
        "bus": bus,
        "kind": "ev_charger",
        "charge_max_kw": f"{number_of(form, 'car_kw', 'The power', _RATING_MAX):g}",
        "energy_required_kwh": f"{number_of(form, 'car_kwh', 'The energy', 1000.0):g}",
        "window_start": text_of(form, "arrival"),
        "window_end": text_of(form, "departure"),
    }


def _devices(settings: Settings, connection: Connection, form: FormData | None) -> dict[str, Any]:
    """Return the devices with the inputs of their roles, and the entities to choose from."""
    kinds = {name: own.kind for name, own in listed_devices(settings, connection.bus).items()}
    states: Mapping[str, EntityState] = {}
    has_battery, capacity_kwh = True, None
    if connection.system == "home-assistant":
        with Client(connection) as client:
            battery, states = dashboard_sources(client).get("battery"), client.all_states()
        has_battery, capacity_kwh = battery is not None, battery and battery.capacity_kwh
    picks: dict[str, list[str]] = {}
    for device, role, value in map(split_pick, connection.picks):
        picks.setdefault(f"{_PICK}{device}.{role}", []).append(value)
    if form is not None:
        picks |= {name: [str(v) for v in form.getlist(name) if v] for name in form}
    devices = [
        DeviceFields(name, kind, _roles(connection, name, kind, picks) if states else [])
        for name, kind in ({GRID_NAME: "grid"} | kinds).items()
    ]
    return {
        "connection": connection,
        "devices": devices,
        "choices": {
            key: choices(key, states) for key in {r.choices for d in devices for r in d.roles}
        },
        "needs_battery": has_battery and "battery" not in kinds.values(),
        "capacity_kwh": capacity_kwh,
        "has_car": "ev_charger" in kinds.values(),
    }


def _roles(
    connection: Connection, name: str, kind: str, picks: Mapping[str, list[str]]
) -> list[RoleFields]:
    linked, keys = connection.devices.get(GRID if name == GRID_NAME else name), sensor_roles(kind)
    fields = []
    for role in (*keys, *sorted(action_roles(kind), key=lambda role: role == "normal")):
        own = picks.get(f"{_PICK}{name}.{role}", [])
        terms = linked.sensors.get(keys.get(role, ""), ()) if linked and not own else ()
        is_missing = role in ("power", "soc") and not terms
        count = max(len(own), 2 if role in ("setpoint", "normal") else 1)
        fields.append(
            RoleFields(
                role,
                own + [""] * (count - len(own)),
                ", ".join(term.entity for term in terms),
                keys.get(role, "action"),
                bool(own) or is_missing or role in _MAIN_ROLES.get(kind, ()),
            )
        )
    return fields
