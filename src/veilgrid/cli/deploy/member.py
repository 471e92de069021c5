"""``veilgrid member``: add a member to a running deployment, remove one, or leave."""

import json
from pathlib import Path

import click

from veilgrid.deploy.daily.bulletin import Request
from veilgrid.deploy.daily.transport import call_operator
from veilgrid.deploy.membership import add_member, remove_member
from veilgrid.deploy.node.supervise import nodes_here
from veilgrid.deploy.settings import read_settings
from veilgrid.errors import Finding, InputError

_FOLDER = click.argument(
    "folder", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path)
)
_SEED = click.option(
    "--seed", type=int, expose_value=False, help="Ignored: this command uses no randomness."
)
_JSON = click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")


@click.group()
def member() -> None:
    """Change the members of a running deployment, from the next gate closure on."""


@member.command()
@_FOLDER
@click.argument("request", type=click.Path(path_type=Path))
@_SEED
@_JSON
def add(folder: Path, request: Path, as_json: bool) -> int:
    """Approve REQUEST, which a new member made with `veilgrid join`; DIR is the operator's."""
    entry, bundle = add_member(folder, request)
    if as_json:
        click.echo(json.dumps({"node": entry.node, "buses": entry.buses, "bundle": str(bundle)}))
    else:
        click.echo(f"{entry.node} runs {', '.join(entry.buses)} from the next gate closure on")
        click.echo(f"wrote {bundle}: send it back; `veilgrid join DIR FILE --up` takes it in")
    return 0


@member.command()
@_FOLDER
@click.argument("node")
@_SEED
@_JSON
def remove(folder: Path, node: str, as_json: bool) -> int:
    """Remove the site process NODE; DIR is the operator's folder."""
    _report([remove_member(folder, node).node], as_json=as_json)
    return 0


@member.command()
@_FOLDER
@_SEED
@_JSON
def leave(folder: Path, as_json: bool) -> int:
    """Tell the operator that the sites of DIR leave the community. Your files stay as they are."""
    processes = [read_settings(path) for path in nodes_here(folder)]
    sites = [one for one in processes if one.me.role == "site" and one.deployment.bulletin_port]
    if not sites or any(one.me.role == "operator" for one in processes):
        problem = "is not a member's folder of a deployment with daily inputs"
        raise InputError([Finding(str(folder), problem, "see docs/member.md")])
    for settings in sites:
        if error := call_operator(settings, Request(kind="leave")).error:
            raise InputError([Finding(settings.me.node, f"cannot leave: {error}")])
    _report([settings.me.node for settings in sites], as_json=as_json)
    return 0


def _report(nodes: list[str], *, as_json: bool) -> None:
    text = f"{', '.join(nodes)} is no longer a member from the next gate closure on"
    click.echo(json.dumps({"removed": nodes}) if as_json else text)
