"""The coordinator's HTTPS API for sources, and the timer that ends each interval.

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query on
one reading per source. A round *offer* tells a source that a round accepts readings and how to
encode them. With ``hold_s``, a reading is *held*: the parties reuse it in later rounds until it is
replaced or expires. An *invitation* is the credential file with which a source registers its own
keys. A *ticket* matches a response of the state machine to its HTTP request. In files, JSON and on
the wire, a signed result is called ``figure`` and the name of a query ``question``. The response
``again`` asks a source to send in the next round.
"""

import asyncio
import contextlib
import itertools
import logging
import math
import resource
import ssl
import time
from asyncio import sslproto
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec
import uvicorn
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, Router
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from veilgrid.committee.config import Agreed
from veilgrid.committee.coordinator import ROUND_WINDOWS
from veilgrid.committee.messages import (
    Due,
    Failed,
    Handed,
    Lapsed,
    Requested,
    RoundClosed,
    RoundOpened,
    RoundOver,
    SourceAnswer,
)
from veilgrid.committee.multiplexer import QuestionEvent
from veilgrid.committee.server.source_changes import SourceChanges
from veilgrid.errors import InputError, SetupError
from veilgrid.machine import NodeId, Received
from veilgrid.pki import Credentials
from veilgrid.runtime.node import NodeProcess
from veilgrid.source import messages as wire
from veilgrid.source.messages import (
    Answer,
    Asking,
    Joining,
    Opening,
    OrderForm,
    Reading,
    RoundOffer,
)
from veilgrid.source.result_page import pages_for

POLL_S: Final = 25.0
"""Timeout of a long poll for the next round."""
QUIET_S: Final = 15.0
"""Time before a round in which the sources are not changed, so that all can reconnect for it."""
_HEAD_MAX: Final = 1 << 16
_BODY_MAX: Final = 1 << 20
_HELD_OFFER_S: Final = 5.0
"""Minimum time for which a round is offered if readings are held."""
_POLLS_PER_SECOND: Final = 50
"""Target rate at which idle sources poll whether their readings are still held."""
_UNSTAGGERED_SOURCES: Final = 100
_BUFFER: Final = 1 << 14
"""Bytes of TLS buffer per connection; asyncio's default of 256 KiB would add up to gigabytes."""
_RESERVED_FILES: Final = 64
_CLOCK_POLL_S: Final = 5.0
_REQUEST_AGE_MAX_S: Final = 60
_REPEAT_S: Final = 0.5
_RENEW_S: Final = 10.0
_FIXED: Final = "the sources of this committee are fixed"
_NOT_A_MEMBER: Final = "it is not signed by a process of this committee"
_CODES: Final = {"refused": 403, "unknown": 404, "malformed": 400, "too long": 413, "busy": 503}
"""HTTP status by reason; responses that a source handles as part of the protocol are 200."""

_log = logging.getLogger("veilgrid.node")

T = TypeVar("T", Joining, Reading, Asking)


@dataclass(frozen=True, slots=True)
class SourceList:
    """The changes of the sources that are in effect, and the function that removes a source."""

    changes: SourceChanges
    remove: Callable[[str], None]


class _Server(uvicorn.Server):
    @contextlib.contextmanager
    def capture_signals(self) -> Iterator[None]:
        """Leave signals to the process, which ends this server with the rest."""
        yield


class _BoundedHeaders(HttpToolsProtocol):
    """Closes connections with oversized headers, which this parser would buffer in full."""

    _left = _HEAD_MAX

    def data_received(self, data: bytes) -> None:
        self._left -= len(data)
        super().data_received(data)
        if self._left < 0:
            self.transport.abort()

    def on_body(self, body: bytes) -> None:
        self._left += len(body)
        super().on_body(body)

    def on_message_complete(self) -> None:
        self._left = _HEAD_MAX
        super().on_message_complete()


class SourceApi:
    """Forwards sources' HTTP requests to the coordinator's state machine and returns its replies.

    Parameters
    ----------
    me
        The coordinator's node name.
    questions
        The agreed configuration of each query.
    credentials
        The process's TLS credentials. Sources verify its certificate and present none.
    host, port
        The address to listen on.
    answer_s
        Timeout after which a source is told to repeat its request.
    verify_keys
        The public keys of the committee's processes, which may request a result at any time.
    sources
        None if the committee's sources are fixed.
    """

    def __init__(
        self,
        me: NodeId,
        questions: Mapping[str, Agreed],
        credentials: Credentials,
        host: str,
        port: int,
        answer_s: float,
        verify_keys: Mapping[str, bytes],
        sources: SourceList | None = None,
    ) -> None:
        self._sources, self._started = sources, asyncio.Event()
        self._running: set[str] = set()
        self._me, self._questions, self._credentials = me, questions, credentials
        self._host, self._port, self._answer_s = host, port, answer_s
        self._count = sum(len(config.rows) for config in questions.values())
        held_count = sum(len(config.rows) for config in questions.values() if config.file.hold_s)
        self._ask_s = math.ceil(held_count / _POLLS_PER_SECOND)
        self._tickets = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Answer]] = {}
        self._lapses: dict[tuple[str, str], asyncio.Event] = {}
        self._keys, self._last_request_s = dict(verify_keys), dict[tuple[str, str], int]()
        self._asking: dict[str, set[int]] = {name: set() for name in questions}
        self._open: dict[str, tuple[Opening, float]] = {}
        self._changed = {name: asyncio.Event() for name in questions}
        self._process: NodeProcess | None = None
        self._context: ssl.SSLContext | None = None

    # -- the process ------------------------------------------------------------------------------

    async def run(self, process: NodeProcess) -> None:
        """Connect the state machine and signal the end of each interval, until cancelled."""
        self._process = process
        self._started.set()
        await clocks(self._questions, self._post)

    def is_quiet(self) -> bool:
        """Return whether no round is running and none is about to start."""
        lengths_s = [query.file.every_s for query in self._questions.values()]
        return not self._running and all(
            length_s - time.time() % length_s >= min(QUIET_S, length_s / 3)
            for length_s in lengths_s
        )

    async def listen(self) -> None:
        """Serve HTTPS requests until cancelled."""
        self._context = self._credentials.open_context()
        self._context.num_tickets = 0  # No source resumes a session.
        sslproto.SSLProtocol.max_size = _BUFFER
        _allow_connections(self._count)
        config = uvicorn.Config(
            Router(
                routes=[
                    Route("/questions", self._list_queries),
                    Route("/round", self._round),
                    Route("/held", self._held),
                    Route("/join", self._join, methods=["POST"]),
                    Route("/reading", self._reading, methods=["POST"]),
                    Route("/ask", self._ask, methods=["POST"]),
                    Route("/leave", self._leave, methods=["POST"]),
                    Route("/sources", self._list_changes, methods=["POST"]),
                ]
            ),
            host=self._host,
            port=self._port,
            log_config=None,
            log_level="warning",
            access_log=False,
            http=_BoundedHeaders,
            date_header=False,
            server_header=False,
            proxy_headers=False,
            lifespan="off",
            ws="none",
            timeout_keep_alive=math.ceil(2 * POLL_S) + self._ask_s,
            timeout_graceful_shutdown=1,
            limit_concurrency=4 * self._count + 64,
        )
        logging.getLogger("uvicorn.error").addFilter(_is_fault)
        config.load()
        config.ssl = self._context
        server = _Server(config)
        tasks = [asyncio.create_task(self._serve(server)), asyncio.create_task(self._renew())]
        try:
            await asyncio.gather(*tasks)
        finally:
            # The port is opened again after a change of the sources, so every socket must close.
            for listener in getattr(server, "servers", ()):
                listener.close()
            for connection in list(server.server_state.connections):
                connection.transport.abort()
            tasks += server.server_state.tasks
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, server: uvicorn.Server) -> None:
        try:
            await server.serve()
        except SystemExit:  # This is how uvicorn reports that it cannot listen.
            where = f"{self._host} port {self._port}"
            advice = "change `source_port` in everybody's deployment.toml"
            raise SetupError(f"cannot listen for sources on {where}; {advice}") from None

    async def _renew(self) -> None:
        """Reload the TLS certificate when it changes."""
        certificate = self._credentials.certificate
        loaded_mtime = _modified_time(certificate)
        while True:
            await asyncio.sleep(_RENEW_S)
            mtime = _modified_time(certificate)
            if mtime != loaded_mtime and self._context is not None:
                loaded_mtime = mtime
                self._credentials.load_into(self._context)

    def _post(self, message: QuestionEvent) -> None:
        if self._process is not None:
            self._process.post(Received(self._me, message))

    # -- outcomes of the state machine ------------------------------------------------------------

    def hear(self, question: str, outcome: object) -> None:
        """Deliver an outcome of the state machine to the requests that wait for it."""
        match outcome:
            case RoundOpened(opening):
                self._running.add(question)
                file = self._questions[question].file
                window_s = max(file.window_s, _HELD_OFFER_S if file.hold_s else 0)
                self._open[question] = opening, time.monotonic() + window_s
                self._changed[question].set()
                self._changed[question] = asyncio.Event()
            case SourceAnswer(ticket, _, response):
                self._resolve(ticket, response)
            case RoundClosed(held):
                for source in held:
                    self._lapses.setdefault((question, source), asyncio.Event())
            case Lapsed(sources):
                for source in sources:
                    self._lapses.pop((question, source), asyncio.Event()).set()
            case RoundOver(_, response, tickets):
                self._running.discard(question)
                for ticket in tickets:
                    self._resolve(ticket, response)
                if response.reason == "figure":
                    self._resolve_requests(question, response)
            case Failed(_, reason, is_final) if is_final:
                self._running.discard(question)
                self._resolve_requests(question, Answer("none", reason))

    def _resolve(self, ticket: int, answer: Answer) -> None:
        future = self._waiting.get(ticket)
        if future is not None and not future.done():
            future.set_result(answer)

    def _resolve_requests(self, question: str, answer: Answer) -> None:
        for ticket in self._asking[question]:
            self._resolve(ticket, answer)

    # -- requests of the sources ------------------------------------------------------------------

    async def _list_queries(self, request: Request) -> Response:
        """List the queries in which a source takes part, with their functions."""
        source = request.query_params.get("source", "")
        functions = {
            name: config.file.function
            for name, config in self._questions.items()
            if source in config.rows
        }
        return _json(functions, 200) if functions else _to_response(_unknown_source(source))

    async def _round(self, request: Request) -> Response:
        """Respond as soon as a round accepts readings; 204 if none opens before the timeout."""
        source, after = request.query_params.get("source", ""), request.query_params.get("after")
        query_name = request.query_params.get("question", "")
        config = self._questions.get(query_name)
        if config is None or source not in config.rows:
            return _to_response(_unknown_source(source))
        last = int(after) if after is not None and after.isdecimal() else 0
        deadline, has_waited = time.monotonic() + POLL_S, False
        while True:
            if query_name in self._open:
                opening, closing_time = self._open[query_name]
                remaining_s = closing_time - time.monotonic()
                # A busy coordinator may answer after the window, but a held reading still counts.
                if opening.number > last and (
                    remaining_s > 0 or (has_waited and config.file.hold_s)
                ):
                    if not config.file.hold_s:
                        await asyncio.sleep(
                            turn_s(config, source) - config.file.window_s + remaining_s
                        )
                    return _json(self._offer(config, source, opening, closing_time), 200)
            try:
                async with asyncio.timeout(deadline - time.monotonic()):
                    has_waited = await self._changed[query_name].wait()
            except TimeoutError:
                return Response(status_code=204)

    def _offer(self, agreed: Agreed, source: str, opening: Opening, closes: float) -> RoundOffer:
        encoding, remaining_s = agreed.form(source), max(round(closes - time.monotonic(), 3), 0.0)
        every_s, hold_s = agreed.file.every_s, agreed.file.hold_s or 0
        poll_interval_s = max(self._ask_s, min(every_s, int(POLL_S))) if hold_s else 0
        offer = RoundOffer(opening, remaining_s, every_s, hold_s=hold_s, ask_s=poll_interval_s)
        key = "order" if isinstance(encoding, OrderForm) else "form"
        return msgspec.structs.replace(offer, **{key: encoding})

    async def _held(self, request: Request) -> Response:
        """Respond as soon as a source's reading is no longer held; 204 while it still is."""
        parameters = request.query_params
        expiry = self._lapses.get((parameters.get("question", ""), parameters.get("source", "")))
        if expiry is not None and parameters.get("wait") == "0":
            return Response(status_code=204)
        try:
            if expiry is not None:
                await asyncio.wait_for(expiry.wait(), POLL_S)
        except TimeoutError:
            return Response(status_code=204)
        return _to_response(Answer("again", "the parties hold no reading of this source"))

    async def _join(self, request: Request) -> Response:
        joining = await _body(request, Joining)
        if isinstance(joining, Answer):
            return _to_response(joining)
        return _to_response(await self._forward(request, joining))

    async def _reading(self, request: Request) -> Response:
        """Respond with the round's result when it ends, or at once if the reading is late."""
        reading = await _body(request, Reading)
        if isinstance(reading, Answer):
            return _to_response(reading)
        response, submission = await self._forward(request, reading), reading.submission
        if not response.pages or "excerpt" not in request.query_params:
            return _to_response(response)
        pages = pages_for(response.pages, submission.client, wire.mark_of(submission.correction))
        return _json(Answer("figure", summary=response.summary, pages=pages), 200)

    async def _forward(self, request: Request, message: Joining | Reading) -> Answer:
        query_name = request.query_params.get("question", "")
        if query_name not in self._questions:
            return Answer("unknown", f"{query_name[:80]!r} is not a query of this committee")
        ticket, file = next(self._tickets), self._questions[query_name].file
        wait_s = self._answer_s + (file.every_s if file.hold_s else 0)
        return await self._await_reply(
            ticket, QuestionEvent(query_name, Handed(ticket, message)), wait_s
        )

    async def _await_reply(self, ticket: int, event: QuestionEvent, wait_s: float) -> Answer:
        """Post an event to the state machine and wait for the reply to its ticket."""
        future = self._waiting[ticket] = asyncio.Future[Answer]()
        try:
            async with asyncio.timeout(wait_s):
                await self._started.wait()
                self._post(event)
                return await future
        except TimeoutError:
            return Answer("busy", "the parties have not answered in time; ask again")
        finally:
            del self._waiting[ticket]

    async def _leave(self, request: Request) -> Response:
        """Remove a source at its own request, which is signed with the key of its invitation."""
        signed_request = await _body(request, Asking)
        if isinstance(signed_request, Answer):
            return _to_response(signed_request)
        source = signed_request.node
        config = next((query for query in self._questions.values() if source in query.rows), None)
        if config is None:
            return _to_response(_unknown_source(source))
        if not wire.is_signed_request(
            config.committee, wire.LEAVING, config.invitation(source), signed_request
        ):
            return _to_response(Answer("refused", "it is not signed with the source's invitation"))
        if self._sources is None:
            return _to_response(Answer("refused", _FIXED))
        try:
            await asyncio.to_thread(self._sources.remove, source)
        except InputError as error:
            reasons = "; ".join(finding.problem for finding in error.findings)
            return _to_response(Answer("refused", f"the committee cannot do without it: {reasons}"))
        return _to_response(Answer("left"))

    # -- requests of the organisations ------------------------------------------------------------

    async def _list_changes(self, request: Request) -> Response:
        """Send a party the changes of the sources; 204 if it already has as many."""
        signed_request = await _body(request, Asking)
        if isinstance(signed_request, Answer):
            return _to_response(signed_request)
        committee, key = (
            next(iter(self._questions.values())).committee,
            self._keys.get(signed_request.node),
        )
        if not wire.is_signed_request(committee, wire.LISTING, key or b"", signed_request):
            return _to_response(Answer("refused", _NOT_A_MEMBER))
        if self._sources is None:
            return _to_response(Answer("refused", _FIXED))
        if request.query_params.get("known") == str(len(self._sources.changes)):
            return Response(status_code=204)
        return _json(self._sources.changes, 200)

    async def _ask(self, request: Request) -> Response:
        """Respond with the next result, starting a round for it if none is due."""
        signed_request = await _body(request, Asking)
        if isinstance(signed_request, Answer):
            return _to_response(signed_request)
        query_name = request.query_params.get("question", "")
        rejection = self._refusal(signed_request, query_name)
        if rejection is not None:
            return _to_response(rejection)
        self._last_request_s[signed_request.node, query_name] = signed_request.time_s
        ticket, file = next(self._tickets), self._questions[query_name].file
        self._asking[query_name].add(ticket)
        repeating = asyncio.create_task(self._repeat_request(query_name, ticket))
        try:
            event = QuestionEvent(query_name, Requested(int(time.time())))
            wait_s = self._answer_s + ROUND_WINDOWS * file.window_s
            return _to_response(await self._await_reply(ticket, event, wait_s))
        finally:
            repeating.cancel()
            self._asking[query_name].discard(ticket)

    async def _repeat_request(self, question: str, ticket: int) -> None:
        """Post a request again until it is answered.

        The state machine ignores it while a round is running. If that round has already published
        its result and only waits for the last party's report, no result would follow.
        """
        while True:
            await asyncio.sleep(_REPEAT_S)
            if ticket in self._waiting and not self._waiting[ticket].done():
                self._post(QuestionEvent(question, Requested(int(time.time()))))

    def _refusal(self, asking: Asking, question: str) -> Answer | None:
        config = self._questions.get(question)
        if config is None:
            query_names = ", ".join(self._questions) or "it has only one, without a name"
            return Answer(
                "unknown", f"{question[:80]!r} is not a query of this committee: {query_names}"
            )
        if not config.file.on_request:
            return Answer("refused", "the committee has not agreed on results between intervals")
        key = self._keys.get(asking.node, b"")
        if not wire.is_signed_request(config.name, wire.ASKING, key, asking):
            return Answer("refused", _NOT_A_MEMBER)
        is_fresh = abs(time.time() - asking.time_s) <= _REQUEST_AGE_MAX_S
        if not is_fresh or asking.time_s <= self._last_request_s.get((asking.node, question), 0):
            return Answer("refused", "its timestamp is stale or reused; is the clock right?")
        return None


def turn_s(agreed: Agreed, source: str) -> float:
    """Return the delay after the start of a round at which it is offered to a source.

    Staggering the offers keeps thousands of simultaneous readings from delaying other queries'
    rounds.
    """
    gap_s = min(1 / _POLLS_PER_SECOND, min(agreed.file.window_s / 2, POLL_S) / len(agreed.rows))
    return max(agreed.rows[source] - _UNSTAGGERED_SOURCES, 0) * gap_s


def _is_fault(record: logging.LogRecord) -> bool:
    """Filter out log records of requests that were cancelled at shutdown; sources reconnect."""
    return not record.exc_info or not isinstance(record.exc_info[1], asyncio.CancelledError)


def _allow_connections(count: int) -> None:
    """Raise the open-file limit to its maximum and warn if that is too low."""
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # Some systems have no finite maximum.
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= allowed < count + _RESERVED_FILES:
        advice = "raise `ulimit -n`, or LimitNOFILE of the unit"
        _log.warning(
            "sources need %d connections, but only %d files may be open; %s", count, allowed, advice
        )


async def clocks(questions: Mapping[str, Agreed], post: Callable[[QuestionEvent], None]) -> None:
    """Signal the end of each query's intervals, until cancelled."""

    def due(name: str) -> Callable[[Due], None]:
        return lambda ended: post(QuestionEvent(name, ended))

    await asyncio.gather(
        *(clock(config.file.every_s, due(name)) for name, config in questions.items())
    )


async def clock(every_s: int, post: Callable[[Due], None]) -> None:
    """Signal the end of each interval, until cancelled; intervals divide the UTC day."""
    while True:
        due = (math.floor(time.time() / every_s) + 1) * every_s
        while (remaining_s := due - time.time()) > 0:
            # Short sleeps let a correction of the system clock take effect promptly.
            await asyncio.sleep(min(remaining_s, _CLOCK_POLL_S))
        post(Due(due))


async def _body(request: Request, kind: type[T]) -> T | Answer:
    content = bytearray()
    async for chunk in request.stream():
        content += chunk
        if len(content) > _BODY_MAX:
            return Answer("too long", f"a message has at most {_BODY_MAX} bytes")
    try:
        return msgspec.json.decode(content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        return Answer("malformed", f"the message is malformed: {error}")


def _unknown_source(source: str) -> Answer:
    return Answer("unknown", f"{source[:80]} is not a source of this committee")


def _to_response(answer: Answer) -> Response:
    without_excerpt = msgspec.structs.replace(answer, summary="", pages=())
    return _json(without_excerpt, _CODES.get(answer.reason, 200))


def _json(message: Any, code: int) -> Response:
    return Response(msgspec.json.encode(message), code, media_type="application/json")


def _modified_time(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except OSError:
        return 0.0
