"""Choose the program and the inputs of each task of a sealed day [sealed 4.3]."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from veilgrid.coordination.public.sparsity import Shape
from veilgrid.mpc import Engine, Enrolled, Mailbox, Program, Shares, Steps, together
from veilgrid.sealed.anderson import Mixture
from veilgrid.sealed.iteration.balance import out_of_balance
from veilgrid.sealed.iteration.dual import public_of
from veilgrid.sealed.iteration.inputs import AGENT, BID, Pads, client_of, fallbacks
from veilgrid.sealed.iteration.past_states import Submissions, mixing_products, step_square
from veilgrid.sealed.iteration.program import (
    Measurement,
    Priced,
    Tolerances,
    answer_program,
    bids_program,
    draw_coin,
    ray_program,
    site_gap_program,
    state_program,
)
from veilgrid.sealed.messages import Agreement
from veilgrid.sealed.proofs.infeasibility import Doubted, infeasibility_program
from veilgrid.sealed.proofs.settlement import LastReported, certificate_program
from veilgrid.sealed.proofs.spot_check import Challenge, CheckedIteration, challenge_program
from veilgrid.sealed.schedule import TaskSchedule
from veilgrid.sealed.stall_watch import FIRST_PROVABLE
from veilgrid.sealed.task_kinds import ANSWER, BIDS, CHALLENGE, INFEASIBILITY, RAY, SITE_GAP, STATE


def clients_of(
    schedule: TaskSchedule, agreement: Agreement, shapes: tuple[Shape, ...]
) -> dict[str, Enrolled]:
    """Return who sends something in the present task, and of which form."""
    task = schedule.task
    label = BID if task.kind == BIDS else f"{task.kind} {task.number}"
    clients = {
        client_of(bus, label): Enrolled(agreement.site_keys[bus], length)
        for bus, length in schedule.lengths(shapes).items()
    }
    if task.kind == BIDS and agreement.agent is not None:
        clients[client_of(AGENT, BID)] = Enrolled(agreement.agent_key, 1)
    return clients


def program_of(
    schedule: TaskSchedule,
    mailboxes: Mapping[int, Mailbox],
    shapes: tuple[Shape, ...],
    limits: Tolerances,
    session_of: Callable[[int], bytes],
) -> Program:
    """Return what the present task computes.

    It stays the same when the day has gone on: parties run it again to find out who lied.

    Parameters
    ----------
    schedule
        Where the day stands.
    mailboxes
        By task, what sites sent or will send.
    shapes
        Of all sites' problems, by bus.
    limits
        When the coordination may stop.
    session_of
        Returns the session of a task.
    """
    task = schedule.task
    mailbox = mailboxes[task.number]
    if task.kind == BIDS:
        return lambda mpc: bids_program(mpc, mailbox, shapes)
    bids, register = mailboxes[schedule.bid_task], schedule.register
    taking, absent = list(schedule.fixed_sites), frozenset(schedule.absent)
    pads = Pads(bids, absent, session_of(task.number))

    def fixed_sites(mpc: Engine) -> dict[int, Shares]:
        return fallbacks(mpc, register, bids, taking, absent)

    def priced_in(step: int) -> Priced:
        """Return the network step of an iteration."""
        own = session_of(schedule.state_tasks[step])
        return Priced(schedule.registers[step], schedule.bindings[step], schedule.kept[step], own)

    sent = _submissions(schedule, mailboxes)
    measurements = _measurements(schedule, sent, priced_in)
    if task.kind == STATE:
        before = priced_in(task.iteration - 1) if task.iteration > 1 else None
        looks, binding = schedule.looks, schedule.binding
        first, fresh = shapes if task.iteration == 1 else (), schedule.fresh(task.iteration)
        return lambda mpc: state_program(
            mpc,
            register,
            mailbox,
            fixed_sites(mpc),
            binding,
            pads,
            looks=looks,
            fresh=fresh,
            before=before,
            shapes=first,
            measurements=measurements,
        )
    if task.kind == SITE_GAP:
        return lambda mpc: site_gap_program(mpc, mailbox)

    if task.kind == CHALLENGE:
        asked = _challenge(schedule, sent, priced_in, _gap_allowed(schedule, limits))
        return lambda mpc: challenge_program(mpc, shapes, bids, mailbox, asked)
    priced = priced_in(schedule.priced_by)
    if task.kind == ANSWER:
        is_patient = schedule.is_patient
        return lambda mpc: answer_program(
            mpc,
            register,
            mailbox,
            priced,
            fixed_sites(mpc),
            limits,
            is_patient=is_patient,
            measurements=measurements,
        )
    if task.kind == RAY:
        members = schedule.members
        return lambda mpc: ray_program(mpc, priced, members, pads)
    if task.kind == INFEASIBILITY:
        doubted = Doubted(priced, absent, _gap_allowed(schedule, limits))
        return lambda mpc: infeasibility_program(mpc, shapes, bids, mailbox, doubted)
    answers, site_gaps = sent.answers.get(task.iteration), sent.site_gaps.get(task.iteration)
    said = LastReported(
        answers, site_gaps, absent, _gap_allowed(schedule, limits), schedule.may_narrow
    )
    return lambda mpc: certificate_program(mpc, register, shapes, bids, mailbox, priced, said, pads)


def _submissions(schedule: TaskSchedule, mailboxes: Mapping[int, Mailbox]) -> Submissions:
    """Return the messages of the present run that the party still holds."""
    states, answers, site_gaps = (
        {iteration: mailboxes[number] for iteration, number in tasks.items() if number in mailboxes}
        for tasks in (schedule.state_tasks, schedule.answer_tasks, schedule.site_gap_tasks)
    )
    times = schedule.register.interval_count
    return Submissions(
        schedule.members, times, states, answers, site_gaps, frozenset(schedule.rebased)
    )


def _measurements(
    schedule: TaskSchedule, sent: Submissions, priced_in: Callable[[int], Priced]
) -> list[Measurement]:
    """Return what the parties compute from the shared states beside the present task."""
    task, rule = schedule.task, schedule.rule
    inputs: dict[str, Any] = {"register": schedule.register, "sent": sent}
    out: list[Measurement] = []
    if not sent.buses:
        return out
    if task.kind == STATE and schedule.is_judged:
        out.append(partial(step_square, **inputs, iteration=task.iteration))
    if moves := schedule.balanced_moves:
        priced = {step: priced_in(step) for step in range(moves[0] - 1, moves[-1] + 1)}
        out.append(partial(out_of_balance, sent=sent, priced=priced, iterations=moves))
    if task.kind == ANSWER and rule.unmeasured:
        window, new_count = tuple(rule.window), len(rule.unmeasured)
        out.append(partial(mixing_products, **inputs, window=window, new_count=new_count))
    if task.kind == ANSWER and schedule.is_reviewed:
        out.append(draw_coin)
    return out


def _challenge(
    schedule: TaskSchedule, sent: Submissions, priced_in: Callable[[int], Priced], allowed: float
) -> Challenge:
    """Return the inputs of the spot check that is due."""
    checked = {}
    for number in schedule.spot_check.iterations:
        before, origin = number - 1, schedule.mixtures[number - 1]
        is_image = origin == Mixture(before) and before not in schedule.answer_tasks
        checked[number] = CheckedIteration(
            number,
            priced_in(before),
            schedule.register_of(number),
            origin=None if is_image or before < FIRST_PROVABLE else origin,
            has_image=schedule.mixtures[number].base == number or number in schedule.answer_tasks,
        )
    return Challenge(schedule.spot_check, checked, sent, schedule.settings.relaxation, allowed)


def public_numbers(schedule: TaskSchedule) -> bytes:
    """Return what stands for the public numbers that the present task begins with.

    Parties compare it before they share anything: with other ones their shares would tell secrets.
    """
    if schedule.task.kind == BIDS:
        return schedule.register.digest
    own = public_of(schedule.register, schedule.binding.active())
    if schedule.task.kind == STATE:
        return own
    steps = {schedule.priced_by, schedule.task.iteration - 1} & set(schedule.bindings)
    priced = [
        public_of(schedule.registers[step], schedule.bindings[step].active())
        for step in sorted(steps)
    ]
    mixtures = repr(schedule.mixtures).encode() if schedule.task.kind == CHALLENGE else b""
    return b"".join([own, *priced, mixtures])


def compared(program: Program, public: bytes, *, is_beside: bool) -> Program:
    """Compare public numbers before a program shares anything.

    ``is_beside``: its first round only says which messages of sites have come, so that both go
    together.
    """

    def steps(mpc: Engine) -> Steps[Any]:
        if is_beside:
            return (yield from together(mpc.same(public), program(mpc)))[1]
        yield from mpc.same(public)
        return (yield from program(mpc))

    return steps


def _gap_allowed(schedule: TaskSchedule, limits: Tolerances) -> float:
    """Return how large the gap may be, in price units."""
    return limits.allowed(schedule.history[-1].cost)
