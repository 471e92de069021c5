import numpy as np
import pytest

from tests.support.billing_oracle import allocate_by_definition, random_community
from veilgrid.billing.sharing import SHARING_KEYS, allocate, price_allocation


@pytest.mark.parametrize("key", SHARING_KEYS)
def test_every_key_equals_its_definition_and_balances(key):
    for seed in range(40):
        net, shares = random_community(seed, members=1 + seed % 9)
        if seed % 2:
            shares = shares[:, None] * (np.random.default_rng(seed).random(net.shape) < 0.8)
        received, supplied = allocation = allocate(net, key, shares)
        expected = allocate_by_definition(net, key, shares)
        np.testing.assert_allclose(allocation, expected, atol=1e-12, err_msg=f"seed {seed}")
        assert (received >= 0).all()
        assert (received <= net.clip(min=0)).all()
        assert (supplied >= 0).all()
        assert (supplied <= (-net).clip(min=0)).all()
        np.testing.assert_allclose(received.sum(axis=0), supplied.sum(axis=0), atol=1e-12)


@pytest.mark.parametrize("key", ["pro-rata", "hybrid", "repeated"])
def test_payments_equal_the_bill_of_the_whole_community(key):
    net, _ = random_community(1)
    buy = np.linspace(0.2, 0.4, net.shape[1])
    charges = price_allocation(net, allocate(net, key), buy, 0.05, 0.12)
    flow = net.sum(axis=0)
    bill = np.where(flow > 0, buy, 0.05) * flow
    np.testing.assert_allclose(charges.total.sum(axis=0), bill, atol=1e-12)
    assert (charges.total <= charges.stand_alone + 1e-12).all()


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        ("pro-rata", [0.6, 1.8, 3.6]),
        ("static", [1, 2, 2]),
        ("hybrid", [1, 2.2, 2.8]),
        ("repeated", [1, 2.5, 2.5]),
    ],
)
def test_the_example_of_the_manual(key, expected):
    received, supplied = allocate([[1], [3], [6], [-6]], key, [1, 1, 1, 0])
    assert received[:3, 0] == pytest.approx(expected)
    assert supplied[3, 0] == pytest.approx(sum(expected))


@pytest.mark.parametrize(
    "arguments",
    [([[1.0]], "equal"), ([1.0],), ([[np.nan]],), ([[1.0]], "static", [-1]), ([[1]], "static", [])],
)
def test_invalid_arguments_are_rejected(arguments):
    with pytest.raises(ValueError, match=r"key|net_kwh|shares"):
        allocate(*arguments)
