"""Payments between neighbours balance, follow price times flow, and do not reward refusal."""

import json
from dataclasses import replace

import pytest
from click.testing import CliRunner

from tests.support.short_day import six_bus_hours
from veilgrid.cli import cli
from veilgrid.coordination.baselines import plan_central, plan_standalone
from veilgrid.errors import InputError
from veilgrid.plan.day_plan import DayPlan
from veilgrid.plan.pipeline import plan_day
from veilgrid.scenario.folders import open_scenario, save_scenario


def assert_lines_net_to_payments(plan: DayPlan) -> None:
    settlement = plan.settlement
    ends = {(branch.child, branch.parent) for branch in plan.day.network.branches}
    assert sorted((line.payer, line.payee) for line in settlement.lines) == sorted(ends)
    for account in settlement.accounts[1:]:
        paid = sum(line.amount for line in settlement.lines if line.payer == account.site)
        received = sum(line.amount for line in settlement.lines if line.payee == account.site)
        assert paid - received == account.payment - account.made_whole
    assert settlement.total == 0


def test_a_line_is_paid_its_price_times_its_flow_where_no_limit_binds() -> None:
    plan = plan_day(six_bus_hours(7, 3), "neighbour")
    assert abs(plan.settlement.rent) < 10_000
    flows = plan.day.flows(plan.outcome.setpoints)
    names = [site.name for site in plan.day.sites]
    for line in plan.settlement.lines:
        bus = names.index(line.payer)
        value = plan.outcome.price_p[bus] @ flows.active[bus]
        assert line.amount / 1e6 == pytest.approx(value, abs=0.01)


def test_with_a_binding_limit_the_budget_balances_and_nobody_loses() -> None:
    plan = plan_day(open_scenario("six-bus"), "neighbour")
    assert plan.settlement.rent > 1_000_000
    assert_lines_net_to_payments(plan)
    assert plan.settlement.is_rational


@pytest.mark.parametrize("bus", [3, 4])
def test_an_excluded_site_pays_as_if_alone_and_nobody_else_loses(bus: int) -> None:
    """An inner site and a leaf refuse. Their forecast is their stand-alone plan."""
    day = open_scenario("six-bus").day()
    forecast = plan_standalone(day).setpoints[bus]

    def solve_without(day, limits, _start, _progress):
        sites = list(day.sites)
        sites[bus] = replace(sites[bus], lower=forecast, upper=forecast)
        return replace(plan_central(replace(day, sites=tuple(sites)), limits), excluded=(bus,))

    plan = plan_day(day, "neighbour", drive=solve_without)
    assert plan.is_as_wanted
    account = plan.settlement.accounts[bus]
    assert account.cost == pytest.approx(account.cost_alone, abs=10)
    assert account.made_whole == 0
    assert account.cost >= plan_day(day, "central").settlement.accounts[bus].cost
    assert plan.settlement.is_rational
    assert plan.settlement.rent == pytest.approx(plan.settlement.rent_expected, abs=10_000)
    assert_lines_net_to_payments(plan)


def test_compare_gives_the_coordination_to_the_schemes_that_have_it(tmp_path) -> None:
    folder = str(save_scenario(six_bus_hours(7, 3), tmp_path / "day"))
    arguments = ["compare", folder, "--no-attacks", "--coordination", "published", "--json"]
    done = CliRunner().invoke(
        cli, [*arguments, "--schemes", "exchange,neighbour"], standalone_mode=False
    )
    exchange, neighbour = json.loads(done.stdout)["schemes"]
    assert (exchange["coordination"], exchange["traffic"]) == ("exchange", "estimated")
    assert (neighbour["coordination"], neighbour["traffic"]) == ("published", "measured")
    assert exchange["settlement"]["lines"] == []
    assert [set(line) for line in neighbour["settlement"]["lines"]] == [
        {"from", "to", "amount"}
    ] * 5
    done = CliRunner().invoke(cli, [*arguments, "--schemes", "exchange"], standalone_mode=False)
    assert isinstance(done.exception, InputError)
