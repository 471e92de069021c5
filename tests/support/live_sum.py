"""Run a few slots of the live signal and one plan's sums in memory, and print what they cost.

Usage: python -m tests.support.live_sum SITES [--parties 4]

The services are those of a deployment. Each message is charged for its framing, TLS and TCP too.
"""

import argparse
import time
from collections import Counter

from tests.support.sum_services import INTERVALS, SumServices
from veilgrid.deploy.service.sums.messages import AttemptMessage

SLOTS = 4
"""With four parties, each is on standby in one of these slots."""
OVERHEAD_BYTES = 100


def measure(site_count: int, party_count: int) -> dict[str, float]:
    """Return a slot's rounds and CPU seconds, and the most bytes that a party sends in a day."""
    services = SumServices([f"home-{k}" for k in range(site_count)], party_count)
    rounds, overhead = set(), Counter()

    def count(sender, send):
        overhead[sender] += OVERHEAD_BYTES
        if isinstance(send.message, AttemptMessage):
            rounds.add(getattr(send.message.message, "round", 0))
        return send

    def most_bytes(seconds: float) -> int:
        services.bytes_sent.clear()
        overhead.clear()
        services.run(seconds)
        return max(services.bytes_sent[party] + overhead[party] for party in services.parties)

    services.tamper = count
    for inputs in services.inputs.values():
        inputs.load_plan()
    plan_bytes = most_bytes(9) * 96 / INTERVALS  # A day usually has 96 intervals.
    services.go_live()
    start_s = time.process_time()
    live_bytes = most_bytes(60 * SLOTS)
    assert all(len(one.signals) == SLOTS and one.sums for one in services.inputs.values())
    return {
        "rounds": max(rounds) + 1,
        "cpu_s": (time.process_time() - start_s) / SLOTS,
        "bytes_per_day": plan_bytes + live_bytes * 1440 / SLOTS,
    }


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sites", type=int)
    parser.add_argument("--parties", type=int, default=4)
    options = parser.parse_args()
    cost = measure(options.sites, options.parties)
    print(
        f"a slot takes {cost['rounds']} rounds and {cost['cpu_s']:.2f} CPU s for all processes; "
        f"a party sends {cost['bytes_per_day'] / 1e9:.2f} GB a day"
    )
