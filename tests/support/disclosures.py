"""The table of disclosure: everything that a community's computations open, and every note.

`tests/deploy/test_disclosure.py` compares it with the source and with the manual. After a change,
`python -m tests.support.disclosures` prints the manual's table.
"""

import ast
import re
from collections import Counter
from typing import NamedTuple


class Disclosure(NamedTuple):
    """One kind of value. ``opened_in`` has one function of the source for each call that opens."""

    label: str
    content: str
    recipients: str
    smallest_group: str
    opened_in: tuple[str, ...]


_ITERATION, _PROOFS = "sealed.iteration.", "sealed.proofs."
_PLAN = "`min_group_size` members with their own keys, or none"
_QUORUM = "two thirds of the members, and `min_group_size`"
_ONE = "one site; an honest one passes"


def _in(module: str, *functions: str) -> tuple[str, ...]:
    return tuple(f"{module}.{function}" for function in functions)


DISCLOSURES = (
    Disclosure(
        "checks of a plan's inputs",
        "whether a site's bid, states and proofs are in range, consistent and within its power",
        "parties and sites",
        _ONE,
        _in(_ITERATION + "inputs", "check_ranges")
        + _in(_ITERATION + "connection_check", "_find_beyond")
        + _in(_ITERATION + "initial_state_check", "find_out_of_bounds")
        + _in(_ITERATION + "range_check", "find_oversized_states")
        + _in(_PROOFS + "kkt", "check_assumed_ranges", "count_violations")
        + _in(_PROOFS + "report_check", "find_false_reports")
        + _in(_PROOFS + "spot_check", "_failed_relations", "_failed_relations", "_failed_amounts"),
    ),
    Disclosure(
        "binding limits",
        "which limits bind or are exceeded, and the direction of the exchange, by interval",
        "parties and sites",
        f"{_PLAN}; but the limit of a line concerns only the sites behind it",
        _in(_ITERATION + "network_step", "_find_violations", "_refine_screened", "_most_violated")
        + _in(_ITERATION + "network_step", "reveal_violated_rows", "reveal_violated_among")
        + _in(_ITERATION + "network_step", "reveal_negative")
        + _in(_ITERATION + "program", "_direction_correction")
        + _in(_PROOFS + "optimality", "_exchange_cost"),
    ),
    Disclosure(
        "progress of a plan",
        "inner products of residuals, summed over all sites, and the intervals that need another "
        "penalty",
        "parties and sites",
        _PLAN,
        _in(_ITERATION + "past_states", "reveal_squared_residual", "reveal_mixing_products")
        + _in(_ITERATION + "balance", "find_unbalanced_intervals"),
    ),
    Disclosure(
        "totals of a plan",
        "cost, gap and rent, and how many sites lose",
        "parties, sites and operator",
        _PLAN,
        _in(_ITERATION + "program", "_direction_correction", "_cost_and_gap", "site_gap_program")
        + _in(_PROOFS + "optimality", "_reveal_totals")
        + _in(_PROOFS + "make_whole", "_count_losers"),
    ),
    Disclosure(
        "violated limits",
        "whether a day is infeasible or fails the AC power flow, where, and by roughly how much",
        "parties, sites and operator",
        "as for binding limits",
        _in(_ITERATION + "network_step", "reveal_violation_amounts", "reveal_violation_amounts")
        + _in(_PROOFS + "infeasibility", "_check_gaps_and_limits")
        + _in(_PROOFS + "ac_power_flow", "_negative_locations", "_negative_locations")
        + _in(_PROOFS + "ac_power_flow", "_reveal_rounded", "_check_voltages", "_check_ratings"),
    ),
    Disclosure(
        "prices and payment",
        "a site's own prices, cost and payment, under a one-time pad",
        "that site; the operator also gets the payment",
        "one site",
        _in(_ITERATION + "inputs", "open", "open")
        + _in(_ITERATION + "program", "state_program", "ray_program")
        + _in(_PROOFS + "settlement", "_check_flow_and_pay"),
    ),
    Disclosure(
        "checks of a sum's inputs",
        "whether an offer, a summand or the operator's readings are in range",
        "parties, sites and operator",
        _ONE,
        _in("control.secure_sums", "accept_inputs", "find_violations")
        + _in("control.secure_signal", "_find_invalid")
        + _in("control.secure_reliability", "compare_day"),
    ),
    Disclosure(
        "live signal",
        "the clearing position, with noise",
        "parties, and the sites whose offer counted",
        _QUORUM,
        _in("control.secure_signal", "_open_position"),
    ),
    Disclosure(
        "day-ahead sums",
        "expected net demand, surplus and storage capacity in each interval",
        "parties, and the sites whose input counted",
        _QUORUM,
        _in("control.secure_sums", "build_program", "build_program", "build_program"),
    ),
    Disclosure(
        "operating envelopes",
        "whether a limit can be reached, the spread of the forecast error there, and two positions",
        "parties and sites",
        "all sites, with `min_group_size` members; but a line concerns only the sites behind it",
        _in("control.secure_envelopes", "envelope_program", "envelope_program")
        + _in("control.secure_sums", "open_sums_of_squares", "open_furthest_position"),
    ),
    Disclosure(
        "flexibility",
        "firm limits, a shortfall and the delivered power, all rounded",
        "parties and operator; the delivered power also sites",
        _QUORUM,
        _in("control.flexibility.firm", "_open_rounded")
        + _in("control.secure_signal", "_open_shortfall"),
    ),
    Disclosure(
        "reliability",
        "with `compare_offers`, whether a member's offers agree with the operator's readings",
        "parties, operator and that member",
        "one member",
        _in("control.reliability", "classify", "classify"),
    ),
    Disclosure(
        "checks of a bill's inputs",
        "whether a meter's readings are in range",
        "parties, operator and that member",
        _ONE,
        _in("billing.protocol", "accept_inputs") + _in("billing.program", "split"),
    ),
    Disclosure(
        "passes of a bill",
        "under the repeated key, how many passes the period needs",
        "parties",
        "three members with valid readings, or all",
        _in("billing.program", "repeat_until_stable"),
    ),
    Disclosure(
        "totals of a bill",
        "a member's energies and amounts, under a one-time pad",
        "that member and the operator",
        "one member, in a bill of three or of all",
        _in("billing.held", "compute_held") + _in("billing.protocol", "_compute", "_compute"),
    ),
    Disclosure(
        "note of a bill",
        "the addresses, supplied readings and earlier totals of one process's members, encrypted",
        "that process; the operator writes it",
        "one member",
        _in("deploy.service.billing.bill_client", "_seal"),
    ),
    Disclosure(
        "masked values",
        "nothing: a number under a random mask, and an empty message that tests a key",
        "parties",
        "none needed",
        _in("billing.rounding", "_rescale") + _in("sealed.ephemeral_keys", "_is_usable"),
    ),
)
PACKAGES = ("billing", "control", "deploy", "sealed")
_OPENERS = re.compile(
    r"open(_\w+)?|reveal_negative|not_negative|out_of_range|find_violations|add_pads|encrypt"
)


def find_openings(module: str, source: str) -> Counter[str]:
    """Return how many calls in each function of a module open shares or encrypt a note."""
    openings = Counter[str]()
    for statement in ast.parse(source).body:
        for part in statement.body if isinstance(statement, ast.ClassDef) else [statement]:
            for call in (node for node in ast.walk(part) if isinstance(node, ast.Call)):
                name = getattr(call.func, "attr", getattr(call.func, "id", ""))
                if _OPENERS.fullmatch(name) and re.search(r"mpc\b|engine\b|Box", ast.unparse(call)):
                    openings[f"{module}.{getattr(part, 'name', '')}"] += 1
    return openings


def manual_table() -> str:
    rows = [("label", "content", "recipients", "smallest group")]
    rows += [disclosure[:4] for disclosure in DISCLOSURES]
    header, *lines = (f"| {' | '.join(row)} |" for row in rows)
    return "\n".join([header, "|---|---|---|---|", *lines])


if __name__ == "__main__":
    print(manual_table())
