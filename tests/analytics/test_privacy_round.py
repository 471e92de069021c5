"""A differentially private round: calibration, revealed values and malicious participants."""

import math
from typing import Any

import numpy as np
import pytest

from veilgrid.analytics.dp import program
from veilgrid.analytics.dp.mechanisms import (
    MODES,
    Guarantee,
    Participants,
    default_delta,
    plan_noise,
    release_warnings,
)
from veilgrid.analytics.dp.query import (
    CalibratedQuery,
    PrivateSource,
    calibrate,
    decode_statistic,
    histogram_statistic,
    predict_error,
)
from veilgrid.analytics.local_committee import run_round
from veilgrid.errors import InputError, RunAborted
from veilgrid.mpc.cleartext import CleartextEngine
from veilgrid.mpc.inputs.batch import cleartext_batch
from veilgrid.mpc.session.run_local import Committee
from veilgrid.secret import SeededRandomness

PROMISE = Guarantee(1.0, 1e-6)


def fleet(count: int, upper: int = 10_000) -> tuple[list[PrivateSource], dict[str, int]]:
    generator = np.random.default_rng(7)
    sources = [PrivateSource(f"s{k}", 0, upper, 1 + k % 3) for k in range(count)]
    values = {source.name: int(generator.integers(0, upper + 1)) for source in sources}
    return sources, values


def round_of(question: CalibratedQuery, values: dict[str, int], **changed: Any) -> dict[str, Any]:
    """Let the parties compute in this process; ``changed`` replaces inputs by name."""
    participants = question.participants
    names = program.list_clients(question)
    inputs: dict[str, Any] = dict(program.encode_inputs(question, values, SeededRandomness(9)))
    inputs.update(changed)
    committee = Committee.fresh(participants.parties, participants.degree, b"private", 11)
    ordered = {name: inputs.get(name) for name in names}
    return run_round(program.NoisyRound(question, 2), committee, ordered).result


def numbers_of(result: dict[str, Any]) -> list[int]:
    return [int(text) for text in result["numbers"]]


def in_the_clear(question: CalibratedQuery, values: dict[str, int], seed: int) -> list[int]:
    """Compute the same function in cleartext, on the inputs that the devices would send."""
    plain, inputs = (
        CleartextEngine(seed),
        program.encode_inputs(question, values, SeededRandomness(seed)),
    )
    rows = np.array(list(inputs.values()))
    batch = cleartext_batch(plain, program.input_layout(question), rows, list(inputs))
    return plain.run(program.release_statistic(plain, question, batch))


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("function", ["sum", "mean", "weighted-mean"])
def test_the_error_has_the_standard_deviation_that_was_printed(mode: str, function: str) -> None:
    """People decide by the predicted error before anything is released."""
    sources, values = fleet(40)
    question = calibrate(function, sources, PROMISE, Participants(40), mode=mode)
    weights = question.weights
    truth = sum(weights[name] * value for name, value in values.items())
    scale = 1 if function == "sum" else sum(weights.values())
    errors = []
    for seed in range(60):
        numbers = in_the_clear(question, values, seed)
        errors.append(decode_statistic(question, numbers, list(values)) - truth / scale)
    spread = question.plan.noise_sd / scale
    assert abs(np.mean(errors)) < 4.5 * spread / math.sqrt(60)
    assert 0.7 < np.std(errors) / spread < 1.35


@pytest.mark.parametrize("mode", MODES)
def test_only_readings_within_their_bounds_count(mode: str) -> None:
    """Readings at the bounds, missing readings and readings out of bounds are told apart."""
    sources, values = fleet(12)
    values |= {"s0": 0, "s1": 10_000, "s3": 10_001, "s4": -5}
    del values["s5"]
    question = calibrate("weighted-mean", sources, PROMISE, Participants(12), mode=mode)
    result = round_of(question, values)
    refused = {"s5"} if mode == "local" else {"s3", "s4", "s5"}
    assert set(result["flags"]) == refused
    clipped = {k: min(max(v, 0), 10_000) for k, v in values.items() if k not in refused}
    assert sorted(result["clients"]) == sorted(clipped)
    weights = question.weights
    mass = sum(weights[k] for k in clipped)
    truth = sum(weights[k] * v for k, v in clipped.items()) / mass
    estimate = decode_statistic(question, numbers_of(result), result["clients"])
    assert abs(estimate - truth) < 6 * question.plan.noise_sd / mass


def test_bins_at_both_ends_count() -> None:
    sources, values = fleet(60)
    sources = [PrivateSource(source.name, source.lower, source.upper) for source in sources]
    values |= {"s0": 0, "s1": 10_000, "s2": 10_001}
    question = calibrate("median", sources, Guarantee(9.0, 1e-3), Participants(60))
    result = round_of(question, values)
    assert list(result["flags"]) == ["s2"]
    estimate = decode_statistic(question, numbers_of(result), result["clients"])
    del values["s2"]
    assert abs(estimate - np.median(list(values.values()))) < 2500


@pytest.mark.parametrize("mode", MODES)
def test_a_committee_answers_within_the_noise(mode: str) -> None:
    """On shares with malicious security, a device outside its bounds is identified."""
    sources, values = fleet(12)
    values["s3"] = 10_001
    question = calibrate("sum", sources, PROMISE, Participants(12), mode=mode)
    result = round_of(question, values)
    rejected = [] if mode == "local" else ["s3"]
    assert list(result["flags"]) == rejected
    truth = sum(min(v, 10_000) for name, v in values.items() if name not in rejected)
    estimate = decode_statistic(question, numbers_of(result), result["clients"])
    assert abs(estimate - truth) < 6 * question.plan.noise_sd
    assert estimate != truth


def test_a_party_without_noise_is_named_and_the_others_cover_for_it() -> None:
    """Two honest parties add all the variance that the guarantee needs."""
    sources, values = fleet(10)
    question = calibrate("sum", sources, PROMISE, Participants(10), mode="parties")
    assert 2 * question.plan.share_variance >= question.plan.charge.sigma**2
    result = round_of(question, values, **{"noise of party 2": None})
    assert result["silent"] == ["2"]
    truth = sum(values.values())
    estimate = decode_statistic(question, numbers_of(result), result["clients"])
    assert abs(estimate - truth) < 6 * question.plan.noise_sd


def test_without_two_parties_noise_nothing_is_revealed() -> None:
    sources, values = fleet(10)
    question = calibrate("sum", sources, PROMISE, Participants(10), mode="parties")
    absent = {"noise of party 1": None, "noise of party 3": None}
    with pytest.raises(RunAborted, match="no valid noise"):
        round_of(question, values, **absent)


def test_noise_beyond_its_bound_is_rejected_on_shares() -> None:
    """A party cannot shift the result further than honest noise could."""
    sources, values = fleet(10)
    question = calibrate("median", sources, PROMISE, Participants(10), mode="parties")
    name = "noise of party 1, bin 7"
    beyond = program.encode_inputs(question, values, SeededRandomness(1))[name]
    result = round_of(question, values, **{name: [*beyond[:-1], 1_000_000]})
    assert result["silent"] == ["1"]


@pytest.mark.parametrize("who", ["noise of party 1", "s4"])
@pytest.mark.parametrize("what", ["value", "noise"])
def test_among_many_clients_parties_add_noise_only_and_devices_readings_only(
    who: str, what: str
) -> None:
    """Otherwise a party could shift the result as a device, and a device as a party."""
    sources, values = fleet(10)
    question = calibrate("sum", sources, PROMISE, Participants(10), mode="parties")
    layout, names = program.input_layout(question), program.list_clients(question)
    row = np.array([names.index(who)])
    too_much = {"value": np.array([3]), "noise": np.array([3])}
    if who.startswith("noise"):
        too_much = {"value": np.array([3]), "noise": np.array([0])}
        if what == "noise":
            bound = question.plan.share_bound
            too_much = {"value": np.array([0]), "noise": np.array([bound + 1])}
    elif what == "value":
        too_much = {"value": np.array([10_001]), "noise": np.array([0])}
    bits = layout.encode(too_much, row)[0].tolist()
    result = round_of(question, values, **{who: bits})
    assert result["silent"] == (["1"] if who.startswith("noise") else [])
    assert list(result["flags"]) == ([] if who.startswith("noise") else ["s4"])


def test_a_device_cannot_smuggle_noise_beyond_its_bound() -> None:
    question = calibrate("sum", fleet(4)[0], PROMISE, Participants(4), mode="devices")
    layout, bound = program.input_layout(question), question.plan.share_bound
    inputs = layout.encode({"value": [3] * 4, "noise": [-bound, bound, -bound - 1, bound + 1]})
    assert layout.is_valid(inputs).tolist() == [True, True, False, False]


def test_each_bin_gets_its_own_noise_of_every_party_and_no_count_of_theirs() -> None:
    sources, values = fleet(20)
    question = calibrate("median", sources, PROMISE, Participants(20), mode="parties")
    layout, exact = program.input_layout(question), []
    for seed in (1, 2):
        sent = program.encode_inputs(question, values, SeededRandomness(seed))
        noise = layout.numbers(np.array(list(sent.values())), "noise")[20:].reshape(3, 64)
        assert noise.std(axis=1).all()
        exact.append(in_the_clear(question, values, seed) - noise.sum(axis=0))
    weights = [question.weights[name] for name in values]
    counts, _ = np.histogram(list(values.values()), question.edges, weights=weights)
    right = [int(count) * question.plan.factor >> question.plan.shift for count in counts]
    assert exact[0].tolist() == exact[1].tolist() == right


@pytest.mark.parametrize("mode", ["committee", "parties"])
def test_a_noisy_histogram_gives_the_median(mode: str) -> None:
    """With little noise the answer is within a bin of the truth; weights and bounds count."""
    sources, values = fleet(60)
    sources = [PrivateSource(source.name, source.lower, source.upper) for source in sources]
    question = calibrate("median", sources, Guarantee(9.0, 1e-3), Participants(60), mode=mode)
    assert question.plan.charge.count == 2
    result = round_of(question, values)
    assert len(result["numbers"]) == 64
    estimate = decode_statistic(question, numbers_of(result), result["clients"])
    assert abs(estimate - np.median(list(values.values()))) < 2500


def test_reading_off_a_histogram_agrees_with_numpy() -> None:
    generator = np.random.default_rng(3)
    sample = generator.gamma(2.0, 100.0, 100_000)
    edges = list(range(0, 1601, 25))
    counts = np.histogram(sample, edges)[0].astype(float).tolist()
    assert len(counts) == 64
    assert histogram_statistic("median", 0.0, counts, edges) == pytest.approx(
        np.median(sample), rel=0.01
    )
    quantile = histogram_statistic("quantile", 0.9, counts, edges)
    assert quantile == pytest.approx(np.quantile(sample, 0.9), rel=0.01)
    ordered = np.sort(sample)
    trimmed = histogram_statistic("trimmed-mean", 0.1, counts, edges)
    assert trimmed == pytest.approx(ordered[10_000:90_000].mean(), rel=0.01)
    tail = histogram_statistic("cvar", 0.9, counts, edges)
    assert tail == pytest.approx(ordered[90_000:].mean(), rel=0.01)
    tail = histogram_statistic("cvar", 0.9, counts, edges, "lower")
    assert tail == pytest.approx(ordered[:10_000].mean(), rel=0.05)
    assert histogram_statistic("median", 0.0, [-1.0] * 64, edges) == 800


@pytest.mark.parametrize(("low", "high"), [(0, 10_000), (4_000, 4_100), (9_999, 10_000), (0, 0)])
def test_a_histogram_reading_out_of_its_own_bounds_fails_its_check(low: int, high: int) -> None:
    sources = [PrivateSource("a", 0, 10_000), PrivateSource("b", low, high)]
    question = calibrate("median", sources, PROMISE, Participants(2))
    layout = program.input_layout(question)
    for value, is_valid in ((low, True), (high, True), (low - 1, False), (high + 1, False)):
        sent = program.encode_inputs(question, {"a": 0, "b": value}, SeededRandomness(1))
        assert layout.is_valid(np.array(list(sent.values()))).tolist() == [True, is_valid]


def test_the_sensitivity_to_one_device_is_covered_by_the_charge() -> None:
    """Moving a device between its bounds never exceeds the charged sensitivity."""
    generator = np.random.default_rng(1)
    for _ in range(60):
        sensitivity = int(generator.integers(1, 10 ** int(generator.integers(1, 9))))
        plan = plan_noise("committee", PROMISE, Participants(100), sensitivity, bound=10**11)
        base = int(generator.integers(0, 10**11))
        low = base * plan.factor >> plan.shift
        high = (base + sensitivity) * plan.factor >> plan.shift
        assert high - low <= plan.charge.sensitivity
        assert plan.charge.sigma * plan.coarse_unit < 1.1 * 4.3 * sensitivity


def test_the_default_feed_has_the_error_of_the_design() -> None:
    """10,000 devices, epsilon 1 a day of 96 quarter hours: 0.83 % each."""
    sources = [PrivateSource(f"s{k}", 0, 5_000_000) for k in range(10_000)]
    promise = Guarantee(1.0, default_delta(10_000), 96)
    question = calibrate("sum", sources, promise, Participants(10_000))
    assert predict_error(question) == pytest.approx(0.0083, rel=0.05)
    assert release_warnings(question.plan, question.participants, predict_error(question)) == []


def test_local_noise_costs_the_square_root_of_the_fleet() -> None:
    sources, _ = fleet(400)
    sds = {
        mode: calibrate("sum", sources, PROMISE, Participants(400), mode=mode).plan.noise_sd
        for mode in MODES
    }
    assert sds["local"] / sds["committee"] == pytest.approx(20, rel=0.05)
    assert sds["parties"] / sds["committee"] == pytest.approx(math.sqrt(1.5), rel=0.05)
    assert sds["devices"] / sds["committee"] == pytest.approx(math.sqrt(1.5), rel=0.05)


def test_unsupported_requests_are_rejected_with_advice() -> None:
    sources, _ = fleet(10)
    with pytest.raises(InputError, match="quantile"):
        calibrate("variance", sources, PROMISE, Participants(10))
    with pytest.raises(InputError, match="committee or parties"):
        calibrate("median", sources, PROMISE, Participants(10), mode="local")
    with pytest.raises(InputError, match="committee, parties, devices, local"):
        calibrate("sum", sources, PROMISE, Participants(10), mode="none")
    with pytest.raises(InputError, match="raise epsilon"):
        calibrate("sum", sources, Guarantee(0.001, 1e-9), Participants(10))
    with pytest.raises(InputError, match="--releases"):
        Guarantee(1.0, 1e-6, 0)


def test_small_fleets_and_large_errors_are_warned_about() -> None:
    sources, _ = fleet(10)
    question = calibrate("sum", sources, PROMISE, Participants(10))
    warnings = " ".join(
        release_warnings(question.plan, question.participants, predict_error(question))
    )
    assert "10 devices" in warnings
    assert "%" in warnings
