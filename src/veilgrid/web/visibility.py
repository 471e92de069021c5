"""Describe which of a member's data the other participants can see; see docs/privacy.md.

A *member* is a customer of the energy community, and its *site* is the loads and devices at one
bus. The community's *operator* keeps the list of members and settles their payments.

The ``sealed`` scheme plans on secret shares (MPC), and up to ``degree`` of its parties may collude.
The ``masked`` scheme only obfuscates the problems that it sends to third-party solvers, which are
called workers, and the validators of a ledger check their solutions.
"""

from collections import Counter
from collections.abc import Sequence

import msgspec

from veilgrid.billing.terms import BillingTerms
from veilgrid.community.settings import DeploymentFile
from veilgrid.control.signal import NOISE_KW, PERIOD_S
from veilgrid.plan.schemes import uses_mpc


class Observer(msgspec.Struct, frozen=True):
    """A role in the community, with what it can and cannot see of a member.

    ``description`` explains the role, and ``caveat`` says how it could learn more by cheating.
    """

    who: str
    sees: str
    does_not_see: str = ""
    description: str = ""
    caveat: str = ""


class Visibility(msgspec.Struct, frozen=True):
    """The observers of a member, and the ways in which this deployment weakens its privacy."""

    observers: list[Observer]
    warnings: list[str]


_SEALED_OPERATOR = Observer(
    "The operator",
    "The same, and your planned payment for each day, which suggests your daily energy. It "
    "also sees the totals on your statements, and any data that it used to set up your "
    "site. If it receives the grid operator's meter files for your meter, it sees all your "
    "readings, and so when you use energy.",
    "Your plans and the readings of your devices, as long as the operator is honest.",
    caveat="A dishonest operator can single out your demand by inventing members, if it gets the "
    "approvals that a new member needs. Your plans and your log show who joined or was left out.",
)
_HOSTING_OPERATOR = Observer("The operator", "Everything, because your site runs on its host.")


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
            "At least one of your statements was not computed by the computing parties. Whoever "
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
    observers = _sealed_observers(count, degree, is_operator_host=is_operator_host)
    if deployment.service_offset:  # Real-time (live) control is on.
        observers.append(_live_observer(deployment))
        if deployment.signal_noise_kw < NOISE_KW or deployment.signal_period_s < PERIOD_S:
            warnings.append(
                "This community's live signal has less noise or comes more often than by default, "
                "so it says more about the members' demand."
            )
        if not is_operator_host and (deployment.hosted_members or deployment.partial_meter_files):
            warnings.append(
                "The operator supplies the meter readings of some members. If it invents them, "
                "your totals can show it some of your own readings. If the grid operator's files "
                "include your meter, it sees all of them."
            )
    return Visibility(observers, warnings)


def _live_observer(deployment: DeploymentFile) -> Observer:
    return Observer(
        "During live control",
        f"Every {deployment.signal_period_s:g} seconds, the computing parties and the members see "
        "one price signal for the whole group, which is computed with "
        f"{deployment.signal_noise_kw:g} kW of noise. Over some minutes, a member can work out the "
        "group's total demand from it. They also see the group's expected totals for each day. If "
        "you drop out or join, your part in the signal changes gradually over half an hour.",
        "Your own readings, unless all the other members of the group pool theirs. In a group of "
        "three, that takes only two members.",
    )


def _sealed_observers(party_count: int, degree: int, *, is_operator_host: bool) -> list[Observer]:
    return [
        Observer(
            "Other members",
            "Whether you take part, your kinds of devices, the rough range of your flexible "
            "power, and totals of the whole community. A total over only one or two sites can "
            "reveal their demand.",
            "Your schedules, forecasts, meter readings and payments.",
        ),
        _HOSTING_OPERATOR if is_operator_host else _SEALED_OPERATOR,
        Observer(
            f"The {party_count} computing parties",
            "The same as other members. Each also gets one piece of your data, which looks random.",
            f"The data themselves, unless {degree + 1} or more of them combine their pieces.",
            description="These servers compute the plans and bills together. They should be run "
            "by independent organisations.",
        ),
    ]


def _masked_observers() -> list[Observer]:
    return [
        Observer("Other members", "Your planned payment for each day."),
        Observer("The operator", "Your planned demand in every interval, your costs and payments."),
        Observer(
            "Workers and validators",
            "Your schedules, forecasts and battery data. Masking is not encryption.",
            description="These servers compute the plans and check them.",
        ),
    ]
