"""The view-change protocol: the view timer, leaving a view, and entering the next [ledger 4].

The validation of view-change messages and the choice of batches are in ``view_change_rules``.

Handlers do no I/O and return effects (:mod:`veilgrid.machine`). A :class:`Lineage` is the chain of
certified checkpoints that leads to the target of a state transfer.
"""

from typing import Final

from veilgrid.ledger.pbft._normal_case import NormalCase
from veilgrid.ledger.pbft.messages import (
    NOTHING_DIGEST,
    VIEW_BITS,
    FetchBatch,
    Lineage,
    NewView,
    PrePrepare,
    QuorumCertificate,
    ViewChange,
)
from veilgrid.ledger.pbft.view_change_rules import new_view_statement, selected, statement_of
from veilgrid.ledger.pbft.wal_records import EnteredView, Left
from veilgrid.machine import Effect, Persist, SetTimer

_ATTEMPTS_MAX: Final = 10


class ViewChangeProtocol(NormalCase):
    """The part of a replica that replaces a primary which makes no progress."""

    def _oldest_pending(self) -> tuple[str, int] | None:
        """Return the oldest request that could be executed now."""
        if self._watched is not None and self._watched in self._pool:
            return self._watched
        for client, number in self._pool:
            if number == self.service.last(client) + 1:
                return client, number
        return ("", self.service.change.boundary) if self.service.change else None

    def _watch(self) -> list[Effect]:
        """Keep the view timer running while a request is pending [ledger 4.1]."""
        if not self._is_active:
            return []
        oldest = self._oldest_pending()
        if oldest != self._watched:
            if self._watched is not None:
                self.views.attempts = 0
            self._is_armed, self._watched = False, oldest
        if oldest is None or self._is_armed:
            return []
        return self._arm()

    def _arm(self) -> list[Effect]:
        self._is_armed = True
        doublings = min(self.views.attempts, _ATTEMPTS_MAX)
        return [SetTimer("view", self.settings.view_timeout_ns << doublings)]

    def _on_view_timeout(self) -> list[Effect]:
        if not self._is_armed or not self.is_member:
            return []
        self._is_armed = False
        return self._leave(self.views.view + 1)

    def _leave(self, view: int) -> list[Effect]:
        """Leave all views before ``view`` and send a view change [ledger 4.2]."""
        self.views.view, self.views.is_changing = view, True
        self.views.attempts += 1
        self._is_armed = False
        unsigned = ViewChange(view, self.stable, tuple(self.window.prepared()), self.me, b"")
        signature = self._notary.sign(self._signer, "view-change", *statement_of(unsigned))
        change = ViewChange(view, self.stable, unsigned.prepared, self.me, signature)
        self.views.changes[self.me] = change
        effects = [Persist(Left(change)), *self._broadcast(change)]
        return [*effects, *self._gather()]

    def _on_view_change(self, change: ViewChange) -> list[Effect]:
        if not self.is_member or change.replica == self.me or not self.views.is_news(change):
            return []
        if not self.rules.holds(change):
            return []
        self.views.changes[change.replica] = change
        effects: list[Effect] = []
        if change.stable is not None and change.stable.summary.sequence > self.service.sequence:
            self.transfer.aim(Lineage(self.steps, change.stable))
        view_to_join = self.views.joinable(self.configuration.fault_max + 1)
        if view_to_join is not None:
            effects += self._leave(view_to_join)
        return [*effects, *self._gather()]

    def _gather(self) -> list[Effect]:
        """Act on a quorum of view changes: send the new view as primary, or wait for it."""
        changes = self.views.for_view()
        if not self.views.is_changing or self.views.leaving_count < self.configuration.quorum:
            return []
        if self.primary != self.me or len(changes) < self.configuration.quorum:
            return [] if self._is_armed else self._arm()
        quorum = tuple(changes[: self.configuration.quorum])
        _, required_proposals = selected(quorum)
        view = self.views.view
        proposals = tuple(
            self._notary.sign(self._signer, "pre-prepare", view, sequence, digest)
            for sequence, digest in required_proposals
        )
        unsigned = NewView(view, quorum, proposals, b"")
        signature = self._notary.sign(self._signer, "new-view", *new_view_statement(unsigned))
        new_view = NewView(view, quorum, proposals, signature)
        return [Persist(EnteredView(new_view)), *self._broadcast(new_view), *self._enter(new_view)]

    def _on_new_view(self, new_view: NewView) -> list[Effect]:
        is_ahead = new_view.view > self.views.view or (
            new_view.view == self.views.view and self.views.is_changing
        )
        if (
            not self.is_member
            or not is_ahead
            or new_view.view >> VIEW_BITS != self.configuration.number
        ):
            return []
        if not self.rules.new_view_holds(new_view, self.views.changes.values()):
            return []
        return [Persist(EnteredView(new_view)), *self._enter(new_view)]

    def _enter(self, new_view: NewView) -> list[Effect]:
        """Enter a view that is in the journal, and vote for all of its proposals."""
        effects = self._anchor_shown(self._enter_silently(new_view))
        for sequence in self.views.chosen:
            slot = self.window.slots.get(sequence)
            if slot is None or slot.proposal is None or slot.proposal.view != new_view.view:
                continue
            if self.primary != self.me:
                effects += self._prepare(slot)
            digest = slot.proposal.digest
            if digest != NOTHING_DIGEST and digest not in self.window.batches:
                effects += self._broadcast(FetchBatch(digest))
            effects += self._advance(slot)
        return [*effects, *self._resume()]

    def _enter_silently(self, new_view: NewView) -> QuorumCertificate | None:
        """Install a new view without sending anything, and return its starting checkpoint."""
        stable, required_proposals = self.views.enter(new_view)
        self._is_armed = False
        self._assigned = {}
        low = stable.summary.sequence if stable else 0
        self._next = max(low, required_proposals[-1][0] if required_proposals else 0) + 1
        for (sequence, digest), signature in zip(
            required_proposals, new_view.proposals, strict=True
        ):
            if self.window.contains(sequence):
                self._accept(PrePrepare(new_view.view, sequence, digest, signature))
        return stable

    def _anchor_shown(self, stable: QuorumCertificate | None) -> list[Effect]:
        return self._anchor(stable) if stable is not None else []
