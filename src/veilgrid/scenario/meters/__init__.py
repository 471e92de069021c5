"""The reader of meter files, which billing, backtests, forecasts and deployments share.

:func:`~veilgrid.scenario.meters.reader.read_meters` is the entry point. The package
:mod:`~veilgrid.scenario.series` turns a file into a table with timed rows. Its columns get their
roles (:mod:`columns`, :mod:`meaning`), and each series of one meter and direction becomes a
*channel* (:mod:`channels`). The channels of all files are put on one time axis (:mod:`period`,
:mod:`combining`, :mod:`assembly`), and faults are marked (:mod:`faults`). What remains unclear
becomes a question (:mod:`questions`).
"""
