"""What processes of any deployment on disk have in common on a day [deploy 3]."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

import numpy as np

from veilgrid.attest.evidence import Provider
from veilgrid.deploy.node.serve import Part
from veilgrid.deploy.settings import SCHEMES, ProcessEntry, Settings
from veilgrid.errors import Finding, InputError, SetupError
from veilgrid.grid.network import Floats
from veilgrid.grid.site import Site
from veilgrid.ledger.day.client import LedgerAgreement
from veilgrid.machine import Machine

SEALED_ROLES: Final = frozenset({"operator", "party", "site", "validator"})


@dataclass(slots=True)
class Work:
    """A part, and what its owner may read when the day has ended.

    Attributes
    ----------
    plan
        Of a process of sites: what each of its own sites does, pays and costs; else empty.
    files
        What else it leaves, by the end of the name; else empty.
    buses
        Names of all buses in the network's order, for the sites that a sealed day excludes.
    """

    part: Part
    plan: Callable[[], list[dict[str, Any]]] = list
    files: Callable[[], dict[str, bytes]] = dict
    machines: list[Machine] = field(default_factory=list)
    buses: Sequence[str] = ()


def check(
    settings: Settings, names: Sequence[str], roles: frozenset[str], *, is_flexible: bool
) -> None:
    """Refuse a directory that does not fit the buses of its day, and roles without work.

    Raises
    ------
    InputError
        All that does not fit.
    SetupError
        The scheme has nothing to do for this process.
    """
    findings = list(_findings(settings, names))
    if not is_flexible:
        problem = "no site has a choice"
        findings.append(Finding(settings.deployment.scenario, problem, "there is nothing to plan"))
    if findings:
        raise InputError(findings)
    scheme, role = settings.deployment.scheme, settings.me.role
    if role not in roles:
        raise SetupError(
            f"a {scheme} day has nothing to do for a process of role {role}: "
            f"it is run by processes of role {', '.join(sorted(roles))}"
        )


def _findings(settings: Settings, names: Sequence[str]) -> Iterator[Finding]:
    where, deployment = str(settings.deployment_path), settings.deployment
    if deployment.scheme not in SCHEMES:
        problem = f"is {deployment.scheme!r}"
        yield Finding(f"{where}, key scheme", problem, f"one of {', '.join(SCHEMES)}")
    owned = {bus for one in deployment.process for bus in one.buses}
    for bus in sorted(owned - set(names)):
        problem = f"bus {bus} is not in scenario {deployment.scenario}"
        yield Finding(f"{where}, key buses", problem, "make the folder anew with `veilgrid init`")
    for bus in [name for name in names if name not in owned]:
        problem = f"no process runs the edge device of bus {bus}"
        yield Finding(f"{where}, key buses", problem, "add it with `veilgrid key new --role site`")
    present = {str(one.role) for one in deployment.process}
    needed = {"masked": ("validator", "worker"), "sealed": ("party",)}
    for role in needed.get(deployment.scheme, ()):
        if role not in present:
            problem = f"no process of role {role}, which a {deployment.scheme} day needs"
            yield Finding(where, problem, "make the folder anew with `veilgrid init`")


def names_of(settings: Settings, role: str) -> tuple[str, ...]:
    """Return the processes of a role, in the directory's order."""
    return tuple(one.node for one in settings.deployment.process if one.role == role)


def groups_of(settings: Settings) -> dict[str, str]:
    """Return which process runs the edge device of each bus."""
    return {bus: one.node for one in settings.deployment.process for bus in one.buses}


def _key(one: ProcessEntry) -> bytes:
    return bytes.fromhex(one.verify_key)


def agreement_in(
    settings: Settings, name: str, buses: Sequence[str], flexible: Sequence[int]
) -> LedgerAgreement:
    """Return who takes part in a day on a ledger; the same from every process's files.

    ``flexible`` are the numbers of the buses with a choice.
    """
    return LedgerAgreement(
        day=day_of(settings, name),
        operator=names_of(settings, "operator")[0],
        validators=names_of(settings, "validator"),
        workers=names_of(settings, "worker"),
        buses=tuple(buses),
        flexible=tuple(flexible),
        groups=groups_of(settings),
        keys={one.node: _key(one) for one in settings.deployment.process},
        is_attested=settings.deployment.attested,
        has_engine=settings.deployment.ledger == "cometbft",
    )


def ordered(part: Part, settings: Settings, agreement: LedgerAgreement) -> Part:
    """Return a process's part, with the engine that orders its ledger if it needs one.

    Raises
    ------
    SetupError
        The engine, or what speaks to it, is not installed.
    """
    if not agreement.has_engine or settings.me.role != "validator":
        return part
    try:
        from veilgrid.deploy.cometbft.validator import beside_engine
    except ImportError:
        raise SetupError("a ledger on CometBFT needs the extra veilgrid[cometbft]") from None
    return beside_engine(part, settings, agreement)


def provider_of(settings: Settings) -> Provider:
    """Return what makes a process's evidence.

    Raises
    ------
    SetupError
        The deployment asks for evidence, and this process has nothing to make it with.
    """
    provider = settings.hardware_provider() or settings.provider()
    if provider is None:
        raise SetupError(
            f"{settings.deployment_path} says attested = true, but {settings.path} names no "
            "software_root and has no [hardware] table; see docs/protocols/attestation.md 9"
        )
    return provider


def planned(
    site: Site,
    x: Floats | None,
    base_mva: float,
    *,
    payment: float | None,
    cost_alone: float | None,
) -> dict[str, Any]:
    """Write what one site's devices do; ``x`` (variable,) is None if it is not known.

    ``kept`` is for the process itself: from there the rest of the day is planned again.
    """
    told: dict[str, Any] = {
        "site": str(site.name),
        "payment": None if payment is None else round(payment, 6),
        "cost": None if x is None else site.cost(x),
        "cost_alone": cost_alone,
        "devices": [],
    }
    if x is None:
        return told
    told["kept"] = {name: a.tolist() for name, a in _kept(site, x)}
    count = site.interval_count
    for name in dict.fromkeys(span.device for span in site.spans):
        own = [span for span in site.spans if span.device == name]
        columns = slice(own[0].start, own[-1].start + count)
        power = np.asarray(site.inject_p[:, columns] @ x[columns]) * base_mva
        does = {"device": name, "kind": own[0].kind, "p_mw": [round(float(p), 9) for p in power]}
        for span in own:
            if span.group == "energy":
                energy = x[span.start : span.start + count] * base_mva
                does["energy_mwh"] = [round(float(e), 9) for e in energy]
        told["devices"].append(does)
    return told


def _kept(site: Site, x: Floats) -> list[tuple[str, Floats]]:
    return [("x", np.asarray(x)), ("load_p", site.load_p), ("load_q", site.load_q)]


def day_of(settings: Settings, name: str) -> str:
    """Return the name of this run of a day."""
    run = settings.deployment.run
    if settings.turn is not None:
        name = f"{name} on {settings.turn.name}"
    return name if run == 1 else f"{name} run {run}"


def session_of(settings: Settings, name: str) -> bytes:
    """Return a name of the day that binds who takes part, from the directory alone."""
    digest = hashlib.sha256(settings.deployment_path.read_bytes()).hexdigest()
    return f"{day_of(settings, name)} {digest}".encode()
