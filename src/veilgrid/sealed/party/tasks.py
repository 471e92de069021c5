"""Choose the program and the inputs of each task of a sealed day [sealed 4.3]."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from veilgrid.coordination.public.sparsity import Shape
from veilgrid.mpc import Engine, Enrolled, Mailbox, Program, Shares, Steps, together
from veilgrid.sealed.anderson import Mixture
from veilgrid.sealed.iteration.balance import find_unbalanced_intervals
from veilgrid.sealed.iteration.dual import coefficients_digest
from veilgrid.sealed.iteration.inputs import AGENT, BID, Pads, client_of, fallback_demands
from veilgrid.sealed.iteration.past_states import Submissions, mixing_products, step_square
from veilgrid.sealed.iteration.program import (
    Measurement,
    PricedStep,
    Tolerances,
    answer_program,
    bids_program,
    draw_coin,
    ray_program,
    site_gap_program,
    state_program,
)
from veilgrid.sealed.messages import Agreement
from veilgrid.sealed.proofs.infeasibility import SuspectedInfeasibility, infeasibility_program
from veilgrid.sealed.proofs.settlement import LastReported, certificate_program
from veilgrid.sealed.proofs.spot_check import Challenge, CheckedIteration, challenge_program
from veilgrid.sealed.schedule import TaskSchedule
from veilgrid.sealed.stall_watch import FIRST_PROVABLE
from veilgrid.sealed.task_kinds import ANSWER, BIDS, CHALLENGE, INFEASIBILITY, RAY, SITE_GAP, STATE


def clients_of(
    schedule: TaskSchedule, agreement: Agreement, shapes: tuple[Shape, ...]
) -> dict[str, Enrolled]:
    """Return the clients that submit inputs to the current task, with their keys and lengths."""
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
    tolerances: Tolerances,
    session_of: Callable[[int], bytes],
) -> Program:
    """Return the MPC program of the current task.

    The program does not change when the schedule advances, because the parties replay it to
    identify a malicious party.

    Parameters
    ----------
    schedule
        The public progress of the day.
    mailboxes
        The sites' submissions, by task.
    shapes
        The shape of every site's problem, by bus.
    tolerances
        The tolerances at which ADMM may stop.
    session_of
        Returns the session of a task.
    """
    task = schedule.task
    mailbox = mailboxes[task.number]
    if task.kind == BIDS:
        return lambda mpc: bids_program(mpc, mailbox, shapes)
    bids, params = mailboxes[schedule.bid_task], schedule.register
    fixed_buses, absent = list(schedule.fixed_sites), frozenset(schedule.absent)
    pads = Pads(bids, absent, session_of(task.number))

    def fixed_sites(mpc: Engine) -> dict[int, Shares]:
        return fallback_demands(mpc, params, bids, fixed_buses, absent)

    def priced_in(step: int) -> PricedStep:
        """Return the network step of an iteration."""
        session = session_of(schedule.state_tasks[step])
        return PricedStep(
            schedule.registers[step], schedule.bindings[step], schedule.kept[step], session
        )

    sent = _submissions(schedule, mailboxes)
    measurements = _measurements(schedule, sent, priced_in)
    if task.kind == STATE:
        before = priced_in(task.iteration - 1) if task.iteration > 1 else None
        scope, binding = schedule.check_scope, schedule.binding
        first_shapes, fresh = shapes if task.iteration == 1 else (), schedule.fresh(task.iteration)
        return lambda mpc: state_program(
            mpc,
            params,
            mailbox,
            fixed_sites(mpc),
            binding,
            pads,
            scope=scope,
            fresh=fresh,
            before=before,
            shapes=first_shapes,
            measurements=measurements,
        )
    if task.kind == SITE_GAP:
        return lambda mpc: site_gap_program(mpc, mailbox)

    if task.kind == CHALLENGE:
        challenge = _challenge(schedule, sent, priced_in, _allowed_gap(schedule, tolerances))
        return lambda mpc: challenge_program(mpc, shapes, bids, mailbox, challenge)
    priced = priced_in(schedule.pricing_step)
    if task.kind == ANSWER:
        is_patient = schedule.defers_limit_check
        return lambda mpc: answer_program(
            mpc,
            params,
            mailbox,
            priced,
            fixed_sites(mpc),
            tolerances,
            defers_limit_check=is_patient,
            measurements=measurements,
        )
    if task.kind == RAY:
        members = schedule.members
        return lambda mpc: ray_program(mpc, priced, members, pads)
    if task.kind == INFEASIBILITY:
        suspicion = SuspectedInfeasibility(priced, absent, _allowed_gap(schedule, tolerances))
        return lambda mpc: infeasibility_program(mpc, shapes, bids, mailbox, suspicion)
    answers, site_gaps = sent.answers.get(task.iteration), sent.site_gaps.get(task.iteration)
    reported = LastReported(
        answers, site_gaps, absent, _allowed_gap(schedule, tolerances), schedule.may_replan
    )
    return lambda mpc: certificate_program(
        mpc, params, shapes, bids, mailbox, priced, reported, pads
    )


def _submissions(schedule: TaskSchedule, mailboxes: Mapping[int, Mailbox]) -> Submissions:
    """Return the messages of the present run that the party still holds."""
    states, answers, site_gaps = (
        {iteration: mailboxes[number] for iteration, number in tasks.items() if number in mailboxes}
        for tasks in (schedule.state_tasks, schedule.answer_tasks, schedule.site_gap_tasks)
    )
    interval_count = schedule.register.interval_count
    return Submissions(
        schedule.members, interval_count, states, answers, site_gaps, frozenset(schedule.rebased)
    )


def _measurements(
    schedule: TaskSchedule, sent: Submissions, priced_in: Callable[[int], PricedStep]
) -> list[Measurement]:
    """Return what the parties compute from the shared states alongside the current task."""
    task, rule = schedule.task, schedule.rule
    inputs: dict[str, Any] = {"register": schedule.register, "sent": sent}
    measurements: list[Measurement] = []
    if not sent.buses:
        return measurements
    if task.kind == STATE and schedule.is_safeguard_due:
        measurements.append(partial(step_square, **inputs, iteration=task.iteration))
    if moves := schedule.balanced_moves:
        priced = {step: priced_in(step) for step in range(moves[0] - 1, moves[-1] + 1)}
        measurements.append(
            partial(find_unbalanced_intervals, sent=sent, priced=priced, iterations=moves)
        )
    if task.kind == ANSWER and rule.unmeasured:
        window, new_count = tuple(rule.window), len(rule.unmeasured)
        measurements.append(partial(mixing_products, **inputs, window=window, new_count=new_count))
    if task.kind == ANSWER and schedule.is_review_due:
        measurements.append(draw_coin)
    return measurements


def _challenge(
    schedule: TaskSchedule,
    sent: Submissions,
    priced_in: Callable[[int], PricedStep],
    allowed: float,
) -> Challenge:
    """Return the inputs of the spot check that is due."""
    checked = {}
    for number in schedule.spot_check.iterations:
        before, origin = number - 1, schedule.mixtures[number - 1]
        is_image = origin == Mixture(before) and before not in schedule.answer_tasks
        checked[number] = CheckedIteration(
            number,
            priced_in(before),
            schedule.params_of(number),
            origin=None if is_image or before < FIRST_PROVABLE else origin,
            has_image=schedule.mixtures[number].base == number or number in schedule.answer_tasks,
        )
    return Challenge(schedule.spot_check, checked, sent, schedule.settings.relaxation, allowed)


def public_numbers(schedule: TaskSchedule) -> bytes:
    """Return bytes that identify the public numbers with which the current task begins.

    The parties compare them before they share anything, because shares computed from different
    public numbers would leak secrets.
    """
    if schedule.task.kind == BIDS:
        return schedule.register.digest
    current = coefficients_digest(schedule.register, schedule.binding.active())
    if schedule.task.kind == STATE:
        return current
    steps = {schedule.pricing_step, schedule.task.iteration - 1} & set(schedule.bindings)
    priced = [
        coefficients_digest(schedule.registers[step], schedule.bindings[step].active())
        for step in sorted(steps)
    ]
    mixtures = repr(schedule.mixtures).encode() if schedule.task.kind == CHALLENGE else b""
    return b"".join([current, *priced, mixtures])


def with_public_check(program: Program, public: bytes, *, is_beside: bool) -> Program:
    """Compare public numbers before a program shares anything.

    Set ``is_beside`` if the program's first round only announces which submissions have arrived.
    The comparison then takes place in that same round.
    """

    def run(mpc: Engine) -> Steps[Any]:
        if is_beside:
            return (yield from together(mpc.same(public), program(mpc)))[1]
        yield from mpc.same(public)
        return (yield from program(mpc))

    return run


def _allowed_gap(schedule: TaskSchedule, tolerances: Tolerances) -> float:
    """Return how large the gap may be, in price units."""
    return tolerances.allowed(schedule.history[-1].cost)
