"""What rounds, octets and kernels alone would take, beside what secure computation does take.

python tools/floor.py [SCENARIO]

Three parties are processes on this machine. A round that says one word and a megabyte that is
only signed, sent and checked are timed; kernels are the compiled ones and AES, timed by a profile
of all parties in one process and shared among the processors, as are the signatures of sites'
messages. The rest is Python around them. The sealed day is also cut off after fewer iterations, and
certified as it is then: no coordination that needs so many takes less.
"""

import cProfile
import os
import pstats
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from statistics import median

from nacl.signing import VerifyKey

from veilgrid.bench.mpc import measured
from veilgrid.coordination.public.public_day import SETTINGS
from veilgrid.deploy.local.sealed import run_sealed
from veilgrid.grid.lindistflow import Limits
from veilgrid.mpc.engine import Engine
from veilgrid.mpc.inputs import client
from veilgrid.mpc.prss import derive_keys, keyring_of
from veilgrid.mpc.session.workload import Workload, lockstep, program_of
from veilgrid.runtime.gc_tuning import tune
from veilgrid.scenario.folders import open_scenario
from veilgrid.sealed.scheme import plan_sealed
from veilgrid.secret import Secret, SystemRandomness
from veilgrid.signature import Signer, canonical

RUNS = 5
CUT_OFF = (25, 1)
KERNELS = (
    "_prime.py",
    "_binary.py",
    "_gates.py",
    "_storage_pass.py",
    "CipherContext",
    "ciphers.create",
)
MESSAGE = (client.__file__, "_message")
PROCESSORS = min(os.cpu_count() or 1, 3)


def typical(kind: str, count: int, *, is_continued: bool = False) -> dict[str, float]:
    """Return the run of a workload that takes the median time."""
    runs = [measured(Workload(kind, count, 1, is_continued), 3) for _ in range(RUNS)]
    return sorted(runs, key=lambda run: run["seconds"])[RUNS // 2]


def a_message() -> float:
    """Return the seconds in which a site signs a message and three parties check that."""
    signer, count = Signer(Secret(bytes(32))), 1000
    key, began = VerifyKey(signer.verify_key), time.perf_counter()
    for number in range(count):
        signature = signer.sign("floor", b"%d" % number)
        for _ in range(3):
            key.verify(canonical("floor", b"%d" % number), signature)
    return (time.perf_counter() - began) / count


def in_kernels(work: Callable[[], object]) -> tuple[float, float]:
    """Return the seconds of some work in kernels and in sites' signatures, on all processors."""
    profile = cProfile.Profile()
    profile.runcall(work)
    rows = pstats.Stats(profile).stats.items()  # type: ignore[attr-defined]
    own = [row[2] for (file, _, name), row in rows if any(one in file + name for one in KERNELS)]
    sent = sum(row[0] for (file, _, name), row in rows if (file, name) == MESSAGE)
    return sum(own) / PROCESSORS, sent * a_message() / PROCESSORS


def workload_kernels(kind: str, count: int) -> float:
    """Return the same of a workload."""
    keys = derive_keys(3, 1, b"floor")
    programs = {k: program_of(Workload(kind, count, 1), k) for k in (1, 2, 3)}

    def work() -> None:
        engines = {k: Engine(keyring_of(k, 3, 1, keys, b""), lambda: bytes(32)) for k in programs}
        lockstep([programs[k](engines[k]) for k in programs])

    return median(in_kernels(work)[0] for _ in range(RUNS))


def main() -> None:
    """Print a row for each work."""
    tune()
    empty, full = typical("rounds", 1000), typical("megabytes", 50)
    a_round = empty["seconds"] / empty["rounds"]
    an_octet = (full["seconds"] - full["rounds"] * a_round) / full["octets"]
    print(f"an empty round: {1e3 * a_round:.2f} ms; a MB a party: {1e9 * an_octet:.1f} ms")
    print("| work | rounds, s | octets, s | kernels, s | sites, s | together, s | measured, s |")

    def row(
        what: str, rounds: float, octets: float, kernels: tuple[float, float], seconds: float
    ) -> None:
        parts = rounds * a_round, octets * an_octet, *kernels
        print(
            "|", " | ".join([what, *(f"{one:.2g}" for one in (*parts, sum(parts), seconds))]), "|"
        )

    for kind in ("weighted-sum", "comparisons"):
        kernels = workload_kernels(kind, 10_000), 0.0
        for what, is_continued in ((kind, False), (f"{kind}, continued", True)):
            run = typical(kind, 10_000, is_continued=is_continued)
            row(what, run["rounds"], run["octets"], kernels, run["seconds"])
    day = open_scenario(*sys.argv[1:]).day()
    limits = Limits.of(day.network)
    for most in (SETTINGS.iteration_count_max, *CUT_OFF):
        settings = replace(SETTINGS, iteration_count_max=most)
        sealed = run_sealed(day, limits, settings=settings)
        plan = partial(plan_sealed, day, limits, settings=settings, randomness=SystemRandomness())
        what = f"{day.name}, to iteration {len(sealed.coordination.history)}"
        row(what, sealed.rounds, sealed.octets_a_party, in_kernels(plan), sealed.seconds)


if __name__ == "__main__":
    main()
