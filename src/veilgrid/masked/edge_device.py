"""The edge device of a site, which holds the bid and the mask [masked 3, 5].

All later iterations follow from the data registered at gate closure. New prices and targets change
c', a new penalty scale changes H' and c', and G' and h' never change. The holder of the recovery
rows can therefore recompute c' and check what an edge device submits.

The masked problem is ``min y'H'y/2 + c'.y`` subject to ``G'y <= h'``, and the *bid* is the site's
own problem. The *recovery rows* are the part of the mask that turns a masked solution ``y`` into
the site's net demand. The *proximal* subproblem has the ADMM penalty term, and the *best response*
to the prices has none.
"""

from dataclasses import dataclass, field, replace
from typing import NamedTuple

import numpy as np

from veilgrid.coordination.anderson import BALANCE_FACTOR
from veilgrid.coordination.coordinator import ExchangeState
from veilgrid.grid.network import Floats
from veilgrid.ledger.day.client import client_of
from veilgrid.masked.masking.dense_solver import DenseSolution
from veilgrid.masked.masking.site_problem import SiteForm
from veilgrid.masked.masking.transform import (
    Mask,
    MaskedProblem,
    MaskOptions,
    RecoveryRows,
    draw_mask,
    linear_digest,
)
from veilgrid.masked.messages import NEAR, BidDigests
from veilgrid.masked.task import scale_penalty, with_linear
from veilgrid.secret import Randomness

LINEAR_TOLERANCE = 1e-9
"""The relative tolerance between a submitted c' and the one recomputed from the bid."""


class SitePrices(NamedTuple):
    """The prices and targets of one site, (interval,), and the exponent of its penalty scale."""

    price_p: Floats
    price_q: Floats
    target_p: Floats
    target_q: Floats
    power: int = 0

    @classmethod
    def of(cls, offer: ExchangeState, place: int) -> "SitePrices":
        """Extract one site's prices and targets; the penalty scale is constant over the day."""
        return cls(
            offer.price_p[place],
            offer.price_q[place],
            offer.target_p[place],
            offer.target_q[place],
            0 if offer.powers is None else int(offer.powers[0]),
        )

    @property
    def scale(self) -> float:
        """The factor by which the penalties are multiplied."""
        return BALANCE_FACTOR**self.power


@dataclass
class EdgeDevice:
    """Hold a site's bid and mask, produce its masked problems and recover its solutions.

    Attributes
    ----------
    form
        The bid in standard form.
    near, cheapest
        The masked problems, with and without penalty, as they are registered.
    """

    form: SiteForm
    options: MaskOptions
    randomness: Randomness
    key: Mask = field(init=False, repr=False)
    near: MaskedProblem = field(init=False, repr=False)
    cheapest: MaskedProblem = field(init=False, repr=False)
    _scaled: dict[int, tuple[SiteForm, MaskedProblem]] = field(init=False, repr=False)

    def __post_init__(self) -> None:
        """Generate a mask and apply it to the bid."""
        self.key = draw_mask(self.form.problem, self.randomness, self.options)
        self.near = self.key.masked()
        self.cheapest = replace(
            self.near,
            quadratic=self.key.quadratic(self.form.cheapest),
            linear=self.key.linear(self.form.problem.linear, self.form.cheapest),
        )
        self._scaled = {0: (self.form, self.near)}

    @property
    def name(self) -> str:
        """The name of the site."""
        return str(self.form.site.name)

    @property
    def cost_at_zero(self) -> float:
        """The true device cost minus the unpenalised masked cost, in currency units."""
        origin = self.key.recover(np.zeros(self.key.width))
        return self.form.site.cost(origin[: self.form.own_count])

    def bid(self) -> BidDigests:
        """Return the digests of the bid, which are all that the ledger records."""
        linear = linear_digest(self.near.digest, self.near.linear)
        return BidDigests(
            client_of(self.name), self.near.digest, self.cheapest.digest, linear, self.rows().digest
        )

    def rows(self) -> RecoveryRows:
        """Return the recovery rows of the net demands, for the coordinator."""
        return self.key.rows_for(self.form.coupling)

    def task(self, kind: str, offer: SitePrices) -> MaskedProblem:
        """Mask the subproblem of an iteration: penalised with targets, or with prices only."""
        if kind != NEAR:
            linear = self.form.linear(offer.price_p, offer.price_q, is_cheapest=True)
            return with_linear(self.cheapest, self.key.linear(linear, self.form.cheapest))
        if offer.power not in self._scaled:
            problem = scale_penalty(self.near, self.cheapest, offer.power)
            self._scaled[offer.power] = self.form.scaled(offer.scale), problem
        form, problem = self._scaled[offer.power]
        linear = form.linear(offer.price_p, offer.price_q, offer.target_p, offer.target_q)
        return with_linear(problem, self.key.linear(linear, form.problem.quadratic))

    def setpoints(self, solution: DenseSolution) -> Floats:
        """Recover the site's own set-points, (variable,), inside their bounds."""
        site = self.form.site
        values = self.key.recover(solution.values)[: self.form.own_count]
        return np.clip(values, site.lower, site.upper)


class RegisteredBid(NamedTuple):
    """The data with which the coordinator recomputes a site's c' and recovers its net demand.

    Attributes
    ----------
    near, cheapest : (masked,)
        c' of the devices alone, with and without penalty.
    rows
        The recovery rows of active net demand, then of reactive net demand if it is constrained.
    inverse_penalty : (1 or 2,), > 0
        The inverse ADMM penalties of these net demands, at scale one.
    """

    book: BidDigests
    near: Floats
    cheapest: Floats
    rows: RecoveryRows
    inverse_penalty: Floats

    def linear(self, kind: str, offer: SitePrices) -> Floats:
        """Return the c' that follows from the registered one and these prices and targets."""
        flow_count = len(self.inverse_penalty)
        price = np.concatenate([offer.price_p, offer.price_q][:flow_count])
        if kind != NEAR:
            return np.asarray(self.cheapest + self.rows.matrix.T @ price)
        target = np.concatenate([offer.target_p, offer.target_q][:flow_count])
        # The registered c' includes the penalty on the mask's offset at scale one.
        target = offer.scale * target - (offer.scale - 1.0) * self.rows.offset
        gradient = price - target / np.repeat(self.inverse_penalty, len(offer.price_p))
        return np.asarray(self.near + self.rows.matrix.T @ gradient)

    def demands(self, y: Floats) -> tuple[Floats, Floats | None]:
        """Recover active and, where it matters, reactive net demand, (interval,)."""
        active, *reactive = np.split(self.rows.recover(y), len(self.inverse_penalty))
        return active, reactive[0] if reactive else None


def agrees(submitted: Floats, expected: Floats) -> bool:
    """Return whether submitted values equal the recomputed ones, up to rounding."""
    size = max(1.0, float(np.max(np.abs(expected), initial=0.0)))
    return float(np.max(np.abs(submitted - expected), initial=0.0)) <= LINEAR_TOLERANCE * size
