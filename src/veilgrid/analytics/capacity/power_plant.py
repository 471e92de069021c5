"""The capacity query with a duration, which runs a fleet as a virtual power plant [analytics 5.6].

A round measures the calls that are due and learns from them, states the firm capacity of each
direction, and decides on a new call. The public state is the book of calls and each direction's
:class:`Learning`. The secret state is the batteries' reliabilities and their offers at the time of
each open power call.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

import msgspec
import numpy as np

from veilgrid.analytics.capacity.dispatch import (
    CallBook,
    CallTiming,
    decide_call,
    free_ratio,
    round_down_kw,
)
from veilgrid.analytics.capacity.fleet_query import GROUPING_WARNING
from veilgrid.analytics.capacity.program import FailureModel
from veilgrid.analytics.capacity.reliability import (
    RELIABILITY_BOUND,
    DeliveryMoments,
    Reliabilities,
    ReliabilityModel,
    multiply_by_public,
)
from veilgrid.analytics.capacity.tail_bounds import Moments, beta_quantile
from veilgrid.analytics.query import RoundContext
from veilgrid.errors import Finding, InputError
from veilgrid.grid.network import Floats
from veilgrid.mpc import Engine, MpcCoroutine, run_concurrently
from veilgrid.mpc.inputs.batch import BulkBatch
from veilgrid.mpc.inputs.layout import Integers, Layout, Number
from veilgrid.mpc.session.retained import RETAINED, recall, retain
from veilgrid.mpc.shares import Shares, concatenate
from veilgrid.source.calls import (
    ACTIVATION_SCALE,
    CALL_NUMBER_MAX,
    DIRECTIONS,
    FULFILMENT_SCALE,
    REPORT_PARTS,
    Call,
    CallRequest,
    Direction,
)
from veilgrid.source.messages import BatteryEncoding

DEFAULT_LEARNING_RATE: Final = 0.1
DEFAULT_MARGIN_STEP: Final = 0.05

LEAKAGE: Final = (
    "no noise: two results reveal the total offer and reliability of the batteries that changed or "
    "dropped out between them, and the coordinator can arrange that this is one battery"
)
"""Part of every signed result, so that every battery's owner receives it."""

_POWER_UNITS: Final = 2**14 - 1
"""The largest rating in fixed-point units."""
_RATING_UNITS_MIN: Final = 50
_ACCURATE_BATTERIES_MIN: Final = 20
_MARGIN_MAX: Final = 0.9
"""Some capacity always remains, because only calls can lower the margin again."""
_DECLARED_CALLS: Final = 2
"""The number of calls that a declared failure probability is worth."""
_DIGITS: Final = 6
_HOUR_S: Final = 3600


@dataclass(frozen=True, slots=True, kw_only=True)
class RiskSettings:
    """The parameters of a fleet's statement.

    Attributes
    ----------
    confidence
        The probability with which a call for the firm capacity is delivered.
    learning_rate : 0..1
        The weight of the latest full call in a reliability, in the long run; 0 learns nothing.
    margin_step : 0..1
        The part of the capacity by which a missed call raises the margin.
    """

    confidence: float
    learning_rate: float = DEFAULT_LEARNING_RATE
    margin_step: float = DEFAULT_MARGIN_STEP


class Learning(msgspec.Struct, frozen=True):
    """What is public of one direction's learning.

    Attributes
    ----------
    margin : 0..1
        The part of the modelled capacity that is not stated, because calls were missed.
    calls_learnt
        The number of full calls behind the secret reliabilities; 0 after they were lost.
    reliability : 0..1
        The fleet's mean, which is the ceiling of every battery's reliability after such a loss. It
        is None until a call has been learnt from.
    """

    margin: float = 0.0
    calls_learnt: float = 0.0
    reliability: float | None = None


class PlantState(msgspec.Struct, frozen=True):
    """The public state, as it is signed with each result."""

    calls: tuple[Call, ...] = ()
    last_call_id: int = 0
    calls_accepted: int = 0
    learning: dict[Direction, Learning] = {}


class PowerPlant:
    """The :class:`~veilgrid.analytics.query.Query` of a virtual power plant.

    Parameters
    ----------
    ratings_kw : direction -> (battery,)
        The public upper bounds of the offers.
    failure_model
        The declared failure probabilities.
    count_min
        Number of valid inputs, or of reports on a call, without which no sum is revealed.

    Attributes
    ----------
    scale
        Fixed-point units per kW.
    """

    state_keys: tuple[str, ...] = PlantState.__struct_fields__
    releases = None

    def __init__(
        self,
        ratings_kw: Mapping[Direction, Floats],
        failure_model: FailureModel,
        timing: CallTiming,
        risk: RiskSettings,
        count_min: int,
    ) -> None:
        largest_kw = max(float(ratings.max()) for ratings in ratings_kw.values())
        if largest_kw <= 0:
            advice = "give the discharge rating as upper, and minus the charge rating as lower"
            raise InputError([Finding("lower and upper bounds", "leave no capacity", advice)])
        self.timing = timing
        self.risk = risk
        self.count_min = count_min
        self.scale = _POWER_UNITS / largest_kw
        ratings = {
            direction: np.floor(np.round(kw * self.scale, _DIGITS)).astype(np.int64)
            for direction, kw in ratings_kw.items()
        }
        self.models = {
            direction: ReliabilityModel(ratings[direction], failure_model)
            for direction in DIRECTIONS
        }
        self.layout = Layout(
            tuple(part for name in DIRECTIONS for part in _layout_parts(name, ratings[name]))
        )
        self._bit_weights = {
            part.name: part.weights() for part in self.layout.parts if isinstance(part, Number)
        }
        self.warnings = list(self._find_warnings(ratings_kw))

    def _find_warnings(self, ratings_kw: Mapping[Direction, Floats]) -> Iterator[str]:
        yield LEAKAGE
        if self.timing.battery_count < _ACCURATE_BATTERIES_MIN:
            yield (
                f"with fewer than {_ACCURATE_BATTERIES_MIN} batteries, the firm capacity is a "
                "rough estimate, and the first calls may be missed more often than it allows"
            )
        if any(model.has_raised_failures for model in self.models.values()):
            yield GROUPING_WARNING
        ratings = np.concatenate(list(ratings_kw.values())) * self.scale
        if ratings[ratings > 0].min() < _RATING_UNITS_MIN:
            yield (
                f"offers are rounded down to multiples of {1 / self.scale:.2g} kW, which is coarse "
                "for the smallest batteries; give the largest ones a query of their own"
            )

    def encoding(self, row: int) -> BatteryEncoding:
        """Return the encoding of a battery's report."""

        def weights_of(direction: Direction) -> tuple[tuple[int, ...], ...]:
            tables = [self._bit_weights[f"{direction} {part}"] for part in REPORT_PARTS]
            return tuple(tuple(table[row % len(table)].tolist()) for table in tables)

        duration_s = self.timing.duration_s
        return BatteryEncoding(self.scale, duration_s, weights_of("up"), weights_of("down"))

    def next_round(self, context: RoundContext) -> "PlantRound":
        """Return the round that follows the state of ``context``."""
        return PlantRound(self, context)

    def decode_result(self, result: Mapping[str, Any], _context: RoundContext) -> dict[str, Any]:
        """Return the JSON fields; ``value`` is the firm capacity in the direction ``up``."""
        return dict(result["figures"])


def _layout_parts(direction: Direction, ratings: Integers) -> list[Number]:
    bounds: dict[str, int | Integers] = {
        "offer": ratings,
        "delivered": ratings,
        "fulfilment": FULFILMENT_SCALE,
        "activation": ACTIVATION_SCALE,
        "call": CALL_NUMBER_MAX,
    }
    return [Number(f"{direction} {part}", 0, bounds[part]) for part in REPORT_PARTS]


@dataclass(slots=True)
class SecretState:
    """The shares that the parties retain between rounds.

    Attributes
    ----------
    call_offers : call's id -> (battery,)
        The offers that counted for each open power call.
    """

    reliabilities: dict[Direction, Reliabilities]
    call_offers: dict[int, Shares]

    def pack(self) -> Shares:
        """Return all shares as one vector."""
        pairs = [self.reliabilities[direction] for direction in DIRECTIONS]
        vectors = [vector for pair in pairs for vector in (pair.values, pair.squares)]
        return concatenate([*vectors, *self.call_offers.values()])

    @classmethod
    def unpack(cls, shares: Shares, calls: Sequence[Call], count: int) -> "SecretState":
        """Invert :meth:`pack`, for the open calls of the same result and ``count`` batteries."""
        vectors = (shares[start : start + count] for start in range(0, len(shares), count))
        reliabilities = {
            direction: Reliabilities(
                next(vectors).with_bound(RELIABILITY_BOUND),
                next(vectors).with_bound(RELIABILITY_BOUND**2),
            )
            for direction in DIRECTIONS
        }
        call_offers = {
            call.id: next(vectors).with_bound(_POWER_UNITS) for call in calls if call.droop is None
        }
        return cls(reliabilities, call_offers)


class PlantRound:
    """One round of a :class:`PowerPlant`; it can be evaluated once."""

    def __init__(self, plant: PowerPlant, context: RoundContext) -> None:
        self._plant = plant
        self._context = context
        self.layout = plant.layout
        self.count_min = plant.count_min
        state = msgspec.convert(dict(context.state), PlantState)
        self._book = CallBook(state.calls, state.last_call_id, state.calls_accepted)
        self._learning = {name: state.learning.get(name, Learning()) for name in DIRECTIONS}

    def evaluate(self, mpc: Engine, batch: BulkBatch) -> MpcCoroutine[dict[str, Any]]:
        """Return the result's fields under ``figures``, and the shares to retain."""
        secrets = yield from self._recall(mpc, len(batch.names))
        deliveries = []
        for call in self._book.calls:
            if call.measured_s <= self._context.time_s:
                delivery = yield from self._measure(mpc, batch, secrets, call)
                deliveries.append(delivery)
        offers = {direction: batch.number(f"{direction} offer") for direction in DIRECTIONS}
        moments = yield from self._open_moments(mpc, secrets, offers)
        statements = {name: self._state_capacity(name, moments[name]) for name in DIRECTIONS}
        decision = self._decide(statements, secrets, offers)
        start_s = self._context.time_s + self._plant.timing.lead_s
        for direction, statement in statements.items():
            free = free_ratio(self._book.calls, direction, start_s)
            statement["available_kw"] = round_down_kw(statement["capacity_kw"] * free)
        book = self._book
        state = PlantState(book.calls, book.last_id, book.accepted_count, self._learning)
        figures = {
            "value": statements["up"]["capacity_kw"],
            "accepted": int(batch.is_counted.sum()),
            "duration_s": self._plant.timing.duration_s,
            "up": statements["up"],
            "down": statements["down"],
            "request": decision,
            "deliveries": deliveries,
            **msgspec.to_builtins(state),
            "leakage": LEAKAGE,
        }
        return {"flags": batch.flags, "figures": figures, RETAINED: retain(secrets.pack())}

    def _recall(self, mpc: Engine, count: int) -> MpcCoroutine[SecretState]:
        """Return the retained shares, or start again if a party has lost its own."""
        shares = yield from recall(mpc, self._context.retained, RELIABILITY_BOUND**2)
        if shares is not None:
            return SecretState.unpack(shares, self._book.calls, count)
        reliabilities = {}
        for direction, model in self._plant.models.items():
            self._update(direction, calls_learnt=0.0)
            ceiling = self._learning[direction].reliability
            reliabilities[direction] = model.start(mpc, 1.0 if ceiling is None else ceiling)
        nothing = mpc.constant([0]).repeat(count)
        calls = [call for call in self._book.calls if call.droop is None]
        return SecretState(reliabilities, {call.id: nothing for call in calls})

    def _update(self, direction: Direction, **values: float) -> None:
        rounded = {name: round(value, _DIGITS) for name, value in values.items()}
        self._learning[direction] = msgspec.structs.replace(self._learning[direction], **rounded)

    def _measure(
        self, mpc: Engine, batch: BulkBatch, secrets: SecretState, call: Call
    ) -> MpcCoroutine[dict[str, Any]]:
        """Close a call: open who has reported on it and what they delivered together."""
        direction = call.direction
        remaining = tuple(other for other in self._book.calls if other.id != call.id)
        self._book = msgspec.structs.replace(self._book, calls=remaining)
        numbers = yield from mpc.open(batch.number(f"{direction} call"))
        has_reported = (np.array(numbers) == call.number).astype(np.int64)
        reports = int(has_reported.sum())
        totals = None
        if reports >= self.count_min:
            sums = [
                batch.number(f"{direction} {part}").weighted_sum(has_reported)
                for part in ("delivered", "activation")
            ]
            totals = yield from mpc.open(concatenate(sums))
        else:  # Learning from so few reports would reveal them in the next statement.
            has_reported[:] = 0
        delivery = _describe_delivery(call, reports, totals, self._plant.scale)
        if call.droop is None:
            fulfilments = multiply_by_public(batch.number(f"{direction} fulfilment"), has_reported)
            yield from self._learn(mpc, secrets, call, fulfilments)
            self._adapt_margin(direction, is_delivered=delivery["is_delivered"])
        return delivery

    def _learn(
        self, mpc: Engine, secrets: SecretState, call: Call, fulfilments: Shares
    ) -> MpcCoroutine[None]:
        """Update the reliabilities; a call counts by the part of the offers' energy it tested."""
        direction = call.direction
        offers = secrets.call_offers.pop(call.id)
        rate = self._plant.risk.learning_rate
        if not rate:
            return
        tested = call.ratio * (call.end_s - call.start_s) / self._plant.timing.duration_s
        calls_learnt = self._learning[direction].calls_learnt + tested
        gain = tested * max(rate, 1.0 / (_DECLARED_CALLS + calls_learnt))
        secrets.reliabilities[direction] = yield from self._plant.models[direction].learn(
            mpc, secrets.reliabilities[direction], offers, fulfilments, gain
        )
        self._update(direction, calls_learnt=calls_learnt)

    def _adapt_margin(self, direction: Direction, *, is_delivered: bool) -> None:
        """Move the margin so that it is steady when calls are missed as often as is allowed."""
        risk = self._plant.risk
        excess = risk.confidence - 1.0 if is_delivered else risk.confidence
        margin = self._learning[direction].margin + risk.margin_step * excess
        self._update(direction, margin=min(max(margin, 0.0), _MARGIN_MAX))

    def _open_moments(
        self, mpc: Engine, secrets: SecretState, offers: Mapping[Direction, Shares]
    ) -> MpcCoroutine[dict[Direction, DeliveryMoments]]:
        models = self._plant.models
        up, down = yield from run_concurrently(
            *(
                models[name].sum_moments(mpc, secrets.reliabilities[name], offers[name])
                for name in DIRECTIONS
            )
        )
        opened = yield from mpc.open(concatenate([up, down]))
        return {
            "up": models["up"].decode_moments(opened[: len(up)]),
            "down": models["down"].decode_moments(opened[len(up) :]),
        }

    def _state_capacity(self, direction: Direction, moments: DeliveryMoments) -> dict[str, float]:
        plant = self._plant
        weights = plant.models[direction].weights
        learning = self._learning[direction]
        if learning.calls_learnt and moments.offered:
            self._update(direction, reliability=float(moments.mean.max()) / moments.offered)
        quantile = beta_quantile(
            Moments(moments.mean, moments.variance),
            moments.offered,
            weights,
            1.0 - plant.risk.confidence,
        )
        return {
            "offered_kw": round_down_kw(moments.offered / plant.scale),
            "mean_kw": round_down_kw(float(weights @ moments.mean) / plant.scale),
            "capacity_kw": round_down_kw(quantile * (1.0 - learning.margin) / plant.scale),
        }

    def _decide(
        self,
        statements: Mapping[Direction, Mapping[str, float]],
        secrets: SecretState,
        offers: Mapping[Direction, Shares],
    ) -> dict[str, Any] | None:
        """Accept or reject the round's request, if it has one."""
        if not self._context.notice:
            return None
        request = msgspec.json.decode(self._context.notice, type=CallRequest)
        self._book, reason = decide_call(
            self._book,
            request,
            statements[request.direction]["capacity_kw"],
            self._plant.timing,
            round_number=self._context.number,
            time_s=self._context.time_s,
        )
        if not reason and request.droop is None:
            secrets.call_offers[request.id] = offers[request.direction]
        return {"id": request.id, "is_accepted": not reason, "reason": reason}


def _describe_delivery(
    call: Call, reports: int, totals: Sequence[int] | None, scale: float
) -> dict[str, Any]:
    """Return the JSON object of a measured call; without ``totals``, it counts as missed."""
    fields: dict[str, Any] = {
        "id": call.id,
        "direction": call.direction,
        "kw": call.kw,
        "reports": reports,
        "is_delivered": False,
        "delivered_kw": None,
        "requested_kwh": None,
        "delivered_kwh": None,
    }
    if totals is None:
        return fields
    delivered, activation_sum = totals
    activation = 1.0 if call.droop is None else activation_sum / reports / ACTIVATION_SCALE
    hours = activation * (call.end_s - call.start_s) / _HOUR_S
    delivered_kw = call.ratio * delivered / scale
    return fields | {
        "is_delivered": delivered_kw >= call.kw,
        "delivered_kw": round_down_kw(delivered_kw),
        "requested_kwh": round(call.kw * hours, _DIGITS),
        "delivered_kwh": round(delivered_kw * hours, _DIGITS),
    }
