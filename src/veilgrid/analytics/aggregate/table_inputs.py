"""The readings of a table as the inputs of a local committee, submitted through gateways."""

from dataclasses import dataclass
from functools import partial

import numpy as np

from veilgrid.analytics.aggregate.program import AggregateRound
from veilgrid.analytics.local_committee import Gateways, run_round
from veilgrid.analytics.query import QueryRound
from veilgrid.grid.network import Floats
from veilgrid.mpc.inputs.batch import ProgressCallback, no_progress
from veilgrid.mpc.inputs.layout import Integers
from veilgrid.mpc.session.run_local import Committee, SecureResult
from veilgrid.secret import Randomness


@dataclass(frozen=True, slots=True, eq=False)
class TableInputs:
    """All that the owner of a table submits in a round.

    Attributes
    ----------
    values : (source,)
        The readings, with their noise if it is local; NaN for a missing one.
    reliabilities : (source,) or None
        The secret reliabilities, if the round takes them as inputs.
    """

    round_: AggregateRound
    values: Floats
    reliabilities: Integers | None = None

    def encode(self, rows: Integers, randomness: Randomness) -> Integers:
        """Return the inputs (client, element) of some clients."""
        return self.round_.encode(self.values, rows, randomness, self.reliabilities)

    def run(
        self,
        round_: QueryRound,
        rows: Integers,
        committee: Committee,
        *,
        processes: bool,
        progress: ProgressCallback = no_progress,
    ) -> SecureResult:
        """Let a committee evaluate a round on the inputs of the clients ``rows``."""
        clients = self.round_.clients
        missing = np.isin(rows, np.flatnonzero(np.isnan(self.values)))
        gateways = Gateways(
            tuple(clients[row] for row in rows), tuple(np.flatnonzero(missing).tolist())
        )

        def encode(positions: Integers) -> Integers:
            return self.encode(rows[positions], committee.randomness).reshape(-1)

        inputs = {
            name: partial(encode, positions)
            for name, positions in gateways.rows(round_.layout).items()
        }
        return run_round(
            round_, committee, inputs, gateways=gateways, processes=processes, progress=progress
        )
