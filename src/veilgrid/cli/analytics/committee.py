"""``veilgrid committee``: organisations that compute a figure in each interval."""

import json
import shlex
from pathlib import Path

import click

from veilgrid.analytics.aggregate.query import FUNCTIONS
from veilgrid.analytics.market.auction import REDUCTION, UNIFORM
from veilgrid.cli.analytics._committee_options import committee_file, read_sources
from veilgrid.cli.analytics._row_limits import INPUTS_MAX, check_rows
from veilgrid.cli.warnings import tell
from veilgrid.committee.config import CAPACITY, MARKET, questions_of
from veilgrid.committee.server.scaffold import (
    INVITATION,
    INVITATIONS,
    CommitteePlan,
    create_committee,
)
from veilgrid.deploy.enrolment import BUNDLES
from veilgrid.deploy.settings import ProcessEntry, read_deployment
from veilgrid.errors import Finding, InputError
from veilgrid.pki import VALID_DAYS
from veilgrid.report.file_names import file_names


@click.group()
def committee() -> None:
    """Set up a committee, and check what it has signed.

    Its processes run with `veilgrid up` or `veilgrid node`, its sources with `veilgrid send`.
    """


@committee.command()
@click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))
@click.option(
    "--sources",
    required=True,
    type=click.Path(path_type=Path),
    help="Table with the columns source, tier, lower, upper.",
)
@click.option("--function", help=f"One of {', '.join((*FUNCTIONS, CAPACITY, MARKET))}.")
@click.option(
    "--question",
    "questions",
    multiple=True,
    help="One of several: 'NAME: function=mean every=60 tiers=household'; the rest as options say.",
)
@click.option("--level", type=float, help="Of quantile (default 0.5) and cvar (default 0.95).")
@click.option("--trim", type=float, help="Weight cut off at each end. Default 0.3; 0.4 of ratios.")
@click.option("--side", type=click.Choice(["upper", "lower"]), default="upper", help="That hurts.")
@click.option("--confidence", type=float, help="Default: 0.95; of a capacity 0.99.")
@click.option("--minimum", type=int, default=2, help="Valid readings needed. Default: 2.")
@click.option("--rating", type=float, help="Of the element that carries it all.")
@click.option("--epsilon", type=float, help="Add noise: what a day's figures tell of one source.")
@click.option("--delta", type=float, help="Default: 1e-6, less for more than 100,000 sources.")
@click.option("--learn", "learns", is_flag=True, help="Weigh sources by what they did before.")
@click.option(
    "--scenarios",
    type=click.Path(path_type=Path),
    help="Of a capacity: table of common shocks, as of `veilgrid capacity`.",
)
@click.option("--step", type=float, help="Of a capacity: all are multiples of it, kW.")
@click.option("--price-lower", type=float, help="Of a market: the lowest price. Default: 0.")
@click.option("--price-upper", type=float, help="Of a market: the highest price.")
@click.option("--price-step", type=float, help="Of a market: from one price to the next.")
@click.option(
    "--rule", type=click.Choice((UNIFORM, REDUCTION)), help="Of a market; default by its size."
)
@click.option("--every", default=900, help="Seconds from figure to figure. Default: 900.")
@click.option("--window", type=float, help="Seconds for readings. Default: 30, or half of that.")
@click.option("--hold", type=int, help="Seconds a reading counts on; only changes are sent.")
@click.option("--on-request", is_flag=True, help="Also whenever an organisation asks for it.")
@click.option("--parties", type=int, help="Made here. Default: 3 with those of requests.")
@click.option(
    "--request",
    "requests",
    multiple=True,
    type=click.Path(path_type=Path),
    help="File of an organisation that joins with its own keys; may be repeated.",
)
@click.option("--degree", type=int, help="Parties that may collude. Default: the most possible.")
@click.option("--patience", default=10.0, help="Seconds until a silent party is left out.")
@click.option("--name", help="Of the committee. Default: the folder's name.")
@click.option("--host", default="127.0.0.1", help="Where processes listen. Default: 127.0.0.1.")
@click.option("--base-port", default=47_000, help="First port; others follow. Default: 47000.")
@click.option("--valid-days", default=float(VALID_DAYS), help="Of certificates. Default: 30.")
@click.option("--seed", type=int, help="Accepted by every verb; keys are never repeatable.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def init(
    folder: Path,
    sources: Path,
    function: str | None,
    questions: tuple[str, ...],
    level: float | None,
    trim: float | None,
    side: str,
    confidence: float | None,
    minimum: int,
    rating: float | None,
    epsilon: float | None,
    delta: float | None,
    learns: bool,
    scenarios: Path | None,
    step: float | None,
    price_lower: float | None,
    price_upper: float | None,
    price_step: float | None,
    rule: str | None,
    every: int,
    window: float | None,
    hold: int | None,
    on_request: bool,
    parties: int | None,
    requests: tuple[Path, ...],
    degree: int | None,
    patience: float,
    name: str | None,
    host: str,
    base_port: int,
    valid_days: float,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Make the folder DIR of a new committee: who computes what, keys, an invitation a source.

    Examples:
      veilgrid committee init street --sources meters.csv --function mean --every 60

      veilgrid committee init street --sources meters.csv --function sum --request coop.request

      veilgrid committee init street --sources meters.csv --question "load: function=sum every=60"
      --question "usual: function=median tiers=household"
    """
    check_rows(sources, INPUTS_MAX, "sources")
    given = {
        "function": function,
        "every": every,
        "window": window,
        "hold": hold,
        "level": level,
        "trim": trim,
        "side": side,
        "confidence": confidence,
        "minimum": minimum,
        "rating": rating,
        "epsilon": epsilon,
        "delta": delta,
        "learn": learns,
        "on-request": on_request,
        "step": step,
        "price-lower": price_lower,
        "price-upper": price_upper,
        "price-step": price_step,
        "rule": rule,
    }
    entries, own, remarks = read_sources(sources, scenarios)
    told = tell(remarks)
    names = [one.name for one in entries]
    plan = CommitteePlan(
        name=name or folder.absolute().name,
        file=committee_file(given | own, questions, entries),
        file_names=dict(zip(names, file_names(names, "source"), strict=True)),
        parties=max(3 - len(requests), 0) if parties is None else parties,
        requests=requests,
        degree=degree,
        patience_s=patience,
        host=host,
        base_port=base_port,
        valid_days=valid_days,
    )
    processes, more = create_committee(folder, plan)
    for text in more:
        click.echo(text, err=True)
    if as_json:
        listed = [{"node": one.node, "role": one.role, "port": one.port} for one in processes]
        found = {"path": str(folder), "processes": listed, "sources": len(names)}
        found["remarks"] = [*told, *more]
        click.echo(json.dumps(found))
    else:
        _show(folder, plan, processes)
    return 0


def _show(folder: Path, plan: CommitteePlan, processes: list[ProcessEntry]) -> None:
    for one in processes:
        click.echo(f"{one.node:<16}{one.role:<13}{one.host}:{one.port}")
    for name, file in questions_of(plan.file).items():
        head = f"{name}: " if name else ""
        what = f"{head}{file.function} of {len(file.source)} sources every {file.every_s} s"
        click.echo(f"{what}; readings are taken for {file.window_s:g} s")
    click.echo(f"each source gets its own file of {folder / INVITATIONS}, and nobody else does")
    if plan.requests:
        click.echo(f"each organisation gets its own file of {folder / BUNDLES}")
    click.echo(f"`veilgrid up {folder}` starts the processes of this host")
    source = plan.file_names[plan.file.source[0].name]
    invitation = folder / INVITATIONS / f"{source}{INVITATION}"
    click.echo(f"`veilgrid send {shlex.quote(str(invitation))} --value 1.5` sends a reading")


@committee.command()
@click.argument("figures", type=click.Path(path_type=Path))
@click.option(
    "--deployment",
    required=True,
    type=click.Path(path_type=Path),
    help="The committee's deployment.toml, which names the parties' keys.",
)
@click.option("--seed", type=int, help="Accepted by every verb; nothing here is random.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def check(
    figures: Path,
    deployment: Path,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Check the signatures in FIGURES, a file of a committee's figures, offline.

    Each line counts if more parties have signed it than may be corrupt. The exit code is 1 if a
    line does not.

    Example:
      veilgrid committee check street/figures/party-1.jsonl --deployment street/deployment.toml
    """
    from veilgrid.committee.server.verify_results import check_lines

    directory = read_deployment(deployment)
    lines = figures.read_bytes().splitlines()
    if not lines:
        raise InputError([Finding(str(figures), "holds no figures")])
    found = check_lines(lines, directory)
    bad = [one for one in found if one.problem]
    if as_json:
        listed = [{"line": one.line, "problem": one.problem} for one in bad]
        click.echo(
            json.dumps({"figures": len(found), "valid": len(found) - len(bad), "bad": listed})
        )
    else:
        click.echo(f"{len(found) - len(bad)} of {len(found)} figures are signed by enough parties")
        for one in bad:
            click.echo(f"  - line {one.line}: {one.problem}")
    return 1 if bad else 0


@committee.command()
@click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))
@click.option("--question", default="", help="Which one, where the committee has several.")
@click.option("--wait", "wait_s", default=300.0, help="Seconds to wait. Default: 300.")
@click.option("--seed", type=int, help="Accepted by every verb; nothing here is random.")
@click.option("--json", "as_json", is_flag=True, help="Print the signed figure.")
def ask(
    folder: Path,
    question: str,
    wait_s: float,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Ask the committee of DIR for a figure now, as one of its organisations.

    Sources that follow a meter send at once. If a round runs or is due soon, its figure is the
    answer. The exit code is 1 if it is withheld.

    Example:
      veilgrid committee ask street
    """
    from veilgrid.committee.server.on_demand import ask as asked
    from veilgrid.committee.server.results_log import figure_in, figure_words, why_withheld
    from veilgrid.deploy.node.supervise import nodes_here
    from veilgrid.deploy.settings import read_settings

    if not 0 < wait_s <= 86_400:
        raise InputError([Finding("--wait", f"is {wait_s:g}", "above 0, at most 86400")])
    line = asked(read_settings(nodes_here(folder)[0]), question, wait_s)
    figure = figure_in(line)
    click.echo(line.decode() if as_json else figure_words(figure))
    return 1 if why_withheld(figure) else 0
