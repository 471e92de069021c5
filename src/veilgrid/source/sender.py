"""A source at work: it dials the coordinator, sends one message a round and reads the answer."""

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
from veilgrid.source.https import REQUEST_S, Line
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
    """What became of a reading.

    Attributes
    ----------
    is_counted
        Whether the round's figure has it.
    reason
        Why not, or empty.
    figure
        What the parties signed; empty if the round has none. Of long lists it has the source's own
        entries alone, and says ``excerpt`` then.
    line
        The same with their signatures, as in a file of figures; empty of an excerpt.
    question
        Empty where the committee has only one.
    award
        Of a market: what the source has bought, or sold if it is below zero.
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
    """What a source would trade in a market.

    Attributes
    ----------
    quantity
        Below zero it sells.
    price
        The worst that it accepts, a unit.
    """

    quantity: float
    price: float


def read_invitation(path: Path) -> wire.Invitation:
    """Read the file with which a source takes part.

    Raises
    ------
    ConfigError
        It is none.
    SetupError
        It cannot be read.
    """
    try:
        found = msgspec.json.decode(path.read_bytes(), type=wire.Invitation)
    except OSError as error:
        raise SetupError(f"{path} cannot be read ({error.strerror})") from None
    except (msgspec.DecodeError, UnicodeDecodeError):
        advice = "`veilgrid committee init` writes one for each source"
        raise ConfigError([Finding(str(path), "is no invitation", advice)]) from None
    if found.format != FORMAT:
        problem = f"has format {found.format}, this version reads {FORMAT}"
        raise ConfigError([Finding(str(path), problem, "ask for a new one")])
    return found


class Sender:
    """A source of a committee, for one question; a context manager.

    Parameters
    ----------
    invitation
        Whom it dials, and what proves that it may.
    kept
        File of its own keys, made at first; no two processes use one at a time.
    tell
        Called with a line whenever it waits.
    question
        Empty where the committee has only one.

    Attributes
    ----------
    is_held
        Whether the parties have signed that they hold the last reading, so that it may rest.

    Raises
    ------
    SetupError
        The file is in use, or cannot be written.
    """

    def __init__(
        self,
        invitation: wire.Invitation,
        kept: Path | OwnKeys,
        tell: Callable[[str], None],
        question: str = "",
    ) -> None:
        self.invitation, self.question, self._tell = invitation, question, tell
        self._own = OwnKeys(kept) if isinstance(kept, Path) else kept
        self._closes = isinstance(kept, Path)
        self.last = self._own.last(question)
        self._committee = wire.scoped(invitation.committee, question)
        self._parties = tuple(bytes.fromhex(one.verify_key) for one in invitation.parties)
        who = invitation.host, invitation.port, invitation.coordinator
        self._line = Line(*who, invitation.authority)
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
                found = self._line.ask("GET", self._path("/questions"), None, dict[str, str])
            except (Unreachable, HandshakeFailed) as error:
                if time.monotonic() + _AGAIN_S >= deadline:
                    raise Unreachable(f"{error} within {wait_s:g} s") from None
                self._tell(f"{error}; trying again")
                time.sleep(_AGAIN_S)
                continue
            if isinstance(found, wire.Answer):
                raise ConfigError([Finding(self.invitation.source, found.detail)])
            return found or {}

    def about(self, question: str) -> "Sender":
        """Return the same source for another question, with the same keys."""
        return Sender(self.invitation, self._own, self._tell, question)

    # -- one reading ------------------------------------------------------------------------------

    def offer(self, wait_s: float) -> wire.RoundOffer:
        """Wait for a round that takes readings and in which this source has sent nothing.

        Raises
        ------
        Unreachable
            The coordinator did not answer, or no round has begun, for ``wait_s``.
        """
        deadline = time.monotonic() + wait_s
        where = self._path("/round", after=self.last)
        reason = "no round has begun"
        while time.monotonic() < deadline:
            try:
                found = self._line.ask("GET", where, None, wire.RoundOffer)
            except (Unreachable, HandshakeFailed) as error:
                reason = str(error)
                self._tell(f"{reason}; trying again")
                time.sleep(min(_AGAIN_S, max(deadline - time.monotonic(), 0.0)))
                continue
            if isinstance(found, wire.Answer):
                raise ConfigError([Finding(self.invitation.source, found.detail)])
            if found is None:
                reason = "no round has begun"
                self._tell("waiting for the next round")
                continue
            degree = self.invitation.degree
            if found.opening.number <= self.last:  # Two messages would show their difference.
                reason = f"round {found.opening.number} is offered after round {self.last}"
            elif wire.is_vouched(self._committee, found.opening, self._parties, degree):
                return found
            else:
                reason = f"round {found.opening.number} is not signed by more than {degree} parties"
            self._tell(f"{reason}; nothing is sent")
            time.sleep(min(_AGAIN_S, max(deadline - time.monotonic(), 0.0)))
        raise Unreachable(f"{reason} within {wait_s:g} s; does the committee run?")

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
            keys = self._registered(offer)
        except Unreachable as error:
            self._tell(f"{error}; the reading goes into the next round")
            return None
        if time.monotonic() - began >= offer.closes_in_s and not offer.hold_s:
            self._tell("the parties have its keys now; the reading goes into the next round")
            return None
        number, session = offer.opening.number, offer.opening.session
        self.last = number
        self._own.sending(self.question, number)
        elements = _elements(offer, reading)
        source = self.invitation.source
        said = submission_of(session, source, elements, dict(keys.masters), keys.codes)
        about = wire.about_reading(said)
        signature = wire.signed(self._committee, wire.READING, self._own.signer, *about)
        wait_s = offer.closes_in_s + REQUEST_S + (offer.every_s if offer.hold_s else 0)
        try:
            where = self._path("/reading", excerpt=1)
            answer = self._insisted(where, wire.Reading(said, signature), wait_s)
        except Unreachable as error:
            return Result(number, False, f"{error}; the reading may have counted all the same")
        match answer.reason:
            case "figure":
                result = self._read(number, answer, wire.mark_of(said.correction))
                padded = result.figure.get("awards", {}).get(source)
                if offer.order is None or padded is None:
                    return result
                seeds = session, len(elements), dict(keys.masters)
                return replace(result, award=award_of(offer.order, bytes.fromhex(padded), *seeds))
            case "again":
                self._tell(answer.detail)
                return None
            case "unregistered":
                self._own.forget(keys.scope)
                self._tell(answer.detail)
                return None
            case _:
                return Result(number, False, f"{answer.reason}: {answer.detail}")

    def rest(
        self, offer: wire.RoundOffer, has_changed: Callable[[], bool], look_s: float | None = None
    ) -> None:
        """Wait for as long as the parties hold the last reading and it is still right.

        ``has_changed`` is called every ``look_s``, or else twice an interval.
        """
        # Sources that began together neither ask nor send anew all at once.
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
            self._tell(f"{error}; the reading is sent anew")
            return True

    def _read(self, number: int, answer: wire.Answer, mark: str) -> Result:
        """Return what the parties have signed of this source; nobody else is believed."""
        invitation = self.invitation
        line, domain = answer.figure, wire.FIGURE if answer.figure else SUMMARY
        figure, signers = _opened(line or answer.summary, domain, invitation.parties)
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
            return Result(number, False, "the figure does not have this message", figure, line)
        reasons = {one["source"]: one["reason"] for one in figure.get("rejected", [])}
        reason = reasons.get(invitation.source, "")
        return Result(number, not reason, reason, figure, line)

    # -- keys -------------------------------------------------------------------------------------

    def _registered(self, offer: wire.RoundOffer) -> RegisteredKeys:
        """Return the keys for the parties of a round; make and hand them in at first."""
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
        said, masters, codes = register(scope, source, degree, boxes, signer, draw)
        inviter = Signer(Secret(bytes.fromhex(invitation.key)))
        about = source, signer.verify_key
        signature = wire.signed(self._committee, wire.ENROLMENT, inviter, *about)
        enrolment = wire.Enrolment(source, signer.verify_key, signature)
        joining = wire.Joining(members, degree, enrolment, said)
        answer = self._insisted(self._path("/join"), joining)
        if answer.reason == "busy":
            raise Unreachable(answer.detail)
        if answer.reason != "registered":
            raise ConfigError([Finding(source, answer.detail or answer.reason)])
        if not wire.is_received(self._committee, joining, answer.receipts, self._parties):
            raise Unreachable("not every party has signed that it has this source's keys")
        made = RegisteredKeys(scope, tuple(masters.items()), tuple(codes))
        self._own.register(made)
        return made

    # -- requests ---------------------------------------------------------------------------------

    def _path(self, path: str, **more: int) -> str:
        """Return what is asked for, by whom, about which question."""
        asked: dict[str, str | int] = {"source": self.invitation.source, **more}
        if self.question:
            asked["question"] = self.question
        return f"{path}?{urlencode(asked)}"

    def _insisted(self, path: str, message: Any, wait_s: float = REQUEST_S) -> wire.Answer:
        """Send the same octets again if the line breaks: they count once."""
        reason = Unreachable(f"{self.invitation.coordinator} gives no answer")
        for _ in range(_ATTEMPTS):
            try:
                found = self._line.ask("POST", path, message, wire.Answer, wait_s)
            except Unreachable as error:
                reason = error
                self._tell(f"{error}; sending it again")
                time.sleep(_AGAIN_S)
                continue
            if found is not None:
                return found
        raise reason


@lru_cache(maxsize=8)
def _opened(
    line: str, domain: str, parties: tuple[wire.PartyKey, ...]
) -> tuple[Mapping[str, Any], list[str]]:
    """Return a figure or its summary, and the signers; once for a gateway's sources."""
    try:
        found = msgspec.json.decode(line, type=wire.SignedFigure)
    except msgspec.DecodeError:
        return {}, []
    keys = {one.node: bytes.fromhex(one.verify_key) for one in parties}
    return json.loads(bytes(found.figure)), wire.signers_of(found, keys, domain)


def _elements(offer: wire.RoundOffer, said: float | Order) -> list[int]:
    """Return what stands for a reading or an order, whichever the round is for."""
    if offer.order is not None and isinstance(said, Order):
        return elements_of_order(offer.order, said.quantity, said.price)
    if offer.form is None or isinstance(said, Order):
        problem = "takes orders" if offer.order else "takes readings"
        raise ConfigError([Finding("the question", problem, "send one")])
    return elements_of(offer.form, said)
