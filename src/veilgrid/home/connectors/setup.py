"""Connect a member's site to Home Assistant or evcc, or disconnect it.

Everything is checked before anything is written. Each setup starts from what the system has now
and from the member's earlier picks, so it can be repeated after any change.
"""

import contextlib
from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from veilgrid.community.settings import Settings
from veilgrid.community.state import CONNECTION, CONNECTOR_REPORT, StateError
from veilgrid.control.site.settings import DeviceSettings
from veilgrid.errors import Finding, InputError, SetupError, TransportError
from veilgrid.home.connectors.connection import (
    Connection,
    LinkedDevice,
    SetupResult,
    System,
    load_connection,
    parse_url,
    save_connection,
)
from veilgrid.home.connectors.evcc import EvccClient, EvccState
from veilgrid.home.connectors.history import AVAILABLE_TABLE, LOAD_TABLE, save_imported_history
from veilgrid.home.connectors.home_assistant.client import Client, EntityState
from veilgrid.home.connectors.home_assistant.picks import apply_picks
from veilgrid.home.connectors.home_assistant.restoring import restore_numbers
from veilgrid.home.connectors.home_assistant.sensors import (
    Source,
    dashboard_sources,
    fetch_history,
    live_sensors,
    read_sensor,
)
from veilgrid.home.connectors.home_assistant.watchdog import install_watchdog, remove_watchdog
from veilgrid.home.connectors.member_devices import (
    GRID_NAME,
    NEW_NAMES,
    SetupRequest,
    add_devices,
    choose_bus,
    listed_devices,
    merge_picks,
    split_pick,
    unlisted_devices,
)
from veilgrid.home.devices.readings import GRID

_EXAMPLE_URLS = {
    "home-assistant": "http://homeassistant.local:8123",
    "evcc": "http://evcc.local:7070",
}


def has_token_for(settings: Settings, url: str) -> bool:
    """Return whether a token is stored for a URL, or for the stored URL if this one is empty."""
    return bool(
        _new_connection(
            settings, "home-assistant", SetupRequest(url=url, bus=settings.me.buses[0])
        ).token
    )


def connect_home_assistant(
    settings: Settings, request: SetupRequest, token: str, now_s: float
) -> SetupResult:
    """Find the sensors, import the history, install the watchdogs, and save the connection.

    An empty ``token`` keeps the stored one, which is never sent to another URL.

    Raises
    ------
    InputError
        There is no grid sensor, or a pick cannot work.
    TransportError
        Home Assistant cannot be reached, or rejects the token.
    SetupError
        A watchdog cannot be installed; the connection is then saved to observe only.
    """
    connection = _new_connection(settings, "home-assistant", request)
    token = token.strip("\ufeff \t\r\n") or connection.token
    connection, bus = replace(connection, token=token), connection.bus
    if not (token and token.isascii() and token.isprintable()):
        raise InputError([Finding("the token", "is empty or damaged", "copy it again")])
    with Client(connection) as client:
        sources, states = dashboard_sources(client), client.all_states()
        found = {k: s.capacity_kwh for k, s in sources.items() if k in NEW_NAMES}
        listed = listed_devices(settings, bus)
        new, warnings = unlisted_devices(settings, listed, found, request)
        listed |= new
        devices = apply_picks(_from_dashboard(sources, listed), listed, connection.picks, states)
        previous = load_connection(settings)
        earlier = previous.devices if previous and previous.system == connection.system else {}
        devices, restored = restore_numbers(devices, earlier.values(), states)
        warnings += [*restored, *_sensor_warnings(devices, states)]
        power_max_kw = settings.deployment.member_power_max_kw
        history, gaps = fetch_history(client, bus, devices, power_max_kw, now_s)
        devices = {
            name: device for name, device in devices.items() if device.sensors or device.actions
        }
        commanded = [name for name, device in devices.items() if device.actions]
        if request.is_controlling and not commanded:
            advice = "pick the entities that command one; see `veilgrid help home-assistant`"
            raise InputError([Finding("--control", "has no device to command", advice)])
        solar_kw = history.get(AVAILABLE_TABLE, {}).get(NEW_NAMES["pv"], {})
        add_devices(settings, bus, new, solar_kw, request.battery_wear)
        if any(history.values()):
            save_imported_history(settings, history)
        connection = replace(connection, devices=devices)
        warnings += gaps + _replace_connection(settings, connection)
        if request.is_controlling:
            guarded = _install_watchdogs(client, bus, {name: devices[name] for name in commanded})
            connection = replace(connection, devices=devices | guarded, is_controlling=True)
            save_connection(settings, connection)
    hours = len(history.get(LOAD_TABLE, {}).get(bus, ()))
    return SetupResult(
        connection=connection, added=tuple(new), history_hours=hours, warnings=tuple(warnings)
    )


def connect_evcc(settings: Settings, request: SetupRequest) -> SetupResult:
    """Match evcc's meters and loadpoints with the member's devices, and save the connection.

    Raises
    ------
    InputError
        evcc has no grid meter, or a pick cannot work.
    TransportError
        evcc cannot be reached.
    """
    connection = _new_connection(settings, "evcc", request)
    state = EvccClient(connection).state()
    if state.grid_kw is None:
        advice = "configure one in evcc, or wait until evcc has started"
        raise InputError([Finding(connection.name, "has no reading of a grid meter", advice)])
    found: dict[str, float | None] = {} if state.pv_kw is None else {"pv": None}
    found |= {"battery": state.capacity_kwh} if state.batteries else {}
    listed = listed_devices(settings, connection.bus)
    new, warnings = unlisted_devices(settings, listed, found, request)
    listed |= new
    devices = {GRID: LinkedDevice(kind="grid")} | _loadpoints(listed, connection.picks, state)
    for name, own in listed.items():
        if own.kind in found and _is_only_one(own.kind, listed):
            has_modes = own.kind == "battery" and state.is_controllable
            devices[name] = LinkedDevice(kind=own.kind, interface="modes" if has_modes else "none")
            if own.kind == "battery" and not has_modes:
                warnings.append(Finding(name, "is only read, because evcc cannot control it"))
        elif name not in devices:
            advice = f"pick {name}.loadpoint=NUMBER if it is a loadpoint; PV and batteries are sums"
            warnings.append(Finding(name, "matches nothing in evcc", advice))
    if NEW_NAMES["pv"] in new:
        problem = "is planned without generation until a day of readings has been recorded"
        warnings.append(Finding(NEW_NAMES["pv"], problem))
    if unused := state.loadpoints.keys() - {device.loadpoint for device in devices.values()}:
        advice = "add a car on your page, or with `veilgrid member add-device` before this command"
        numbers = ", ".join(map(str, sorted(unused)))
        warnings.append(Finding(f"loadpoint {numbers}", "counts as part of the load", advice))
    add_devices(settings, connection.bus, new, {}, request.battery_wear)
    connection = replace(connection, devices=devices, is_controlling=request.is_controlling)
    warnings += _replace_connection(settings, connection)
    return SetupResult(connection=connection, added=tuple(new), warnings=tuple(warnings))


def disconnect(settings: Settings) -> list[Finding]:
    """Return the devices to their own control, and delete the watchdogs and the token."""
    warnings = _replace_connection(settings, None)
    settings.state.delete(CONNECTOR_REPORT)
    return warnings


def _new_connection(settings: Settings, system: System, request: SetupRequest) -> Connection:
    """Return an observing connection without devices, with what carries over from the last."""
    previous = load_connection(settings)
    previous = previous if previous and previous.system == system else None
    url = parse_url(request.url or (previous.url if previous else ""), _EXAMPLE_URLS[system])
    return Connection(
        system=system,
        url=url,
        bus=choose_bus(settings, request.bus, previous),
        token=previous.token if previous and previous.url == url else "",
        ca_file=request.ca_file or (previous.ca_file if previous and previous.url == url else ""),
        picks=merge_picks(previous.picks if previous else (), request.picks),
    )


def _replace_connection(settings: Settings, connection: Connection | None) -> list[Finding]:
    """Store a connection, which ends the commands of the last, and then remove its watchdogs."""
    previous = None
    with contextlib.suppress(StateError):  # A damaged file must be removable.
        previous = load_connection(settings)
    if connection is None:
        settings.state.delete(CONNECTION)
    else:
        save_connection(settings, connection)
    if previous is None:
        return []
    if connection is not None and connection.url == previous.url:
        previous = replace(previous, token=connection.token, ca_file=connection.ca_file)
    warnings = []
    for name, device in previous.devices.items():
        try:
            if device.lease:
                with Client(previous) as client:
                    remove_watchdog(client, previous.bus, name, device)
        except (TransportError, SetupError) as error:
            advice = f"if {name} is no longer controlled, delete it and {device.lease} later"
            warnings.append(Finding(device.watchdog, f"is not removed: {error}", advice))
    return warnings


def _install_watchdogs(
    client: Client, bus: str, devices: Mapping[str, LinkedDevice]
) -> dict[str, LinkedDevice]:
    """Install the watchdogs of all devices, or leave none behind."""
    try:
        return {name: install_watchdog(client, bus, name, own) for name, own in devices.items()}
    except (TransportError, SetupError):
        for name, own in devices.items():
            with contextlib.suppress(TransportError):
                remove_watchdog(client, bus, name, own)
        raise


def _is_only_one(kind: str, listed: Mapping[str, DeviceSettings]) -> bool:
    return sum(device.kind == kind for device in listed.values()) == 1


def _from_dashboard(
    sources: Mapping[str, Source], listed: Mapping[str, DeviceSettings]
) -> dict[str, LinkedDevice]:
    """Give the dashboard's sensors of a kind to the device of that kind, if there is only one."""
    devices = {GRID: LinkedDevice(kind="grid", sensors=sources.get("grid", Source()).sensors)}
    for name, own in listed.items():
        source = sources.get(own.kind) if _is_only_one(own.kind, listed) else None
        sensors = source.sensors if source else {}
        devices[name] = LinkedDevice(
            kind=own.kind, sensors=sensors, kw_per_ampere=own.kw_per_ampere
        )
    return devices


def _sensor_warnings(
    devices: Mapping[str, LinkedDevice], states: Mapping[str, EntityState]
) -> Iterator[Finding]:
    """Yield what is missing or unavailable; raise ``InputError`` without a live grid sensor."""
    for name, device in devices.items():
        live, label = live_sensors(device), name or GRID_NAME
        if name == GRID and not live.keys() & {"grid_kw", "import_kwh"}:
            problem = "is not set up, or has no live sensor of the grid"
            advice = (
                "add your grid meter under Settings, Dashboards, Energy, or pick grid.power=SENSOR"
            )
            raise InputError([Finding("Home Assistant's Energy dashboard", problem, advice)])
        if not live.keys() & {"grid_kw", "kw"}:
            has_counters = any(key.endswith("_kwh") for key in live)
            problem = "is read from its counters, which is slow" if has_counters else "is not read"
            yield Finding(f"the power of {label}", problem, f"pick {label}.power=SENSOR")
        if device.kind == "battery" and not live.keys() & {"soc_percent", "kwh"}:
            yield Finding(f"the charge of {label}", "is not read", f"pick {label}.soc=SENSOR")
        for key, terms in live.items():
            if problem := read_sensor(key, terms, states)[1]:
                yield Finding(label, problem)


def _loadpoints(
    listed: Mapping[str, DeviceSettings], picks: tuple[str, ...], state: EvccState
) -> dict[str, LinkedDevice]:
    """Return the picked loadpoints. The only car needs no pick if there is only one charger."""
    chargers = [number for number in state.loadpoints if not state.is_heating(number)]
    numbers = {
        name: chargers[0]
        for name, own in listed.items()
        if own.kind == "ev_charger" and _is_only_one(own.kind, listed)
        if len(chargers) == 1 and not picks
    }
    consumers = [name for name, own in listed.items() if own.kind in ("ev_charger", "heat_pump")]
    for pick in picks:
        name, role, value = split_pick(pick)
        is_car = name in listed and listed[name].kind == "ev_charger"
        suitable = chargers if is_car else state.loadpoints
        free = [str(number) for number in suitable if number not in numbers.values()]
        if name not in consumers or role != "loadpoint" or value not in free:
            advice = (
                f"the devices are {', '.join(consumers) or 'none'}, and the free loadpoints "
                f"{', '.join(free) or 'none'}; {name}.{role}= removes a pick"
            )
            raise InputError([Finding(pick, "is not DEVICE.loadpoint=NUMBER", advice)])
        numbers[name] = int(value)
    return {n: LinkedDevice(kind=listed[n].kind, loadpoint=number) for n, number in numbers.items()}
