"""Bill a synthetic month on shares and print what it costs a party.

Usage: python -m tests.support.billing_month KEY MEMBERS
"""

import sys

import numpy as np

from tests.support.billing_oracle import as_array, community_terms
from veilgrid.billing.run_local import run_on_shares
from veilgrid.billing.totals import compute_totals


def synthetic_month(members, days=31):
    """Return net demand in kWh by quarter hour; every third home has PV."""
    random = np.random.default_rng(0)
    hour = np.arange(96 * days) % 96 / 4
    load = random.lognormal(-2.6, 0.7, (members, len(hour))) * (1 + (hour > 17))
    sun = np.sin((hour - 6) / 14 * np.pi).clip(min=0) * random.uniform(0.2, 1, days).repeat(96)
    size = random.uniform(0.5, 1.5, members) * (np.arange(members) % 3 == 0)
    return (load - size[:, None] * sun).round(3)


def main(key, members):
    terms, readings = community_terms(synthetic_month(members), key)
    run = run_on_shares(terms, readings, None, 3)
    error = np.abs(as_array(run.result.totals) - as_array(compute_totals(terms, readings))).max()
    parties = [process for process in run.processes if process.node.startswith("party")]
    print(
        f"{key}, {members} members: {max(p.processor_seconds for p in parties):.1f} CPU s, "
        f"{max(p.peak_memory_octets for p in parties) / 1e6:.0f} MB peak and "
        f"{max(p.octets_sent for p in parties) / 1e6:.0f} MB sent per party; "
        f"{max(p.seconds for p in parties):.0f} s elapsed; largest error {error:.0e}"
    )


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
