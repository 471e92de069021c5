"""The reader of meter files, which billing, backtests, forecasts and deployments share.

:func:`~veilgrid.scenario.meters.reader.read_meters` is the entry point. A file is reshaped into a
plain table (:mod:`layouts`, :mod:`shapes`), its columns get their roles (:mod:`columns`,
:mod:`meaning`), and each series of one meter and direction becomes a *channel* (:mod:`channels`,
:mod:`times`). Registers are turned into differences and faults are marked (:mod:`registers`,
:mod:`faults`). The channels of all files are then put on one time axis (:mod:`period`,
:mod:`assembly`). What remains unclear becomes a question (:mod:`questions`).
"""
