"""A round of aggregation as a committee runs it: told, computed, read [figures 3]."""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from veilgrid.analytics.aggregate.query import Question, RoundPlan, Source, answer_steps, plan_of
from veilgrid.analytics.reputation.weights import TrustSettings
from veilgrid.errors import invariant
from veilgrid.mpc import Engine, Mailbox, Program, Steps
from veilgrid.mpc.inputs.batch import BulkMailbox, bulk_intake
from veilgrid.mpc.inputs.gateways import GatewayMailbox, gateways_of


@dataclass(frozen=True, slots=True, kw_only=True)
class AggregateRound:
    """All that the parties have to know of a round; from it everybody makes the same plan.

    Attributes
    ----------
    reliabilities : (source,)
        From past rounds; empty: those that the sources bring.
    silent
        Places of sources that have nothing to send.
    """

    question: Question
    sources: tuple[Source, ...]
    settings: TrustSettings = field(default_factory=TrustSettings)
    reliabilities: tuple[float, ...] = ()
    silent: tuple[int, ...] = ()

    def plan(self) -> RoundPlan:
        """Return the plan, the same wherever it is made."""
        return plan_of(self.question, self.sources, self.settings, self.reliabilities or None)


def mailbox_of(round_: AggregateRound) -> Callable[..., Mailbox]:
    """Return what makes a party's mailbox for this round: clients are gateways."""
    plan = round_.plan()
    rows = gateways_of(len(plan.names), plan.layout.size, round_.silent)
    return partial(GatewayMailbox, names=plan.names, layout=plan.layout, rows=rows)


def program_of(round_: AggregateRound, mailbox: Mailbox) -> Program:
    """Return the computation of one party for a round."""
    return planned_program(round_.plan(), mailbox)


def planned_program(plan: RoundPlan, mailbox: Mailbox) -> Program:
    """Return the computation of one party: take inputs, check them, answer."""

    def program(mpc: Engine) -> Steps[dict[str, Any]]:
        is_bulk = isinstance(mailbox, BulkMailbox | GatewayMailbox)
        invariant(is_bulk, "the mailbox is one for many clients")
        batch = yield from bulk_intake(mpc, mailbox, plan.question.count_min)  # type: ignore[arg-type]
        return (yield from answer_steps(mpc, batch, plan))

    return program
