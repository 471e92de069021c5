"""Parse, validate and compare a community's rules, which are the keys of ``deployment.toml``."""

from collections.abc import Collection, Mapping
from typing import Any, TypeVar, get_args, get_origin

import msgspec

from veilgrid.admin.members.network import public_scenario
from veilgrid.billing.inputs.members import check_meters_on_all_days, read_contracts, read_shares
from veilgrid.community.billing.contracts import MEMBERS_FILE, SHARES_FILE
from veilgrid.community.daily.billing_rules import billing_rules
from veilgrid.community.daily.sources import InputsFile
from veilgrid.community.deployment_file import (
    INPUTS_FILE,
    PUBLIC_PARAMETERS_FILE,
    DeploymentFile,
    validate_deployment,
)
from veilgrid.community.log.records import Charter
from veilgrid.community.rules_upgrade import check_supported
from veilgrid.config import load
from veilgrid.errors import Finding, InputError
from veilgrid.grid.horizon import Horizon
from veilgrid.scenario.discovery import InputFile
from veilgrid.tables.reader import Diagnostics, suggest_name

T = TypeVar("T", bound=msgspec.Struct)


def with_values(record: T, texts: Mapping[str, str], prefix: str = "") -> T:
    """Return a record with values from the command line.

    Commas separate the items of a list, and a key such as ``buy.factor`` is a key of a table.

    Raises
    ------
    InputError
        Lists each key that is unknown, after ``prefix``, and each value of the wrong type.
    """
    fields = {field.encode_name: field for field in msgspec.structs.fields(record)}
    values, findings = dict[str, Any](), []
    tables: dict[str, dict[str, str]] = {}
    for key, text in texts.items():
        head, _, rest = key.partition(".")
        if (field := fields.get(head)) is None or (rest and _table_type(field.type) is None):
            choice = f"choose from {', '.join(fields)}"
            listing = choice if prefix else "`veilgrid charter show` lists the rules"
            advice = suggest_name(head, fields) or listing
            findings.append(Finding(prefix + key, "is not a rule", advice))
        elif rest:
            tables.setdefault(head, {})[rest] = text
        else:
            items = [item.strip() for item in text.split(",") if item.strip()]
            try:
                given = items if get_origin(field.type) is tuple else text
                values[field.name] = msgspec.convert(given, field.type, strict=False)
            except msgspec.ValidationError as error:
                findings.append(Finding(prefix + key, f"cannot be {text!r}", str(error)))
    if findings:
        raise InputError(findings)
    for head, inner in tables.items():
        field = fields[head]
        table = getattr(record, field.name) or _table_type(field.type)()
        values[field.name] = with_values(table, inner, f"{prefix}{head}.")
    return msgspec.structs.replace(record, **values)


def _table_type(annotation: Any) -> Any:
    """Return the record type of a field that holds a table, or None for any other field."""
    options = (annotation, *(get_args(annotation) if get_origin(annotation) is not tuple else ()))
    return next((option for option in options if hasattr(option, "__struct_fields__")), None)


def check_charter(charter: Charter) -> None:
    """Reject a charter that the log would accept, but under which nobody could plan or bill."""
    from veilgrid.sealed.public_parameters_file import PublicParametersFile

    check_supported(charter)
    public = public_scenario(charter)
    PublicParametersFile.decode(
        charter.files.get(PUBLIC_PARAMETERS_FILE, b""), PUBLIC_PARAMETERS_FILE
    )
    check_rules(charter.deployment, charter.files, public.horizon, charter.buses)
    load(charter.files.get(INPUTS_FILE, b"").decode(errors="replace"), InputsFile, INPUTS_FILE)
    customers = {str(bus.name) for bus in public.network.buses if bus.kind == "customer"}
    if unknown := [bus for bus in charter.deployment.hosted_members if bus not in customers]:
        raise InputError(Finding(f"hosted member {bus}", "is no customer's bus") for bus in unknown)


def check_rules(
    deployment: DeploymentFile,
    tables: Mapping[str, bytes],
    horizon: Horizon,
    buses: Collection[str] = (),
) -> None:
    """Reject rules or tables of contracts, by file name, with which no bill could be computed."""
    validate_deployment(deployment, "the rules")
    parties = [entry for entry in deployment.process if entry.role == "party"]
    count = len({entry.organisation or entry.node for entry in parties})
    if deployment.join_approvals > count:
        problem = f"is {deployment.join_approvals}, but only {count} organisation(s) run a party"
        advice = "lower it, or have more organisations join with --role party"
        raise InputError([Finding("join_approvals", problem, advice)])
    if not deployment.community_price:
        return
    rules, diagnostics = billing_rules(deployment), Diagnostics()
    if content := tables.get(MEMBERS_FILE):
        file = InputFile(MEMBERS_FILE, content)
        read_contracts(file, horizon, rules["key"], diagnostics, rules["currency"])
        check_meters_on_all_days(file, horizon, buses)
    if content := tables.get(SHARES_FILE):
        read_shares(InputFile(SHARES_FILE, content), diagnostics)
