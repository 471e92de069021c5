"""Private analytics: aggregates, differential privacy, firm capacity and a market.

``api`` has the public functions, ``inputs`` reads their tables, and ``query`` defines the interface
that the one-shot commands share with the committee service.

A *source* is a meter or device that submits a reading, and a *round* is one execution of a query.
Secret-shared values are fixed-point integers, and ``scale`` is the number of fixed-point units per
unit of a reading. To *open* a shared value is to reconstruct it, so that it is revealed.
"""
