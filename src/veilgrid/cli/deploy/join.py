"""``veilgrid join``: take part in a deployment of several organisations with keys of one's own."""

import json
from pathlib import Path

import click

from veilgrid.deploy.enrolment import make_request, take_in, told
from veilgrid.deploy.member_data import kept_notices
from veilgrid.deploy.mqtt import broker_at
from veilgrid.deploy.service_files import write_services
from veilgrid.deploy.settings import ROLES, Role, read_settings
from veilgrid.errors import Finding, InputError

_ASKED = tuple(role for role in ROLES if role not in ("coordinator", "site"))


@click.command()
@click.argument("folder", metavar="DIR", type=click.Path(path_type=Path))
@click.argument("bundle", required=False, type=click.Path(path_type=Path))
@click.option(
    "--role",
    "roles",
    multiple=True,
    type=click.Choice(_ASKED),
    help="Role of a process to run; may be repeated.",
)
@click.option("--bus", "buses", multiple=True, help="Bus of one of your sites; may be repeated.")
@click.option("--name", help="Organisation name. Default: the folder's name.")
@click.option(
    "--host",
    default="127.0.0.1",
    help="Address at which others reach your processes. Default: 127.0.0.1.",
)
@click.option("--base-port", default=47_000, help="First port; others follow. Default: 47000.")
@click.option("--mqtt", metavar="HOST[:PORT]", help="With BUNDLE: the broker of your devices.")
@click.option("--up", "starts", is_flag=True, help="Start the processes at once, as `up DIR` does.")
@click.option("--seed", type=int, help="Ignored: keys always come from system randomness.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def join(
    folder: Path,
    bundle: Path | None,
    roles: tuple[Role, ...],
    buses: tuple[str, ...],
    name: str | None,
    host: str,
    base_port: int,
    mqtt: str | None,
    starts: bool,
    seed: int | None,  # noqa: ARG001 - part of the contract
    as_json: bool,
) -> int:
    """Generate keys in DIR and a request to join; later, install the operator's reply BUNDLE.

    The request goes to the operator; private keys stay in DIR. A bundle never changes your data.

    Examples:
      veilgrid join coop --role party --bus farm --bus mill --host 10.0.0.2

      veilgrid join coop coop.bundle --up
    """
    if bundle is None:
        if starts or mqtt:
            option = "--up" if starts else "--mqtt"
            raise InputError([Finding(option, "needs BUNDLE", "first send the request")])
        organisation = name or folder.absolute().name
        path = make_request(folder, organisation, roles, buses, host, base_port)
        if as_json:
            click.echo(json.dumps({"request": str(path)}))
        else:
            click.echo(f"wrote {path}: send it to the operator (`init --request` or `member add`)")
            click.echo(f"private keys stay in {folder / 'keys'}; give them to nobody")
        return 0
    if roles or buses:
        raise InputError([Finding("--role, --bus", "are for the request", "leave them out")])
    entries = take_in(folder, bundle)
    if mqtt:
        _connect_devices(folder, [one.node for one in entries if one.role == "site"], mqtt)
    for notice in kept_notices(folder):
        click.echo(notice, err=True)
    write_services(folder, [one.node for one in entries], folder.absolute())
    if as_json:
        click.echo(told(entries, folder))
    else:
        listed = ", ".join(one.node for one in entries)
        click.echo(f"{folder} runs {listed}; `veilgrid up {folder}` starts them")
    if not starts:
        return 0
    from veilgrid.deploy.node.supervise import run_host

    return run_host(folder, (), lambda text: click.echo(text, err=True))


def _connect_devices(folder: Path, nodes: list[str], address: str) -> None:
    """Add the broker to the file of each site process; an existing entry is never replaced."""
    broker_at(address, None, None, None)
    paths = [folder / "nodes" / f"{node}.toml" for node in nodes]
    if not paths or not read_settings(paths[0]).deployment.closes:
        raise InputError([Finding("--mqtt", "is for a site process that plans every day")])
    for path in paths:
        present = read_settings(path).file.mqtt
        if present is None:
            with path.open("a", encoding="utf-8") as file:
                file.write(f"\n[mqtt]\nbroker = {json.dumps(address)}\n")
        elif present.broker != address:
            raise InputError([Finding(str(path), f"names the broker {present.broker}", "edit it")])
