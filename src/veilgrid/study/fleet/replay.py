"""Hundreds of calls on the simulated fleet, with a simulated clock and without secret sharing.

The query and the batteries' controllers are those of the service. Only the engine differs: it
computes in cleartext, which also lets a study show the reliabilities that the service keeps secret.
"""

import random
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final, cast

import msgspec
import numpy as np
import numpy.typing as npt

from veilgrid.analytics.capacity.power_plant import PowerPlant, SecretState
from veilgrid.analytics.capacity.reliability import RELIABILITY_SCALE
from veilgrid.analytics.query import RoundContext
from veilgrid.errors import invariant
from veilgrid.grid.network import Floats
from veilgrid.mpc import Engine
from veilgrid.mpc.cleartext import CleartextEngine
from veilgrid.mpc.field.fields import PRIME_FIELD, decode, words_of
from veilgrid.mpc.inputs.batch import cleartext_batch
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.rounds import EMPTY, Incoming
from veilgrid.mpc.session.retained import RETAINED
from veilgrid.mpc.shares import Shares
from veilgrid.source.battery import Battery, BatteryReport
from veilgrid.source.calls import DIRECTIONS, Call, CallRequest, Direction, sign_of
from veilgrid.study.fleet.batteries import SHOCK_PROBABILITY, SimulatedBattery

DURATION_S: Final = 3600


class CleartextPlant:
    """Runs the rounds of a virtual power plant in cleartext, and carries their state along."""

    def __init__(self, plant: PowerPlant) -> None:
        self.plant = plant
        self.round_number = 0
        self._state: Mapping[str, Any] = {}
        self._retained = b""

    def encode(self, reports: Sequence[BatteryReport]) -> Integers:
        """Return the batteries' inputs: (battery, element)."""
        numbers = np.array([(*report.up, *report.down) for report in reports], np.int64)
        names = [part.name for part in self.plant.layout.parts]
        return self.plant.layout.encode(dict(zip(names, numbers.T, strict=True)))

    def run_round(
        self, time_s: int, inputs: Integers, request: CallRequest | None = None
    ) -> dict[str, Any]:
        """Evaluate a round and return the fields of its result."""
        self.round_number += 1
        context = RoundContext(
            number=self.round_number,
            time_s=time_s,
            state=self._state,
            retained=self._retained,
            notice=b"" if request is None else msgspec.json.encode(request),
        )
        engine = CleartextEngine()
        batch = cleartext_batch(engine, self.plant.layout, inputs)
        program = self.plant.next_round(context).evaluate(cast("Engine", engine), batch)
        try:
            message = next(program)
            while True:  # The only party receives its own broadcasts.
                message = program.send([Incoming(message.shared, EMPTY)])
        except StopIteration as stop:
            output = stop.value
        fields = self.plant.decode_result(output, context)
        self._state = {key: fields[key] for key in self.plant.state_keys}
        self._retained = output[RETAINED]
        return fields

    def lose_shares(self) -> None:
        """Forget the secret state, as when a party restarts."""
        self._retained = b""

    def reliabilities(self, direction: Direction) -> Floats:
        """Return each battery's reliability after the last round."""
        shares = Shares(PRIME_FIELD.from_words(words_of(self._retained)), 0)
        secrets = SecretState.unpack(shares, (), self.plant.timing.battery_count)
        values = decode(secrets.reliabilities[direction].values.data)
        return np.array([value / RELIABILITY_SCALE for value in values], np.float64)


@dataclass(frozen=True, slots=True)
class CallOutcome:
    """A call, with the statement behind it and the simulated truth.

    Attributes
    ----------
    offered_kw, mean_kw, stated_kw
        The sum of the offers, the expected delivery, and the power that was called.
    delivered_kw
        The true mean power during the call.
    deliverable_kw
        The power that the batteries which worked in this call could have sustained.
    """

    direction: Direction
    is_shock: bool
    offered_kw: float
    mean_kw: float
    stated_kw: float
    delivered_kw: float
    deliverable_kw: float


@dataclass(frozen=True, slots=True)
class Replay:
    """A series of calls, each for the whole stated capacity.

    Attributes
    ----------
    inputs
        The time and the batteries' inputs of the round that accepted each call.
    reliabilities : (call, battery)
        The reliabilities in the direction ``up`` at each call.
    """

    outcomes: list[CallOutcome]
    inputs: list[tuple[int, npt.NDArray[np.int8]]]
    reliabilities: Floats


def replay_calls(
    plant: PowerPlant, fleet: Sequence[SimulatedBattery], count: int, seed: int
) -> Replay:
    """Call on the whole stated capacity ``count`` times, up and down in turn."""
    rng = random.Random(f"{seed} shocks")  # noqa: S311 - a simulation
    service = CleartextPlant(plant)
    controllers = [Battery(0.0) for _ in fleet]
    encodings = [plant.encoding(row) for row in range(len(fleet))]
    outcomes = []
    inputs = []
    reliabilities = []
    time_s = DURATION_S
    for number in range(count):
        reports = []
        for battery, controller, encoding in zip(fleet, controllers, encodings, strict=True):
            battery.use()
            controller.step(time_s, battery.measure())
            reports.append(controller.report(encoding))
            controller.confirm(encoding, reports[-1], service.round_number + 1, time_s)
        encoded = service.encode(reports)
        inputs.append((time_s, encoded.astype(np.int8)))
        call, statement = _call_all(service, number, time_s, encoded)
        reliabilities.append(service.reliabilities("up"))
        is_shock = rng.random() < SHOCK_PROBABILITY
        truth = _deliver(call, fleet, controllers, is_shock=is_shock)
        sums = statement["offered_kw"], statement["mean_kw"], call.kw
        outcomes.append(CallOutcome(call.direction, is_shock, *sums, *truth))
        time_s = call.measured_s
    return Replay(outcomes, inputs, np.array(reliabilities))


def restate(plant: PowerPlant, replay: Replay) -> Iterator[float]:
    """Yield the capacity that a plant with other settings would have stated for each call.

    A call for the whole capacity has the ratio 1, so the batteries would have done the same.
    """
    service = CleartextPlant(plant)
    for number, (time_s, inputs) in enumerate(replay.inputs):
        call, _ = _call_all(service, number, time_s, inputs.astype(np.int64))
        yield call.kw


def _call_all(
    service: CleartextPlant, number: int, time_s: int, inputs: Integers
) -> tuple[Call, Mapping[str, float]]:
    direction = DIRECTIONS[number % 2]
    request = CallRequest(1000 * time_s, direction, None, DURATION_S)
    fields = service.run_round(time_s, inputs, request)
    invariant(fields["request"]["is_accepted"], "the simulated fleet always has some capacity")
    return msgspec.convert(fields["calls"][-1], Call), fields[direction]


def _deliver(
    call: Call, fleet: Sequence[SimulatedBattery], controllers: Sequence[Battery], *, is_shock: bool
) -> tuple[float, float]:
    """Simulate a call; return what the fleet delivered and what it could have delivered."""
    delivered_kw = 0.0
    deliverable_kw = 0.0
    for battery, controller in zip(fleet, controllers, strict=True):
        controller.accept_calls([call])
        battery.begin_call(is_shock=is_shock)
        deliverable_kw += battery.deliverable_kw(call.direction)
        battery.run(DURATION_S, controller.step(call.start_s, battery.measure()))
        delivered_kw += sign_of(call.direction) * battery.power_kw
        controller.step(call.end_s, battery.measure())
    return delivered_kw, deliverable_kw
