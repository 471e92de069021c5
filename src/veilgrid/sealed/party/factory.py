"""Choose the state machine of a computing party by the size of the committee."""

from veilgrid.mpc.session import elimination
from veilgrid.sealed.messages import Agreement
from veilgrid.sealed.party.four_parties import EliminationParty
from veilgrid.sealed.party.party import SealedParty
from veilgrid.sealed.party.task_runner import TaskRunner


def party_class(agreement: Agreement) -> type[TaskRunner]:
    """Return the party with guaranteed output for four parties, else the one with abort."""
    is_four = elimination.is_used(len(agreement.parties), agreement.degree)
    return EliminationParty if is_four else SealedParty
