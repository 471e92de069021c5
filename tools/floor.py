"""What rounds, octets and kernels alone would take, beside what secure computation does take.

python tools/floor.py [SCENARIO]

Three parties are processes on this machine. A round that says one word and a megabyte that is
only signed, sent and checked are timed; kernels are the compiled ones and AES, timed by a profile
of all parties in one process and shared among the processors. The rest is Python around them.
"""

import cProfile
import os
import pstats
import sys
from collections.abc import Callable
from statistics import median

from veilgrid.deploy.sealed_processes import run_sealed
from veilgrid.grid.folders import open_scenario
from veilgrid.grid.lindistflow import Limits
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.prss import derive_keys, keyring_of
from veilgrid.mpc.workload import Workload, lockstep, program_of
from veilgrid.runtime.tuning import tune
from veilgrid.sealed.day import plan_sealed
from veilgrid.secret import SystemRandomness
from veilgrid.study.bench_mpc import measured

RUNS = 5
KERNELS = ("_prime.py", "_binary.py", "_gates.py", "_storage_pass.py", "CipherContext")


def typical(kind: str, count: int) -> dict[str, float]:
    """Return the run of a workload that takes the median time."""
    runs = [measured(Workload(kind, count, 1), 3) for _ in range(RUNS)]
    return sorted(runs, key=lambda run: run["seconds"])[RUNS // 2]


def in_kernels(work: Callable[[], object]) -> float:
    """Return the seconds that kernels take of some work, if all processors share them."""
    profile = cProfile.Profile()
    profile.runcall(work)
    rows = pstats.Stats(profile).stats.items()  # type: ignore[attr-defined]
    own = [row[2] for (file, _, name), row in rows if any(one in file + name for one in KERNELS)]
    return sum(own) / min(os.cpu_count() or 1, 3)


def workload_kernels(kind: str, count: int) -> float:
    """Return the same of a workload."""
    keys = derive_keys(3, 1, b"floor")
    programs = {k: program_of(Workload(kind, count, 1), k) for k in (1, 2, 3)}

    def work() -> None:
        engines = {k: Engine(keyring_of(k, 3, 1, keys, b""), lambda: bytes(32)) for k in programs}
        lockstep([programs[k](engines[k]) for k in programs])

    return median(in_kernels(work) for _ in range(RUNS))


def main() -> None:
    """Print a row for each work."""
    tune()
    empty, full = typical("rounds", 1000), typical("megabytes", 50)
    a_round = empty["seconds"] / empty["rounds"]
    an_octet = (full["seconds"] - full["rounds"] * a_round) / full["octets"]
    print(f"an empty round: {1e3 * a_round:.2f} ms; a MB a party: {1e9 * an_octet:.1f} ms")
    print("| work | rounds, s | octets, s | kernels, s | together, s | measured, s |")

    def row(what: str, rounds: float, octets: float, kernels: float, seconds: float) -> None:
        parts = rounds * a_round, octets * an_octet, kernels
        print(
            "|", " | ".join([what, *(f"{one:.2g}" for one in (*parts, sum(parts), seconds))]), "|"
        )

    for kind in ("weighted-sum", "comparisons"):
        run = typical(kind, 10_000)
        row(kind, run["rounds"], run["octets"], workload_kernels(kind, 10_000), run["seconds"])
    day = open_scenario(*sys.argv[1:]).day()
    limits = Limits.of(day.network)
    sealed = run_sealed(day, limits)
    kernels = in_kernels(lambda: plan_sealed(day, limits, randomness=SystemRandomness()))
    row(day.name, sealed.rounds, sealed.octets_a_party, kernels, sealed.seconds)


if __name__ == "__main__":
    main()
