"""The operator as settlement agent, which checks the payments against the sites' pledges.

Validators record commitments to payments that they cannot open [sealed 6.5]. The settlement agent
receives the payments from the parties and the salts from the sites, so it can open each commitment.
"""

from collections.abc import Sequence
from typing import Any, Final

from veilgrid.ledger.day.client import LedgerAgreement
from veilgrid.machine import START, Decide, Effect, Event, NodeId, Persist, Received, TimerFired
from veilgrid.sealed.ephemeral_keys import KEYS
from veilgrid.sealed.ledger.messages import Openings
from veilgrid.sealed.ledger.record import commitment_of
from veilgrid.sealed.ledger.roles import SealedOperator
from veilgrid.sealed.messages import Again, DayKey, DayOver, Stopped
from veilgrid.sealed.quorum import WORDS
from veilgrid.sealed.site.settlement_agent import SettlementAgent, balanced

AS_PAID: Final = "as paid"
OTHERWISE: Final = "another amount"
NOT_SHOWN: Final = "not shown"


class PayingOperator:
    """An operator that is the settlement agent as well.

    Parameters
    ----------
    agent, recorder
        The state machines of the settlement agent and of the ledger's operator.
    agreement
        The membership and settings of the ledger.
    records
        The journal records from before a restart.
    """

    def __init__(
        self,
        agent: SettlementAgent,
        recorder: SealedOperator,
        agreement: LedgerAgreement,
        records: Sequence[Any] = (),
    ) -> None:
        self.agent, self.recorder, self._agreement = agent, recorder, agreement
        told = [one for one in records if isinstance(one, Openings)]
        self._salts = {site: salt for one in told for site, salt in one.salts.items()}

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        match event:
            case TimerFired(name) if name == START:
                return [*self.agent.handle(event), *self.recorder.handle(event)]
            case Received(_, Again() | DayKey() | DayOver() | Stopped()):
                return self.agent.handle(event)
            case TimerFired(name) if name in (KEYS, WORDS):
                return self.agent.handle(event)
            case Received(sender, Openings() as told):
                return self._keep(sender, told)
        return self._unless_named(self.recorder.handle(event))

    def _unless_named(self, effects: list[Effect]) -> list[Effect]:
        """Let the settlement agent report an abort if it learns whom the parties accuse."""
        is_heard = self.agent.stopped is not None
        return [
            effect
            for effect in effects
            if not (is_heard and isinstance(effect, Decide) and isinstance(effect.outcome, Stopped))
        ]

    def _keep(self, sender: NodeId, told: Openings) -> list[Effect]:
        """Keep the salts of a process's own sites."""
        agreement = self._agreement
        salts = {
            site: salt
            for site, salt in told.salts.items()
            if agreement.groups.get(site) == sender and self._salts.get(site) != salt
        }
        if told.day != agreement.day or not salts:
            return []
        self._salts |= salts
        return [Persist(Openings(agreement.day, salts))]

    def accounts(self, substation: int) -> list[dict[str, Any]]:
        """Return each site's payment and its pledge status: :data:`AS_PAID` or a discrepancy.

        The ``substation`` receives the sum of all other payments, for which there is no pledge.
        """
        told = self.agent.collected.payments if self.agent.collected else {}
        names = self._agreement.buses
        return [
            {"site": names[bus], "payment": paid, "pledge": self.fit(names[bus], told[bus])}
            for bus, paid in balanced(told, substation).items()
        ]

    def fit(self, site: str, payment: float) -> str:
        """Return whether and how a site's pledge matches its payment."""
        pledge, salt = self.recorder.pledges.get(site), self._salts.get(site)
        if pledge is None or salt is None:
            return NOT_SHOWN
        is_same = pledge.commitment == commitment_of(site, round(payment * 1e6), salt)
        return AS_PAID if is_same else OTHERWISE
