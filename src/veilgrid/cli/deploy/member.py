"""``veilgrid member``: invite, add and remove members of a running deployment, or leave it.

A *deployment* is the set of processes that run an energy community, and its *operator* keeps the
list of members. A member runs a *site process* for the loads and devices at its buses. It joins
with an *invitation*, a one-time credential, or sends a certificate *request* and installs the
*bundle* of certificates and configuration that comes back. The JSON key ``remarks`` holds warnings.
"""

import json
import time
from datetime import datetime
from pathlib import Path

import click

from veilgrid.deploy.members.add_device import add_device
from veilgrid.deploy.members.invitations import VALID_DAYS, encode_invitation
from veilgrid.deploy.members.leave import leave_community
from veilgrid.deploy.members.membership import (
    add_member,
    has_joined_before,
    invite_members,
    remove_member,
    unused_name,
)
from veilgrid.deploy.node.supervise import local_node_files
from veilgrid.deploy.settings import Settings, read_settings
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
    """Change the members of a running deployment, from the next planning run on."""


@member.command()
@_FOLDER
@click.argument("buses", metavar="BUS...", nargs=-1, required=True)
@click.option("--name", help="Invite one member with this name for all the buses.")
@click.option(
    "--valid-days",
    default=VALID_DAYS,
    type=click.FloatRange(0, 3650, min_open=True),
    help="Days for which an invitation can be used. Default: 14.",
)
@_SEED
@_JSON
def invite(
    folder: Path, buses: tuple[str, ...], name: str | None, valid_days: float, as_json: bool
) -> int:
    """Approve a new member for each BUS, and print the command with which it joins.

    DIR is the operator's folder. An invitation works once, for whoever uses it first, so send it
    privately. A new invitation with the same name replaces the old one.

    Example:
      veilgrid member invite dso home-2 home-3
    """
    buses_by_name = {name: buses} if name else {unused_name(folder, bus): (bus,) for bus in buses}
    invitations = invite_members(folder, buses_by_name, time.time() + 86_400 * valid_days)
    if name and has_joined_before(folder, name):
        click.echo(
            f"warning: {name} was a member before, and its account continues; "
            "give a new tenant another --name",
            err=True,
        )
    tokens = {invitation.name: encode_invitation(invitation) for invitation in invitations}
    if as_json:
        click.echo(json.dumps({"invitations": tokens}))
        return 0
    click.echo(
        f"Send each member its command privately; it works for {valid_days:g} days.", err=True
    )
    for member_name, token in tokens.items():
        click.echo(f"veilgrid join {member_name} --invitation {token} --up")
    return 0


@member.command()
@_FOLDER
@click.argument("request", type=click.Path(path_type=Path))
@_SEED
@_JSON
def add(folder: Path, request: Path, as_json: bool) -> int:
    """Approve a new member's REQUEST from `veilgrid join`; DIR is the operator's folder."""
    entry, bundle = add_member(folder, request)
    if as_json:
        click.echo(json.dumps({"node": entry.node, "buses": entry.buses, "bundle": str(bundle)}))
    else:
        click.echo(f"{entry.node} runs {', '.join(entry.buses)} from the next planning run on")
        click.echo(f"wrote {bundle}: send it back; `veilgrid join DIR FILE --up` installs it")
    return 0


@member.command()
@_FOLDER
@click.argument("node")
@_SEED
@_JSON
def remove(folder: Path, node: str, as_json: bool) -> int:
    """Remove NODE, which is a member's name or its site process; DIR is the operator's folder."""
    _report([remove_member(folder, node).node], as_json=as_json)
    return 0


@member.command()
@_FOLDER
@_SEED
@_JSON
def leave(folder: Path, as_json: bool) -> int:
    """Tell the operator that the sites of DIR leave the community. Your files stay as they are."""
    sites = _member_sites(folder)
    for settings in sites:
        leave_community(settings)
    _report([settings.me.node for settings in sites], as_json=as_json)
    return 0


@member.command()
@_FOLDER
@click.argument("buses", metavar="BUS...", nargs=-1, required=True)
@click.option(
    "--url",
    default="http://127.0.0.1:8383/",
    help="Address at which members reach `veilgrid serve DIR --statements`. "
    "Default: http://127.0.0.1:8383/.",
)
@click.option(
    "--since",
    type=click.DateTime(["%Y-%m-%d"]),
    metavar="DATE",
    help="Show only statements that begin on or after this day, as for a new tenant. "
    "Default: as for the earlier link of the bus, or else all.",
)
@click.option("--revoke", is_flag=True, help="End the links instead of creating new ones.")
@_SEED
@_JSON
def link(
    folder: Path,
    buses: tuple[str, ...],
    url: str,
    since: datetime | None,
    revoke: bool,
    as_json: bool,
) -> int:
    """Print a private link to the statements of each BUS of a member without a computer.

    DIR is the operator's folder. A link is shown only once, and ends the earlier link of its bus.

    Example:
      veilgrid member link dso home-2 --url https://bills.example.org/
    """
    from veilgrid.deploy.service.billing.links import create_links, operator_settings, revoke_links

    operator = operator_settings(folder)
    if revoke:
        revoke_links(operator, buses)
        text = f"the link of {', '.join(buses)} no longer works"
        click.echo(json.dumps({"revoked": buses}) if as_json else text)
        return 0
    tokens = create_links(operator, buses, since.date() if since else None)
    links = {bus: f"{url.partition('#')[0].rstrip('/')}/#{token}" for bus, token in tokens.items()}
    if as_json:
        click.echo(json.dumps({"links": links}))
        return 0
    click.echo("Send each member its link privately. Give a new tenant's link --since.", err=True)
    for bus, address in links.items():
        click.echo(f"{bus} {address}")
    return 0


@member.command("add-device")
@_FOLDER
@click.argument("device")
@click.argument("kind")
@click.argument("columns", metavar="COLUMN=VALUE...", nargs=-1)
@_SEED
@_JSON
def add_device_command(
    folder: Path, device: str, kind: str, columns: tuple[str, ...], as_json: bool
) -> int:
    """Add DEVICE of a KIND, such as battery or ev_charger, to your own devices.csv in DIR.

    The columns are those of the scenario format. With several buses, also give bus=NAME.

    Example:
      veilgrid member add-device home-2 car ev_charger charge_max_kw=11 energy_required_kwh=14
      window_start=17:00 window_end=24:00
    """
    settings, cells = _member_sites(folder)[0], {"device": device, "bus": "", "kind": kind}
    for column in columns:
        key, _, value = column.partition("=")
        if not key or not value or cells.get(key):
            raise InputError([Finding(column, "is not COLUMN=VALUE, or repeats a column")])
        cells[key] = value
    buses = settings.me.buses
    cells["bus"] = cells["bus"] or (buses[0] if len(buses) == 1 else "")
    if cells["bus"] not in buses:
        raise InputError([Finding("bus", "must be one of yours", f"give bus={' or '.join(buses)}")])
    warnings = [str(warning) for warning in add_device(settings.owner_folder, cells)]
    for warning in warnings:
        click.echo(warning, err=True)
    text = f"{device} takes part from the next planning run on"
    click.echo(json.dumps({"added": device, "remarks": warnings}) if as_json else text)
    return 0


def _member_sites(folder: Path) -> list[Settings]:
    """Return the settings of a member's site processes.

    The deployment must have *daily inputs*: its operator publishes each day's prices and members.
    """
    processes = [read_settings(path) for path in local_node_files(folder)]
    sites = [
        process
        for process in processes
        if process.me.role == "site" and process.deployment.daily_inputs_port
    ]
    if not sites or any(process.me.role == "operator" for process in processes):
        problem = "is not a member's folder of a deployment with daily inputs"
        raise InputError([Finding(str(folder), problem, "see docs/member.md")])
    return sites


def _report(nodes: list[str], *, as_json: bool) -> None:
    text = f"{', '.join(nodes)} is no longer a member from the next planning run on"
    click.echo(json.dumps({"removed": nodes}) if as_json else text)
