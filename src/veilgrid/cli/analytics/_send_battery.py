"""``veilgrid send --battery``: run one battery as a member of a virtual power plant."""

import json
import queue
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

import click
import msgspec

from veilgrid.errors import Finding, InputError, SetupError, TransportError
from veilgrid.feeds.http_client import fetch, tls_context
from veilgrid.files import write_file
from veilgrid.home.devices.meter_inputs import HttpCredentials
from veilgrid.source.battery import BatteryState
from veilgrid.source.battery_client import BatteryClient, CallFeed
from veilgrid.source.sender import Result, Sender

_CONTROL_PERIOD_S: Final = 0.2
_STATE_AGE_MAX_S: Final = 10.0
_READ_GRACE_S: Final = 1.0
"""How long the last state is used if reading fails, as while a file is being rewritten."""
_URL_TIMEOUT_S: Final = 1.0
_SET_POINT_DIGITS: Final = 3
_SET_POINT_VALID_S: Final = 3
_REFRESH_S: Final = 1.0


class StateReader:
    """Reads a battery's state, which is one JSON object in a file or at a URL."""

    def __init__(self, location: str, access: HttpCredentials | None) -> None:
        self.location = location
        self._read: Callable[[], bytes] = self._read_file
        if access is not None:
            header = access.header()
            self._read = partial(
                fetch,
                location,
                tls_context(access.authority),
                headers={"Authorization": header} if header else {},
                timeout_s=_URL_TIMEOUT_S,
            )

    def read(self) -> BatteryState | str:
        """Return the state, or the reason why there is none."""
        try:
            content = self._read().removeprefix(b"\xef\xbb\xbf")
            return msgspec.json.decode(content, type=BatteryState, strict=True)
        except OSError as error:
            return f"cannot be read ({error.strerror})"
        except TransportError as error:
            return str(error)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
            return f"is not a battery's state: {error}"

    def _read_file(self) -> bytes:
        path = Path(self.location)
        if time.time() - path.stat().st_mtime > _STATE_AGE_MAX_S:
            raise TransportError(f"has not been written for more than {_STATE_AGE_MAX_S:g} s")
        return path.read_bytes()


class SetPointWriter:
    """Prints each change of the set-point, and keeps it in a file if one is given.

    Raises
    ------
    InputError
        The file exists and holds something else.
    """

    def __init__(self, path: Path | None, *, as_json: bool) -> None:
        self._path = path
        self._as_json = as_json
        self._set_point_kw: float | None = None
        self._written_s = 0.0
        if path is not None and path.is_file() and b'"set_point_kw"' not in path.read_bytes():
            raise InputError([Finding(str(path), "exists and is no set-point", "name a new file")])

    def write(self, set_point_kw: float | None) -> None:
        """Publish a set-point; None returns the battery to its own control."""
        rounded = None if set_point_kw is None else round(set_point_kw, _SET_POINT_DIGITS)
        now = time.time()
        fields = {"set_point_kw": rounded, "valid_until": round(now + _SET_POINT_VALID_S, 1)}
        has_changed = rounded != self._set_point_kw
        self._set_point_kw = rounded
        is_due = not self._written_s or (rounded is not None and now > self._written_s + _REFRESH_S)
        if self._path is not None and (has_changed or is_due):
            self._written_s = now
            try:
                write_file(self._path, json.dumps(fields) + "\n", durable=False)
            except OSError as error:
                raise SetupError(f"{self._path} cannot be written: {error.strerror}") from None
        if has_changed:
            text = "own control" if rounded is None else f"set-point {rounded:g} kW"
            click.echo(json.dumps(fields) if self._as_json else text)


def read_first_state(reader: StateReader) -> BatteryState:
    """Return the state at startup, so that a wrong location or format is reported at once."""
    state = reader.read()
    if isinstance(state, str):
        keys = "discharge_kw, charge_kw, stored_kwh, room_kwh and power_kw"
        raise InputError([Finding(reader.location, state, f"it needs a JSON object with {keys}")])
    return state


def run_battery(
    sender: Sender,
    reader: StateReader,
    writer: SetPointWriter,
    print_result: Callable[[Result], None],
    *,
    rounds: int | None,
    timeout_s: float,
) -> bool:
    """Control the battery until it has sent ``rounds`` reports; return whether all counted."""
    client = BatteryClient()
    state = read_first_state(reader)
    client.step(time.time(), state)
    outcomes: queue.SimpleQueue[bool | BaseException] = queue.SimpleQueue()

    def run(work: Callable[[], bool]) -> None:
        try:
            outcomes.put(work())
        except BaseException as error:  # noqa: BLE001 - raised again in the main thread
            outcomes.put(error)

    for work in (
        partial(_receive_calls, sender, client),
        partial(_send_reports, sender, client, print_result, rounds, timeout_s),
    ):
        threading.Thread(target=run, args=(work,), daemon=True).start()
    try:
        _control(client, reader, writer, state, is_finished=lambda: not outcomes.empty())
    finally:
        writer.write(None)
    outcome = outcomes.get()
    if isinstance(outcome, BaseException):
        raise outcome
    return outcome


def _receive_calls(sender: Sender, client: BatteryClient) -> bool:
    feed = CallFeed(sender.invitation, sender.query, lambda text: click.echo(text, err=True))
    while True:
        client.accept_calls(feed.poll())


def _send_reports(
    sender: Sender,
    client: BatteryClient,
    print_result: Callable[[Result], None],
    rounds: int | None,
    timeout_s: float,
) -> bool:
    sent = counted = 0
    while sent != rounds:
        offer = sender.wait_for_round(timeout_s)
        result = client.send(sender, offer)
        if result is None:
            continue
        print_result(result)
        sent += 1
        counted += result.is_counted
        if sender.is_held and sent != rounds:
            sender.wait_while_held(offer, client.has_news)
    return counted == sent


def _control(
    client: BatteryClient,
    reader: StateReader,
    writer: SetPointWriter,
    first_state: BatteryState,
    *,
    is_finished: Callable[[], bool],
) -> None:
    """Follow the calls and the frequency; this loop never waits for the committee."""
    state: BatteryState | None = first_state
    read_s = time.monotonic()
    while not is_finished():
        reading = reader.read()
        if not isinstance(reading, str):
            state = reading
            read_s = time.monotonic()
        elif state is not None and time.monotonic() - read_s > _READ_GRACE_S:
            state = None
            click.echo(f"{reader.location} {reading}; the battery offers nothing", err=True)
        writer.write(client.step(time.time(), state))
        time.sleep(min(max(client.next_change_s() - time.time(), 0.0), _CONTROL_PERIOD_S))
