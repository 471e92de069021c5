"""Describe which of a member's data the other participants can see; see docs/privacy.md.

The sealed scheme computes on secret shares (MPC). The masked scheme only obfuscates the problems
that it sends to third-party solvers, which are called workers.
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from veilgrid.billing.terms import BillingTerms
from veilgrid.deploy.settings import DeploymentFile
from veilgrid.plan.schemes import uses_mpc


class Observer(msgspec.Struct, frozen=True):
    """A role in the community, with what it can and cannot see of a member."""

    who: str
    sees: str
    does_not_see: str = ""


class Visibility(msgspec.Struct, frozen=True):
    """The observers of a member, and the ways in which this deployment weakens its privacy."""

    observers: list[Observer]
    warnings: list[str]


_LIVE_OBSERVER = Observer(
    "During live control",
    "If you send live readings, the parties and the other contributing members see the group's "
    "sums every second. When you join or drop out, the change in those sums approximates your "
    "demand at that moment.",
    "Your own readings, unless all the other members of the group collude.",
)


def visibility(
    deployment: DeploymentFile, billing_terms: Sequence[BillingTerms], *, is_operator_host: bool
) -> Visibility:
    """Describe a member's privacy, given the deployment and the terms of the member's bills."""
    warnings = []
    if is_operator_host:
        warnings.append("This site runs on the operator's host, so the operator has all its data.")
    if not deployment.public_parameters_file:
        warnings.append(
            "Every process of this community reads the same scenario folder, so all participants "
            "have the devices and forecasts that it lists for you."
        )
    parties = [process for process in deployment.process if process.role == "party"]
    keys = {bytes.fromhex(party.verify_key) for party in parties}
    if any(not terms.party_keys or set(terms.party_keys) != keys for terms in billing_terms):
        warnings.append(
            "At least one of your statements was not computed by the community's parties. Whoever "
            "computed it had your meter readings for that period."
        )
    if not uses_mpc(deployment.scheme):
        return Visibility(_masked_observers(), warnings)
    hosts = Counter(party.host for party in parties)
    count = len(parties)
    degree = (count - 1) // 2 if deployment.degree is None else deployment.degree
    if (colocated_count := max(hosts.values(), default=0)) > degree:
        warnings.append(
            f"{colocated_count} of the {count} computing parties have the same host address. "
            "Whoever controls that host can reconstruct your data."
        )
    observers = _sealed_observers(count, degree)
    if deployment.service_offset:
        observers.append(_LIVE_OBSERVER)
    return Visibility(observers, warnings)


def _sealed_observers(party_count: int, degree: int) -> list[Observer]:
    return [
        Observer(
            "Other members",
            "Whether you take part, your kinds of devices, the rough range of your flexible "
            "power, and totals of the whole community. A total over only one or two sites can "
            "reveal their demand.",
            "Your schedules, forecasts, meter readings and payments.",
        ),
        Observer(
            "The operator",
            "The same, and your payment for each day, which suggests your daily energy. It also "
            "sees the totals on your statements, and any data that it used to set up your site.",
            "When you use energy, and what your devices do.",
        ),
        Observer(
            f"The {party_count} computing parties",
            "The same as other members, and random-looking shares of your data.",
            f"The data themselves, unless {degree + 1} or more of the parties collude.",
        ),
    ]


def _masked_observers() -> list[Observer]:
    return [
        Observer("Other members", "Your payment for each day, which the ledger records."),
        Observer("The operator", "Your planned demand in every interval, your costs and payments."),
        Observer(
            "Workers and validators",
            "Your schedules, forecasts and battery data. Masking is not encryption.",
        ),
    ]
