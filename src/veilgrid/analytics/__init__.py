"""Private analytics: aggregates, differential privacy, firm capacity and a market.

``api`` has the public functions, ``inputs`` reads their tables, and ``query`` defines the interface
that the one-shot commands share with the committee service.

Secret-shared values are integers. A *step* is one fixed-point unit, and ``scale`` is the number of
steps per unit of a reading. To *open* a shared value is to reconstruct it, so that it is revealed.
"""
