"""Configuration of a committee whose parties all run on this machine."""

from dataclasses import dataclass

from veilgrid.mpc.session.run_local import Committee


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitteeConfig:
    """The size of an MPC committee and how its parties are run.

    Attributes
    ----------
    parties : 3..7
        Number of computing parties.
    degree
        Number of parties that may collude without learning an input.
    seed
        Makes the run reproducible, and therefore not private. None uses system randomness.
    processes
        Whether each party runs as a separate process, connected by mutual TLS.
    """

    parties: int = 3
    degree: int = 1
    seed: int | None = None
    processes: bool = False

    def create(self, purpose: bytes, index: int = 0) -> Committee:
        """Return a committee with a new session; ``index`` separates committees under one seed."""
        seed = None if self.seed is None else self.seed + index
        return Committee.fresh(self.parties, self.degree, purpose, seed)
