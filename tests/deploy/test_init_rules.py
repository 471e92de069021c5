"""The billing rules that `veilgrid init` writes, and its warnings about prices."""

import json

import pytest
from click.testing import CliRunner

from tests.support.community import veilgrid
from veilgrid.cli.deploy.init import init
from veilgrid.control.terms import SharingRules
from veilgrid.deploy.service.billing.rules import billing_rules, sharing_rules
from veilgrid.deploy.settings import read_deployment
from veilgrid.errors import InputError


@pytest.fixture
def run_init(tmp_path):
    veilgrid("new", "street", tmp_path / "street")

    def run(*options):
        arguments = [tmp_path / "dso", "--scenario", tmp_path / "street", "--closes", "13:00"]
        arguments += ["--scheme", "sealed", "--json", *options]
        result = CliRunner().invoke(init, [*map(str, arguments)], catch_exceptions=False)
        deployment = read_deployment(tmp_path / "dso" / "deployment.toml")
        return deployment, json.loads(result.stdout)["remarks"]

    return run


def test_the_options_reach_the_bill_and_the_control(run_init):
    deployment, warnings = run_init(
        *("--community-price", "dynamic", "--network-fee", "2 ct/kWh", "--key", "hybrid"),
        *("--shared-only", "--no-grid-energy-sharing", "--max-power", 30, "--hosted", "home-2"),
    )
    assert sharing_rules(deployment) == SharingRules(
        price="dynamic", network_fee=0.02, key="hybrid", may_share_grid_energy=False
    )
    rules = billing_rules(deployment)
    assert (rules["price_rule"], rules["shared_only"], rules["power_max_kw"]) == (
        "dynamic",
        True,
        30,
    )
    assert (deployment.hosted_members, warnings) == (("home-2",), [])


@pytest.mark.parametrize(
    ("price", "fee", "losers"),
    [("mean", "40 ct/kWh", "the community loses"), ("1 ct/kWh", "", "members who supply")],
)
def test_a_warning_says_who_loses(run_init, price, fee, losers):
    assert losers in run_init("--community-price", price, "--network-fee", fee)[1][0]


def test_rules_that_cannot_apply_are_rejected(run_init, tmp_path):
    for options, problem in (
        (("--key", "static"), "--key: needs --community-price"),
        (("--community-price", "cheap"), "dynamic or mean"),
        (("--community-price", "mean", "--hosted", "station"), "is not a customer's bus"),
    ):
        with pytest.raises(InputError, match=problem):
            run_init(*options)
    assert not (tmp_path / "dso").exists()
