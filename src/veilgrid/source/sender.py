"""The source's client: register keys, send one message per round and verify the result."""

import contextlib
import json
import secrets
import threading
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import lru_cache
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlencode

import msgspec
from nacl.signing import VerifyKey

from veilgrid.errors import ConfigError, Finding, HandshakeFailed, SetupError, Unreachable
from veilgrid.secret import Secret
from veilgrid.signature import Signer
from veilgrid.source import messages as wire
from veilgrid.source.https import REQUEST_S, CoordinatorConnection
from veilgrid.source.key_file import OwnKeys, RegisteredKeys
from veilgrid.source.result_page import SUMMARY, excerpt_of
from veilgrid.source.sharing import (
    award_of,
    elements_of,
    elements_of_order,
    register,
    submission_of,
)

FORMAT: Final = 1
_AGAIN_S: Final = 2.0
_LOOK_S: Final = 5.0
_ATTEMPTS: Final = 5


@dataclass(frozen=True, slots=True)
class Result:
    """The outcome of sending a reading.

    Attributes
    ----------
    is_counted
        Whether the round's result includes the reading.
    reason
        Why it does not; otherwise empty.
    figure
        The signed result; empty if the round has none. If it has the key ``excerpt``, its lists
        contain only this source's entries.
    line
        The result with its signatures, as in the results log; empty for an excerpt.
    question
        The name of the query; empty if the committee has only one.
    award
        In a market, the quantity that the source bought; negative if it sold.
    """

    round: int
    is_counted: bool
    reason: str
    figure: Mapping[str, Any] = field(default_factory=dict)
    line: str = ""
    question: str = ""
    award: float | None = None


@dataclass(frozen=True, slots=True)
class Order:
    """A limit order in a market.

    Attributes
    ----------
    quantity
        Positive to buy, negative to sell.
    price
        The limit price per unit.
    """

    quantity: float
    price: float


def read_invitation(path: Path) -> wire.Invitation:
    """Read an invitation file.

    Raises
    ------
    ConfigError
        The file is not an invitation, or has an unsupported format.
    SetupError
        The file cannot be read.
    """
    try:
        invitation = msgspec.json.decode(path.read_bytes(), type=wire.Invitation)
    except OSError as error:
        raise SetupError(f"{path} cannot be read ({error.strerror})") from None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        advice = "`veilgrid committee init` writes one for each source"
        raise ConfigError([Finding(str(path), "is no invitation", advice)]) from None
    if invitation.format != FORMAT:
        problem = f"has format {invitation.format}, this version reads {FORMAT}"
        raise ConfigError([Finding(str(path), problem, "ask for a new one")])
    return invitation


def leave_committee(invitation: wire.Invitation) -> None:
    """Have the coordinator remove a source; its invitation cannot be used afterwards.

    Raises
    ------
    ConfigError
        The coordinator refuses, or does not know the source.
    Unreachable
        The coordinator does not respond.
    """
    signer, source = Signer(Secret(bytes.fromhex(invitation.key))), invitation.source
    request = wire.sign_request(
        invitation.committee, wire.LEAVING, signer, source, int(time.time())
    )
    address = invitation.host, invitation.port, invitation.coordinator
    with contextlib.closing(CoordinatorConnection(*address, invitation.authority)) as connection:
        answer = connection.ask("POST", "/leave", request, wire.Answer)
    if answer is None or answer.reason != "left":
        raise ConfigError([Finding(source, answer.detail if answer else "there is no answer")])


class Sender:
    """The client of one source for one query; use it as a context manager.

    Parameters
    ----------
    invitation
        The coordinator's address and the source's credential.
    key_file
        The source's key file, created on first use. Only one process may use it at a time.
    notify
        Receives a status message whenever the client waits or retries.
    question
        The name of the query; empty if the committee has only one.

    Attributes
    ----------
    is_held
        Whether the parties have confirmed that they hold the last reading.

    Raises
    ------
    SetupError
        The key file is in use or cannot be written.
    """

    def __init__(
        self,
        invitation: wire.Invitation,
        key_file: Path | OwnKeys,
        notify: Callable[[str], None],
        question: str = "",
    ) -> None:
        self.invitation, self.question, self._notify = invitation, question, notify
        self._own = OwnKeys(key_file) if isinstance(key_file, Path) else key_file
        self._closes = isinstance(key_file, Path)
        self.last = self._own.last(question)
        self._committee = wire.scoped(invitation.committee, question)
        self._parties = tuple(bytes.fromhex(party.verify_key) for party in invitation.parties)
        address = invitation.host, invitation.port, invitation.coordinator
        self._line = CoordinatorConnection(*address, invitation.authority)
        self._closed = threading.Event()
        self.is_held = False

    def __enter__(self) -> "Sender":
        return self

    def __exit__(self, *_: object) -> None:
        self._closed.set()
        self._line.close()
        if self._closes:
            self._own.close()

    def questions(self, wait_s: float) -> dict[str, str]:
        """Return in which questions this source takes part, and the function of each.

        Raises
        ------
        Unreachable
            The coordinator did not answer for ``wait_s``.
        ConfigError
            It does not know this source.
        """
        deadline = time.monotonic() + wait_s
        while True:
            try:
                response = self._line.ask("GET", self._path("/questions"), None, dict[str, str])
            except (Unreachable, HandshakeFailed) as error:
                if time.monotonic() + _AGAIN_S >= deadline:
                    raise Unreachable(f"{error} within {wait_s:g} s") from None
                self._notify(f"{error}; trying again")
                time.sleep(_AGAIN_S)
                continue
            if isinstance(response, wire.Answer):
                raise ConfigError([Finding(self.invitation.source, response.detail)])
            return response or {}

    def about(self, question: str) -> "Sender":
        """Return a client for another query of the same source, sharing the keys."""
        return Sender(self.invitation, self._own, self._notify, question)

    # -- one reading ------------------------------------------------------------------------------

    def offer(self, wait_s: float) -> wire.RoundOffer:
        """Wait for a round that takes readings and in which this source has sent nothing.

        Raises
        ------
        Unreachable
            The coordinator did not answer, or no round has begun, for ``wait_s``.
        """
        deadline = time.monotonic() + wait_s
        path = self._path("/round", after=self.last)
        reason = "no round has begun"
        while time.monotonic() < deadline:
            try:
                response = self._line.ask("GET", path, None, wire.RoundOffer)
            except (Unreachable, HandshakeFailed) as error:
                reason = str(error)
                self._notify(f"{reason}; trying again")
                time.sleep(min(_AGAIN_S, max(deadline - time.monotonic(), 0.0)))
                continue
            if isinstance(response, wire.Answer):
                raise ConfigError([Finding(self.invitation.source, response.detail)])
            if response is None:
                reason = "no round has begun"
                self._notify("waiting for the next round")
                continue
            degree = self.invitation.degree
            if response.opening.number <= self.last:  # Two messages would show their difference.
                reason = f"round {response.opening.number} is offered after round {self.last}"
            elif wire.is_vouched(self._committee, response.opening, self._parties, degree):
                return response
            else:
                reason = (
                    f"round {response.opening.number} is not signed by more than {degree} parties"
                )
            self._notify(f"{reason}; nothing is sent")
            time.sleep(min(_AGAIN_S, max(deadline - time.monotonic(), 0.0)))
        raise Unreachable(f"{reason} within {wait_s:g} s; is the committee running?")

    def send(self, offer: wire.RoundOffer, reading: float | Order) -> Result | None:
        """Send a reading in the round that was offered; None if it has to go into the next one.

        In a market it is an order.

        Raises
        ------
        ConfigError
            The parties do not take this source's keys.
        """
        began, self.is_held = time.monotonic(), False
        try:
            keys = self._ensure_registered(offer)
        except Unreachable as error:
            self._notify(f"{error}; the reading goes into the next round")
            return None
        if time.monotonic() - began >= offer.closes_in_s and not offer.hold_s:
            self._notify("the parties have its keys now; the reading goes into the next round")
            return None
        number, session = offer.opening.number, offer.opening.session
        self.last = number
        self._own.sending(self.question, number)
        elements = _encode_input(offer, reading)
        source = self.invitation.source
        submission = submission_of(session, source, elements, dict(keys.masters), keys.codes)
        about = wire.about_reading(submission)
        signature = wire.sign_statement(self._committee, wire.READING, self._own.signer, *about)
        wait_s = offer.closes_in_s + REQUEST_S + (offer.every_s if offer.hold_s else 0)
        try:
            path = self._path("/reading", excerpt=1)
            answer = self._post_with_retries(path, wire.Reading(submission, signature), wait_s)
        except Unreachable as error:
            return Result(number, False, f"{error}; the reading may have counted all the same")
        match answer.reason:
            case "figure":
                result = self._read(number, answer, wire.mark_of(submission.correction))
                padded = result.figure.get("awards", {}).get(source)
                if offer.order is None or padded is None:
                    return result
                seeds = session, len(elements), dict(keys.masters)
                return replace(result, award=award_of(offer.order, bytes.fromhex(padded), *seeds))
            case "again":
                self._notify(answer.detail)
                return None
            case "unregistered":
                self._own.forget(keys.scope)
                self._notify(answer.detail)
                return None
            case _:
                return Result(number, False, f"{answer.reason}: {answer.detail}")

    def rest(
        self, offer: wire.RoundOffer, has_changed: Callable[[], bool], look_s: float | None = None
    ) -> None:
        """Wait until the held reading changes, is about to expire or is lost by the parties.

        ``has_changed`` is called every ``look_s`` seconds, by default at least twice per interval.
        """
        # Random jitter keeps sources that started together from polling and resending at once.
        part, now = secrets.SystemRandom().uniform(0.5, 0.9), time.monotonic()
        deadline = now + part * (offer.hold_s - 2 * offer.every_s)
        look_s = look_s or min(offer.every_s / 2, _LOOK_S)
        ask_s = part * (offer.ask_s or offer.every_s)
        look_at, ask_at = now + look_s, now + ask_s
        while (due := min(look_at, ask_at)) < deadline:
            if self._closed.wait(due - time.monotonic()):
                return
            if due == look_at:
                if has_changed():
                    return
                look_at = time.monotonic() + look_s
            elif self._has_lapsed():
                return
            else:
                ask_at = time.monotonic() + ask_s

    def _has_lapsed(self) -> bool:
        try:
            return self._line.ask("GET", self._path("/held", wait=0), None, wire.Answer) is not None
        except (Unreachable, HandshakeFailed) as error:
            self._notify(f"{error}; the reading is sent again")
            return True

    def _read(self, number: int, answer: wire.Answer, mark: str) -> Result:
        """Verify the parties' signatures on a result and extract this source's outcome."""
        invitation = self.invitation
        line, domain = answer.figure, wire.FIGURE if answer.figure else SUMMARY
        figure, signers = _decode_signed(line or answer.summary, domain, invitation.parties)
        unsigned = f"the answer is not signed by more than {invitation.degree} parties"
        if len(signers) <= invitation.degree:
            return Result(number, False, unsigned)
        figure = figure if line else excerpt_of(figure, answer.pages, invitation.source, mark) or {}
        if not figure:
            return Result(number, False, unsigned)
        if "renewed" in figure:  # What is held counts from the next round on if it came late.
            number = max(number, figure["round"])
        about = figure["committee"], figure.get("question", ""), figure["round"]
        if about != (invitation.committee, self.question, number):
            return Result(number, False, unsigned)
        self.is_held = mark in figure.get("renewed", ())
        if "withheld" in figure:
            return Result(number, False, figure["withheld"], figure, line)
        if mark not in figure.get("renewed", [mark]):
            return Result(number, False, "the result does not include this message", figure, line)
        reasons = {entry["source"]: entry["reason"] for entry in figure.get("rejected", [])}
        reason = reasons.get(invitation.source, "")
        return Result(number, not reason, reason, figure, line)

    # -- keys -------------------------------------------------------------------------------------

    def _ensure_registered(self, offer: wire.RoundOffer) -> RegisteredKeys:
        """Return the keys for a round's parties, registering them on first use."""
        invitation, opening = self.invitation, offer.opening
        members, degree = opening.members, opening.degree
        form = offer.form or offer.order
        scope = wire.scope_of(self._committee, members, degree, form)
        known = self._own.registered(scope)
        if known is not None:
            return known
        boxes = [
            bytes(VerifyKey(self._parties[party_index - 1]).to_curve25519_public_key())
            for party_index in members
        ]
        source, draw = invitation.source, self._own.draws(scope + b"".join(boxes))
        signer = self._own.signer
        registration, masters, codes = register(scope, source, degree, boxes, signer, draw)
        inviter = Signer(Secret(bytes.fromhex(invitation.key)))
        about = source, signer.verify_key
        signature = wire.sign_statement(self._committee, wire.ENROLMENT, inviter, *about)
        enrolment = wire.Enrolment(source, signer.verify_key, signature)
        joining = wire.Joining(members, degree, enrolment, registration)
        answer = self._post_with_retries(self._path("/join"), joining)
        if answer.reason == "busy":
            raise Unreachable(answer.detail)
        if answer.reason != "registered":
            raise ConfigError([Finding(source, answer.detail or answer.reason)])
        if not wire.is_received(self._committee, joining, answer.receipts, self._parties):
            raise Unreachable("not every party has signed that it has this source's keys")
        keys = RegisteredKeys(scope, tuple(masters.items()), tuple(codes))
        self._own.register(keys)
        return keys

    # -- requests ---------------------------------------------------------------------------------

    def _path(self, path: str, **more: int) -> str:
        """Return a request path with the source and the query as parameters."""
        parameters: dict[str, str | int] = {"source": self.invitation.source, **more}
        if self.question:
            parameters["question"] = self.question
        return f"{path}?{urlencode(parameters)}"

    def _post_with_retries(self, path: str, message: Any, wait_s: float = REQUEST_S) -> wire.Answer:
        """POST a message and resend the same bytes after a failure; they count once."""
        reason = Unreachable(f"{self.invitation.coordinator} gives no answer")
        for _ in range(_ATTEMPTS):
            try:
                response = self._line.ask("POST", path, message, wire.Answer, wait_s)
            except Unreachable as error:
                reason = error
                self._notify(f"{error}; sending it again")
                time.sleep(_AGAIN_S)
                continue
            if response is not None:
                return response
        raise reason


@lru_cache(maxsize=8)
def _decode_signed(
    line: str, domain: str, parties: tuple[wire.PartyKey, ...]
) -> tuple[Mapping[str, Any], list[str]]:
    """Decode a result or summary and list its valid signers; cached for a gateway's sources."""
    try:
        signed = msgspec.json.decode(line, type=wire.SignedFigure)
    except msgspec.DecodeError:
        return {}, []
    keys = {party.node: bytes.fromhex(party.verify_key) for party in parties}
    return json.loads(bytes(signed.figure)), wire.signers_of(signed, keys, domain)


def _encode_input(offer: wire.RoundOffer, value: float | Order) -> list[int]:
    """Encode a reading or an order, whichever the round expects."""
    if offer.order is not None and isinstance(value, Order):
        return elements_of_order(offer.order, value.quantity, value.price)
    if offer.form is None or isinstance(value, Order):
        problem = "takes orders" if offer.order else "takes readings"
        raise ConfigError([Finding("the question", problem, "send one")])
    return elements_of(offer.form, value)
