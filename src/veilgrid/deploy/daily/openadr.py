"""A minimal OpenADR 3 client (VEN) that polls the events of one program, and sends reports."""

import json
import math
import ssl
from collections.abc import Collection, Iterator, Mapping, Sequence
from datetime import UTC, datetime
from itertools import pairwise
from typing import Any, Final
from urllib.parse import urlencode

from msgspec.structs import replace

from veilgrid.control.flexibility.terms import Firm, Request
from veilgrid.deploy.daily.price_feeds import (
    Rate,
    parse_duration_s,
    parse_number,
    parse_timestamp,
    power_unit_factor,
)
from veilgrid.deploy.http_client import fetch

LIMIT_TYPES: Final = "IMPORT_CAPACITY_LIMIT", "EXPORT_CAPACITY_LIMIT"
REQUEST_NAME: Final = "OpenADR"
_FIRM_TYPE, _SHORTFALL_TYPE = "LOAD_SHED_DELTA_AVAILABLE", "DEMAND"
_PAGE_SIZE: Final = 50
_OBJECTS_MAX: Final = 10_000
_DESCRIPTORS_MAX: Final = 100
_SEARCH_BYTES_MAX: Final = 16_000_000
_RATES_MAX: Final = 200_000
_LIMITS_MAX: Final = 10_000
"""The server chooses its events, so their size, values and limits in a span are bounded."""


class Ven:
    """A client of the server (VTN) at ``url``; it raises TransportError if a request fails.

    With a ``target_type`` such as ``GROUP``, targets are requested as OpenADR 3.0 defines it.
    """

    def __init__(
        self, url: str, context: ssl.SSLContext, token: str = "", target_type: str = ""
    ) -> None:
        self._url, self._context, self._token = url.rstrip("/"), context, token
        self._target_type = target_type

    def authenticate(self, client_id: str, secret: str, token_url: str = "") -> None:
        """Obtain a token with the OAuth 2 client credentials flow."""
        form = {"grant_type": "client_credentials", "client_id": client_id, "client_secret": secret}
        body = fetch(
            token_url or f"{self._url}/auth/token",
            self._context,
            headers={"Content-Type": "application/x-www-form-urlencoded"},
            body=urlencode(form).encode(),
        )
        self._token = json.loads(body)["access_token"]

    def events(self, program_name: str, targets: Sequence[str]) -> list[Any]:
        """Return a program's events that are untargeted or name a target, by priority.

        Raises
        ------
        ValueError
            The name does not identify one program; it may be empty if there is only one.
        """
        programs = self._search("programs", targets)
        matches = [program for program in programs if program_name in ("", program["programName"])]
        if len(matches) != 1:
            names = ", ".join(program["programName"] for program in programs) or "none"
            raise ValueError(f"set program to one of the server's programs: {names}")
        _check_count(len(_descriptors(matches[0])), _DESCRIPTORS_MAX)
        events = [
            event | {"payloadDescriptors": _descriptors(event) + _descriptors(matches[0])}
            for event in self._search("events", targets, programID=matches[0]["id"])
            if _is_addressed(event, targets)
        ]
        events.sort(key=lambda event: event.get("modificationDateTime", ""), reverse=True)
        return sorted(events, key=_priority)

    def send_report(self, report: dict[str, Any]) -> None:
        """Create a report on the server."""
        headers = self._headers() | {"Content-Type": "application/json"}
        fetch(
            f"{self._url}/reports", self._context, headers=headers, body=json.dumps(report).encode()
        )

    def _headers(self) -> dict[str, str]:
        return {"Authorization": f"Bearer {self._token}"} if self._token else {}

    def _search(self, path: str, targets: Sequence[str], **query: str) -> list[Any]:
        """Return all pages of the untargeted objects, and of those that name a target."""
        objects: dict[str, Any] = {}
        size = 0
        selections = [
            {"targetType": self._target_type, "targetValues": target}
            if self._target_type
            else {"targets": target}
            for target in targets
        ]
        for selection in [{}, *selections]:
            for skip in range(0, _OBJECTS_MAX, _PAGE_SIZE):
                parameters = urlencode({**query, **selection, "skip": skip, "limit": _PAGE_SIZE})
                url = f"{self._url}/{path}?{parameters}"
                body = fetch(url, self._context, headers=self._headers())
                if (size := size + len(body)) > _SEARCH_BYTES_MAX:
                    raise ValueError(f"the server's {path} exceed {_SEARCH_BYTES_MAX} bytes")
                page = json.loads(body)
                objects |= {entry["id"]: entry for entry in page}
                _check_count(len(objects), _OBJECTS_MAX)
                if len(page) < _PAGE_SIZE:
                    break
            else:
                raise ValueError(f"the server lists more than {_OBJECTS_MAX} {path}")
        return list(objects.values())


def event_rates(
    events: Sequence[Any], payload_type: str, from_s: float, until_s: float
) -> Iterator[tuple[list[Rate], str]]:
    """Yield each event's rates of one payload type, which include those in a span, and their unit.

    An event with a ``duration`` ends then, and repeats its intervals if they are shorter.

    Raises
    ------
    ValueError
        The events have too many values.
    """
    count_max = _RATES_MAX
    for event in events:
        rates, unit = _rates(event, payload_type, from_s, until_s, count_max)
        count_max -= len(rates)
        yield rates, unit


def _check_count(count: int, count_max: int) -> None:
    if count > count_max:
        raise ValueError("the server's response has too many values")


def _rates(
    event: Any, payload_type: str, from_s: float, until_s: float, count_max: int
) -> tuple[list[Rate], str]:
    if not any(
        payload["type"] == payload_type
        for interval in event.get("intervals") or ()
        for payload in interval.get("payloads") or ()
    ):
        return [], ""  # The times of an unrelated event need not be valid.
    rates, first_s, last_s = list[Rate](), math.inf, -math.inf
    for start_s, length_s, payloads in _intervals(event):
        first_s, last_s = min(first_s, start_s), max(last_s, start_s + length_s)
        for values in (
            payload["values"] for payload in payloads if payload["type"] == payload_type
        ):
            _check_count(len(rates) + len(values), count_max)
            edges = [
                start_s,
                *(start_s + length_s * (k + 1) / len(values) for k in range(len(values))),
            ]
            rates += [
                Rate(edges[k], edges[k + 1], parse_number(value)) for k, value in enumerate(values)
            ]
    if rates and event.get("duration") and last_s > first_s:
        end_s, cycle_s = first_s + parse_duration_s(event["duration"]), last_s - first_s
        count = math.ceil((min(end_s, until_s) - first_s) / cycle_s)
        first = max(math.floor((from_s - first_s) / cycle_s), 1)
        _check_count((max(count - first, 0) + 1) * len(rates), count_max)
        shifts = [k * cycle_s for k in range(first, count)]
        rates = [
            Rate(start_s + shift, min(stop_s + shift, end_s), value)
            for shift in (0.0, *shifts)
            for start_s, stop_s, value in rates
        ]
    descriptor: Any = next((d for d in _descriptors(event) if d["payloadType"] == payload_type), {})
    unit = descriptor.get("units") or ""
    is_price = unit and payload_type.endswith("PRICE")
    return rates, f"{descriptor.get('currency') or ''}/{unit}" if is_price else unit


def _intervals(event: Any) -> Iterator[tuple[float, float, Any]]:
    """Yield start, length and payloads; an interval without a start follows the one before."""
    default = event.get("intervalPeriod") or {}
    next_s = math.nan
    if start := default.get("start"):
        next_s = parse_timestamp(event["createdDateTime"] if _is_now(start) else start)
    for interval in event.get("intervals") or ():
        period = interval.get("intervalPeriod") or {}
        if period.get("start") and not _is_now(period["start"]):
            next_s = parse_timestamp(period["start"])
        length = period.get("duration") or default.get("duration")
        if math.isnan(next_s) or not length:
            raise ValueError(f"event {event['id']} has an interval without a start or a duration")
        yield next_s, parse_duration_s(length), interval["payloads"]
        next_s += parse_duration_s(length)


def _is_now(start: str) -> bool:
    return start.startswith("0001-01-01")


def _priority(event: Any) -> float:
    return math.inf if event.get("priority") is None else float(event["priority"])


def _descriptors(event_or_program: Any) -> list[Any]:
    return list(event_or_program.get("payloadDescriptors") or ())


def _is_addressed(event: Any, own_targets: Collection[str]) -> bool:
    """Return whether an event is for us; targets are strings in 3.1 and value maps in 3.0."""
    targets = event.get("targets") or ()
    names = [
        name
        for target in targets
        for name in ([target] if isinstance(target, str) else target["values"])
    ]
    return not names or any(name in own_targets for name in names)


def event_limits(
    events: Sequence[Any], unit: str, factor: float, start_s: float, end_s: float
) -> list[Request]:
    """Return the import and export limits of events, which are ordered by priority, in a span.

    ``unit`` replaces that of the events, if it is not empty, and ``factor`` scales the values.
    """
    sides = []
    for payload_type in LIMIT_TYPES:
        parts = event_rates(events, payload_type, start_s, end_s)
        sides.append(
            [
                Rate(begin_s, stop_s, 1e3 * power_unit_factor(unit or declared) * factor * value)
                for rates, declared in parts
                for begin_s, stop_s, value in rates
                if begin_s < end_s and stop_s > start_s and not math.isnan(value)
            ]
        )
    _check_count(sum(map(len, sides)), _LIMITS_MAX)
    edges = {min(max(s, start_s), end_s) for rates in sides for rate in rates for s in rate[:2]}
    requests: list[Request] = []
    for begin_s, stop_s in pairwise(sorted(edges)):
        covering = (
            [kw for first_s, last_s, kw in rates if first_s <= begin_s < last_s] for rates in sides
        )
        limits = [round(values[0], 6) if values else None for values in covering]
        request = Request(REQUEST_NAME, begin_s, stop_s, *limits)
        if requests and requests[-1].limits_kw == request.limits_kw:
            request = replace(request, start_s=requests.pop().start_s)
        requests.append(request)
    return [request for request in requests if min(request.limits_kw) < math.inf]


def flexibility_reports(
    events: Sequence[Any], client_name: str, start_s: float, firm: Sequence[Firm], confidence: float
) -> list[dict[str, Any]]:
    """Return a report of firm flexibility for each event that asks for one.

    Each product is a resource of its own. Power that can be absorbed is a negative shed.
    """
    resources = [
        _resource(
            f"{name}-{own.minutes}",
            start_s,
            own.minutes,
            {_FIRM_TYPE: kw, "BASELINE": own.baseline_kw},
        )
        for own in firm
        for name, kw in (("shed", own.shed_kw), ("absorb", 0.0 - own.absorb_kw))
    ]
    descriptors = {_FIRM_TYPE: {"confidence": int(100 * confidence + 1e-9)}, "BASELINE": {}}
    return _reports(events, client_name, "flexibility", descriptors, resources)


def shortfall_reports(
    events: Sequence[Any], client_name: str, time_s: float, shortfall_kw: float
) -> list[dict[str, Any]]:
    """Return a report of the power by which a limit is missed, for each event that asks for one."""
    resource = _resource("shortfall", time_s, 1, {_SHORTFALL_TYPE: shortfall_kw})
    return _reports(events, client_name, "shortfall", {_SHORTFALL_TYPE: {}}, [resource])


def _resource(name: str, start_s: float, minutes: int, powers: dict[str, float]) -> dict[str, Any]:
    start = f"{datetime.fromtimestamp(start_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
    payloads = [{"type": payload_type, "values": [kw]} for payload_type, kw in powers.items()]
    return {
        "resourceName": name,
        "intervalPeriod": {"start": start, "duration": f"PT{minutes}M"},
        "intervals": [{"id": 0, "payloads": payloads}],
    }


def _reports(
    events: Sequence[Any],
    client_name: str,
    name: str,
    descriptors: Mapping[str, Any],
    resources: list[dict[str, Any]],
) -> list[dict[str, Any]]:
    """Return a report for each event that asks for the first of its payload types."""
    common = {"objectType": "REPORT_PAYLOAD_DESCRIPTOR", "readingType": "FORECAST", "units": "KW"}
    return [
        {
            "programID": event["programID"],
            "eventID": event["id"],
            "clientName": client_name,
            # Some servers require a unique name.
            "reportName": f"{name}-{resources[0]['intervalPeriod']['start']}-{event['id']}",
            "payloadDescriptors": [
                common | {"payloadType": payload_type, **fields}
                for payload_type, fields in descriptors.items()
            ],
            "resources": resources,
        }
        for event in events
        if next(iter(descriptors))
        in [asked["payloadType"] for asked in event.get("reportDescriptors") or ()]
    ]
