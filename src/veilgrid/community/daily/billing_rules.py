"""The billing rules of ``deployment.toml``, for the bill and for plan and control."""

from typing import Any

from veilgrid.billing.terms_input import currency_of, parse_amount, parse_community_price
from veilgrid.community.deployment_file import DeploymentFile
from veilgrid.control.terms import SharingRules


def billing_rules(deployment: DeploymentFile) -> dict[str, Any]:
    """Return the fields of the billing terms that ``deployment.toml`` fixes.

    Raises
    ------
    InputError
        An amount lacks its unit or is out of range.
    """
    currency = currency_of(deployment.community_price, deployment.currency)
    price, rule = parse_community_price(deployment.community_price, currency, "community_price")
    return {
        "community": deployment.name,
        "currency": currency,
        "key": deployment.sharing_key,
        "community_price": price,
        "price_rule": rule,
        "network_fee": parse_amount(deployment.network_fee, "network_fee", currency, per_kwh=True),
        "membership_fee": parse_amount(
            deployment.membership_fee, "membership_fee", currency, per_kwh=False
        ),
        "vat_percent": deployment.vat_percent,
        "shared_only": deployment.shared_only,
        "separate_directions": deployment.separate_directions,
        "power_max_kw": deployment.member_power_max_kw,
    }


def sharing_rules(deployment: DeploymentFile) -> SharingRules:
    """Return the billing rules as far as plan and control have to know them.

    A deployment that does not bill gets the default rules.
    """
    if not deployment.community_price:
        return SharingRules()
    rules = billing_rules(deployment)
    return SharingRules(
        price=rules["price_rule"] or rules["community_price"],
        network_fee=rules["network_fee"],
        key=deployment.sharing_key,
        may_share_grid_energy=deployment.share_grid_energy,
    )
