"""The libraries and kernels that ``veilgrid node`` and ``run`` load; see ``forked_command``."""

import gc
import importlib

from veilgrid.mpc.session.workload import warm_up
from veilgrid.runtime.gc_tuning import tune
from veilgrid.runtime.supervisor.fork_server import load_cached_kernels

tune()
for name in (
    "prometheus_client",
    "veilgrid.cli.deploy.node",
    "veilgrid.cli.run",
    "veilgrid.lab.resume",
    "veilgrid.node.daily",
    "veilgrid.admin.preflight",
):
    importlib.import_module(name)
load_cached_kernels()
warm_up()
gc.freeze()
