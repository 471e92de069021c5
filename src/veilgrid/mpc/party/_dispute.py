"""What a party does once a check has failed: testify, find, conclude [mpc 8].

Everything told here is signed and passed on once by everybody, so that all honest parties come to
have the same in hand, and whoever tells two things is named. A party that has named somebody goes
on answering: nobody waits for it in vain.
"""

import hashlib
from typing import Final

import msgspec

from veilgrid.errors import invariant
from veilgrid.machine import Effect, Send, SetTimer
from veilgrid.mpc.messages import (
    Aborted,
    Alarm,
    DisputeEvidence,
    DisputeFinding,
    Passed,
    Relay,
    Said,
    party_names,
    statement,
)
from veilgrid.mpc.party import _accusation, _evidence
from veilgrid.mpc.party.state import Side

TIMER: Final = "dispute"
PATIENCE: Final = 3
"""Who is stuck in a round asks once and joins in after twice its patience."""

_EVIDENCE: Final = -3
"""Round number in what signs evidence; findings have -1."""


def fail(party: Side, what: str, cheaters: tuple[int, ...]) -> list[Effect]:
    """Tell everyone that an own check failed, and what was heard."""
    state = party.state
    if state.is_disputing:
        return []
    state.failed_at = state.round
    text = statement(party.session, state.round, party.number, b"alarm")
    state.alarms[party.number] = (state.round, party.sign(text))
    return _begin(party, what, cheaters)


def join(party: Side, *, is_waiting_over: bool = False) -> list[Effect]:
    """Join in once the round that somebody complains of has been heard in full.

    Who waits for words in vain, or has ended, joins in as it is.
    """
    state = party.state
    is_free = is_waiting_over or state.is_over
    is_due = any(is_free or number < state.round for number, _ in state.alarms.values())
    if state.is_disputing or not is_due:
        return []
    if is_waiting_over:
        state.lacking = set(party.silent())
    return _begin(party, "a party raised an alarm", ())


def _begin(party: Side, what: str, cheaters: tuple[int, ...]) -> list[Effect]:
    state = party.state
    state.is_disputing, state.failure = True, (what, cheaters)
    told = _evidence.testify(party)
    evidence = msgspec.structs.replace(told, signature=party.sign(_evidence_text(party, told)))
    state.evidence[party.number] = evidence
    alarms = [
        Alarm(party.session, number, raiser, signature)
        for raiser, (number, signature) in state.alarms.items()
    ]
    return [
        *_to_all(party, *alarms, *state.shown, evidence),
        SetTimer(TIMER, PATIENCE * party.patience_ns),
        *resolve(party),
    ]


def _to_all(party: Side, *messages: object) -> list[Effect]:
    others = [peer for peer in party.parties if peer != party.me]
    return [Send(peer, message) for message in messages for peer in others]


# -- what others tell -----------------------------------------------------------------------------


def on_alarm(party: Side, alarm: Alarm) -> list[Effect]:
    """Remember an alarm; turn to finding out why."""
    state, raiser = party.state, alarm.raiser
    if alarm.session != party.session or not 1 <= raiser <= party.n or raiser in state.alarms:
        return []
    text = statement(party.session, alarm.round, raiser, b"alarm")
    if raiser == party.number or not party.is_by(raiser, text, alarm.signature):
        return []
    state.alarms[raiser] = (alarm.round, alarm.signature)
    return join(party)


def on_told(party: Side, author: int, told: DisputeEvidence | DisputeFinding) -> list[Effect]:
    """Take what ``author`` testified or found, from itself or from somebody who heard it."""
    state = party.state
    if told.session != party.session or not 1 <= author <= party.n or author == party.number:
        return []
    if isinstance(told, DisputeEvidence):
        text, place = _evidence_text(party, told, author), 0
    elif told.step == 1:
        digest = hashlib.sha256(told.body).digest()
        text, place = statement(party.session, -told.step, author, digest), told.step
    else:
        return []
    before = state.evidence.get(author) if place == 0 else _findings(party, place).get(author)
    if before == told or author in state.doubles or not party.is_by(author, text, told.signature):
        return []
    if before is not None:
        state.doubles.add(author)
    elif isinstance(told, DisputeEvidence):
        state.evidence[author] = told
    else:
        _findings(party, place)[author] = told
    passed = Passed(party.session, author, told)
    effects: list[Effect] = [
        Send(name, passed)
        for number, name in enumerate(party.parties, 1)
        if number not in (author, party.number)
    ]
    return [*effects, *resolve(party)] if state.is_disputing else effects


def _findings(party: Side, step: int) -> dict[int, DisputeFinding]:
    return party.state.findings.setdefault(step, {})


def _evidence_text(party: Side, told: DisputeEvidence, author: int | None = None) -> bytes:
    plain = msgspec.structs.replace(told, signature=b"")
    digest = hashlib.sha256(msgspec.msgpack.encode(plain)).digest()
    return statement(party.session, _EVIDENCE, author or party.number, digest)


def on_double(party: Side, author: int, first: Said, second: Said) -> list[Effect]:
    """Remember that somebody signed two things for one round, and show both to all."""
    state = party.state
    if author in state.doubles:
        return []
    state.doubles.add(author)
    shown = [
        Relay(author, msgspec.structs.replace(one, private=b"", private_signature=b""))
        for one in (first, second)
    ]
    state.shown += shown
    return [*_to_all(party, *shown), *resolve(party)] if state.is_disputing else []


def on_timer(party: Side) -> list[Effect]:
    """Decide without those who told nothing."""
    return resolve(party, is_last=True) if party.state.is_disputing else []


# -- deciding -------------------------------------------------------------------------------------


def resolve(party: Side, *, is_last: bool = False) -> list[Effect]:
    """Decide who deviated, as soon as that is certain or nothing more will come.

    Two steps: what everybody heard, and what everybody should have said.
    """
    state = party.state
    invariant(state.failure is not None, "there is something to resolve")
    what, cheaters = state.failure or ("", ())
    is_heard = len(state.evidence) == party.n
    # Who says two things makes honest parties look wrong to each other: that comes first.
    named = {*state.doubles, *_contradictions(party)}
    if is_heard and not named:
        # Without everybody's evidence a two-faced party could have made them look wrong.
        if state.sighted is None:
            state.sighted = _evidence.at_sight(party, cheaters)
        named = state.sighted
    effects = accuse(party, what, named - {party.number})
    if not is_heard:
        absent = set(range(1, party.n + 1)) - set(state.evidence)
        return [*effects, *(accuse(party, what, absent, "silent") if is_last else [])]
    if state.failed_at != _evidence.failing_round(party):
        # Nothing to compute again: the alarm is false, or words of its round never came.
        is_stuck = is_last and not named
        return [*effects, *(_end(party, what, state.lacking, "silent") if is_stuck else [])]
    if party.number not in _findings(party, 1):
        body = _accusation.recompute(party)
        if body is None:
            return [*effects, *conclude(party, what)]
        effects += _find(party, 1, body)
    absent = set(range(1, party.n + 1)) - _accusation.senders_of_findings(party, 1)
    if absent:
        return [*effects, *(accuse(party, what, absent, "silent") if is_last else [])]
    return [*effects, *conclude(party, what)]


def _contradictions(party: Side) -> set[int]:
    state = party.state
    count = len(state.evidence)
    if state.contradicted is None or state.contradicted[0] != count:
        state.contradicted = (count, _evidence.contradictions(party, state.evidence))
    return state.contradicted[1]


def _find(party: Side, step: int, body: bytes) -> list[Effect]:
    """Tell what was computed again; remember it."""
    text = statement(party.session, -step, party.number, hashlib.sha256(body).digest())
    finding = DisputeFinding(party.session, step, body, party.sign(text))
    _findings(party, step)[party.number] = finding
    return [*_to_all(party, finding), SetTimer(TIMER, PATIENCE * party.patience_ns)]


def conclude(party: Side, what: str) -> list[Effect]:
    """Name who is proved to have deviated; else who contradict each other, one of whom has."""
    liars, at_odds = _accusation.conclude(party)
    named = liars - {party.number}
    if named or not at_odds:
        return _end(party, what, named, "cheated")
    names = party_names(party.parties, tuple(sorted(at_odds)))
    reason = f"{what}: whether {' or '.join(names)} deviated could not be told"
    return party.decide(Aborted(reason, [], "cheated", names))


def accuse(party: Side, what: str, numbers: set[int], kind: str = "cheated") -> list[Effect]:
    """End with somebody named, if anybody is."""
    return _end(party, what, numbers, kind) if numbers else []


def _end(party: Side, what: str, numbers: set[int], kind: str) -> list[Effect]:
    names = party_names(party.parties, tuple(sorted(numbers)))
    return party.decide(Aborted(what, names, kind))
