"""The coordinator's HTTPS API for sources, and the timer that ends each interval."""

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
from veilgrid.errors import SetupError
from veilgrid.machine import NodeId, Received
from veilgrid.pki import Credentials
from veilgrid.runtime.node import NodeProcess
from veilgrid.signature import verify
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
_HEAD_MAX: Final = 1 << 16
_BODY_MAX: Final = 1 << 20
_HELD_OFFER_S: Final = 5.0
"""Minimum time for which a round is offered if readings are held."""
_ASKED_A_SECOND: Final = 50
"""Target rate at which idle sources poll whether their readings are still held."""
_AT_ONCE: Final = 100
_BUFFER: Final = 1 << 14
"""Bytes of TLS buffer per connection; asyncio's default of 256 KiB would add up to gigabytes."""
_OWN_FILES: Final = 64
_LOOK_S: Final = 5.0
_ASKING_S: Final = 60
_RENEW_S: Final = 10.0
_CODES: Final = {"refused": 403, "unknown": 404, "malformed": 400, "too long": 413, "busy": 503}
"""HTTP status by reason; responses that a source handles as part of the protocol are 200."""

_log = logging.getLogger("veilgrid.node")

T = TypeVar("T", Joining, Reading, Asking)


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
    ) -> None:
        self._me, self._questions, self._credentials = me, questions, credentials
        self._host, self._port, self._answer_s = host, port, answer_s
        self._count = sum(len(agreed.rows) for agreed in questions.values())
        resting = sum(len(agreed.rows) for agreed in questions.values() if agreed.file.hold_s)
        self._ask_s = math.ceil(resting / _ASKED_A_SECOND)
        self._tickets = itertools.count(1)
        self._waiting: dict[int, asyncio.Future[Answer]] = {}
        self._lapses: dict[tuple[str, str], asyncio.Event] = {}
        self._keys, self._asked_s = dict(verify_keys), dict[str, int]()
        self._asking: dict[str, set[int]] = {name: set() for name in questions}
        self._open: dict[str, tuple[Opening, float]] = {}
        self._changed = {name: asyncio.Event() for name in questions}
        self._member: NodeProcess | None = None
        self._context: ssl.SSLContext | None = None

    # -- the process ------------------------------------------------------------------------------

    async def run(self, member: NodeProcess) -> None:
        """Serve sources and signal the end of each interval, until cancelled."""
        self._member = member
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
        serving = asyncio.create_task(self._serve(server))
        try:
            await asyncio.gather(serving, self._renew(), clocks(self._questions, self._post))
        finally:
            server.should_exit = True
            serving.cancel()
            await asyncio.gather(serving, return_exceptions=True)

    async def _serve(self, server: uvicorn.Server) -> None:
        try:
            await server.serve()
        except SystemExit:  # So uvicorn says that it cannot listen.
            where = f"{self._host} port {self._port}"
            advice = "change `source_port` in everybody's deployment.toml"
            raise SetupError(f"cannot listen for sources on {where}; {advice}") from None

    async def _renew(self) -> None:
        """Reload the TLS certificate when it changes."""
        certificate = self._credentials.certificate
        before = _modified_time(certificate)
        while True:
            await asyncio.sleep(_RENEW_S)
            now = _modified_time(certificate)
            if now != before and self._context is not None:
                before = now
                self._credentials.load_into(self._context)

    def _post(self, message: QuestionEvent) -> None:
        if self._member is not None:
            self._member.post(Received(self._me, message))

    # -- what the machine says --------------------------------------------------------------------

    def hear(self, question: str, outcome: object) -> None:
        """Deliver an outcome of the state machine to the requests that wait for it."""
        match outcome:
            case RoundOpened(opening):
                file = self._questions[question].file
                window_s = max(file.window_s, _HELD_OFFER_S if file.hold_s else 0)
                self._open[question] = opening, time.monotonic() + window_s
                self._changed[question].set()
                self._changed[question] = asyncio.Event()
            case SourceAnswer(ticket, _, answer):
                self._settle(ticket, answer)
            case RoundClosed(held):
                for source in held:
                    self._lapses.setdefault((question, source), asyncio.Event())
            case Lapsed(sources):
                for source in sources:
                    self._lapses.pop((question, source), asyncio.Event()).set()
            case RoundOver(_, answer, tickets):
                for ticket in tickets:
                    self._settle(ticket, answer)
                if answer.reason == "figure":
                    self._settle_asking(question, answer)
            case Failed(_, reason, is_final) if is_final:
                self._settle_asking(question, Answer("none", reason))

    def _settle(self, ticket: int, answer: Answer) -> None:
        waiting = self._waiting.get(ticket)
        if waiting is not None and not waiting.done():
            waiting.set_result(answer)

    def _settle_asking(self, question: str, answer: Answer) -> None:
        for ticket in self._asking[question]:
            self._settle(ticket, answer)

    # -- what sources ask -------------------------------------------------------------------------

    async def _list_queries(self, request: Request) -> Response:
        """List the queries in which a source takes part, with their functions."""
        source = request.query_params.get("source", "")
        functions = {
            name: agreed.file.function
            for name, agreed in self._questions.items()
            if source in agreed.rows
        }
        return _json(functions, 200) if functions else _to_response(_unknown_source(source))

    async def _round(self, request: Request) -> Response:
        """Respond as soon as a round accepts readings; 204 if none opens before the timeout."""
        source, after = request.query_params.get("source", ""), request.query_params.get("after")
        question = request.query_params.get("question", "")
        agreed = self._questions.get(question)
        if agreed is None or source not in agreed.rows:
            return _to_response(_unknown_source(source))
        last = int(after) if after is not None and after.isdecimal() else 0
        deadline, has_waited = time.monotonic() + POLL_S, False
        while True:
            if question in self._open:
                opening, closes = self._open[question]
                left = closes - time.monotonic()
                # A busy coordinator comes late to who waited; a held reading counts all the same.
                if opening.number > last and (left > 0 or (has_waited and agreed.file.hold_s)):
                    if not agreed.file.hold_s:
                        await asyncio.sleep(turn_s(agreed, source) - agreed.file.window_s + left)
                    return _json(self._offer(agreed, source, opening, closes), 200)
            try:
                async with asyncio.timeout(deadline - time.monotonic()):
                    has_waited = await self._changed[question].wait()
            except TimeoutError:
                return Response(status_code=204)

    def _offer(self, agreed: Agreed, source: str, opening: Opening, closes: float) -> RoundOffer:
        form, left = agreed.form(source), max(round(closes - time.monotonic(), 3), 0.0)
        every_s, hold_s = agreed.file.every_s, agreed.file.hold_s or 0
        ask_s = max(self._ask_s, min(every_s, int(POLL_S))) if hold_s else 0
        offer = RoundOffer(opening, left, every_s, hold_s=hold_s, ask_s=ask_s)
        key = "order" if isinstance(form, OrderForm) else "form"
        return msgspec.structs.replace(offer, **{key: form})

    async def _held(self, request: Request) -> Response:
        """Respond as soon as a source's reading is no longer held; 204 while it still is."""
        parameters = request.query_params
        lapse = self._lapses.get((parameters.get("question", ""), parameters.get("source", "")))
        if lapse is not None and parameters.get("wait") == "0":
            return Response(status_code=204)
        try:
            if lapse is not None:
                await asyncio.wait_for(lapse.wait(), POLL_S)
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
        answer, submission = await self._forward(request, reading), reading.submission
        if not answer.pages or "excerpt" not in request.query_params:
            return _to_response(answer)
        own_pages = pages_for(answer.pages, submission.client, wire.mark_of(submission.correction))
        return _json(Answer("figure", summary=answer.summary, pages=own_pages), 200)

    async def _forward(self, request: Request, message: Joining | Reading) -> Answer:
        question = request.query_params.get("question", "")
        if question not in self._questions:
            return Answer("unknown", f"{question[:80]!r} is no question here")
        ticket, file = next(self._tickets), self._questions[question].file
        wait_s = self._answer_s + (file.every_s if file.hold_s else 0)
        return await self._await_reply(
            ticket, QuestionEvent(question, Handed(ticket, message)), wait_s
        )

    async def _await_reply(self, ticket: int, event: QuestionEvent, wait_s: float) -> Answer:
        """Post an event to the state machine and wait for the reply to its ticket."""
        waiting = self._waiting[ticket] = asyncio.Future[Answer]()
        try:
            self._post(event)
            return await asyncio.wait_for(waiting, wait_s)
        except TimeoutError:
            return Answer("busy", "the parties have not answered in time; ask again")
        finally:
            del self._waiting[ticket]

    # -- what organisations ask -------------------------------------------------------------------

    async def _ask(self, request: Request) -> Response:
        """Respond with the next result, starting a round for it if none is due."""
        asking = await _body(request, Asking)
        if isinstance(asking, Answer):
            return _to_response(asking)
        question = request.query_params.get("question", "")
        refused = self._refusal(asking, question)
        if refused is not None:
            return _to_response(refused)
        self._asked_s[asking.node] = asking.time_s
        ticket, file = next(self._tickets), self._questions[question].file
        self._asking[question].add(ticket)
        try:
            event = QuestionEvent(question, Requested(int(time.time())))
            wait_s = self._answer_s + ROUND_WINDOWS * file.window_s
            return _to_response(await self._await_reply(ticket, event, wait_s))
        finally:
            self._asking[question].discard(ticket)

    def _refusal(self, asking: Asking, question: str) -> Answer | None:
        agreed = self._questions.get(question)
        if agreed is None:
            known = ", ".join(self._questions) or "it has only one, without a name"
            return Answer("unknown", f"{question[:80]!r} is no question here: {known}")
        if not agreed.file.on_request:
            return Answer("refused", "the committee has not agreed on figures between intervals")
        about = wire.statement(agreed.name, asking.node, asking.time_s)
        key = self._keys.get(asking.node, b"")
        if not key or not verify(key, wire.ASKING, about, asking.signature):
            return Answer("refused", "it is not signed by a process of this committee")
        is_fresh = abs(time.time() - asking.time_s) <= _ASKING_S
        if not is_fresh or asking.time_s <= self._asked_s.get(asking.node, 0):
            return Answer("refused", "it was signed at another time; is the clock right?")
        return None


def turn_s(agreed: Agreed, source: str) -> float:
    """Return the delay after the start of a round at which it is offered to a source.

    Staggering the offers keeps thousands of simultaneous readings from delaying other queries'
    rounds.
    """
    gap_s = min(1 / _ASKED_A_SECOND, min(agreed.file.window_s / 2, POLL_S) / len(agreed.rows))
    return max(agreed.rows[source] - _AT_ONCE, 0) * gap_s


def _is_fault(record: logging.LogRecord) -> bool:
    """Filter out log records of requests that were cancelled at shutdown; sources reconnect."""
    return not record.exc_info or not isinstance(record.exc_info[1], asyncio.CancelledError)


def _allow_connections(count: int) -> None:
    """Raise the open-file limit to its maximum and warn if that is too low."""
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError, OSError):  # Where there is no highest number.
        resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    allowed, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    if 0 <= allowed < count + _OWN_FILES:
        advice = "raise `ulimit -n`, or LimitNOFILE of the unit"
        _log.warning(
            "sources need %d connections, %d files may be open; %s", count, allowed, advice
        )


async def clocks(questions: Mapping[str, Agreed], post: Callable[[QuestionEvent], None]) -> None:
    """Signal the end of each query's intervals, until cancelled."""

    def due(name: str) -> Callable[[Due], None]:
        return lambda ended: post(QuestionEvent(name, ended))

    await asyncio.gather(
        *(clock(agreed.file.every_s, due(name)) for name, agreed in questions.items())
    )


async def clock(every_s: int, post: Callable[[Due], None]) -> None:
    """Signal the end of each interval, until cancelled; intervals divide the UTC day."""
    while True:
        due = (math.floor(time.time() / every_s) + 1) * every_s
        while (left := due - time.time()) > 0:
            await asyncio.sleep(min(left, _LOOK_S))  # A clock that is set right counts at once.
        post(Due(due))


async def _body(request: Request, kind: type[T]) -> T | Answer:
    content = bytearray()
    async for piece in request.stream():
        content += piece
        if len(content) > _BODY_MAX:
            return Answer("too long", f"a message has at most {_BODY_MAX} bytes")
    try:
        return msgspec.json.decode(content, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        return Answer("malformed", f"no message of this committee: {error}")


def _unknown_source(source: str) -> Answer:
    return Answer("unknown", f"{source[:80]} is no source of this committee")


def _to_response(answer: Answer) -> Response:
    whole = msgspec.structs.replace(answer, summary="", pages=())
    return _json(whole, _CODES.get(answer.reason, 200))


def _json(message: Any, code: int) -> Response:
    return Response(msgspec.json.encode(message), code, media_type="application/json")


def _modified_time(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except OSError:
        return 0.0
