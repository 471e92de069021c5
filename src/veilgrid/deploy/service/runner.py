"""Run the services of a process in background threads, beside its day-ahead planning."""

import asyncio
import contextlib
import hashlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from veilgrid.deploy.day_files import reports_folder
from veilgrid.deploy.devices.agent import AgreedPlans, DeviceAgent
from veilgrid.deploy.devices.mqtt_link import DeviceLink
from veilgrid.deploy.service.bills import BILLS, Archive, Render
from veilgrid.deploy.service.controller import Controller
from veilgrid.deploy.service.directory import Directory
from veilgrid.deploy.service.jobs import JobHost
from veilgrid.deploy.service.messages import Message
from veilgrid.deploy.service.operator import OperatorService
from veilgrid.deploy.service.party import PartyService
from veilgrid.deploy.service.periods import agreed_rules
from veilgrid.deploy.service.setpoint_file import SetpointFile
from veilgrid.deploy.service.site import SiteService
from veilgrid.deploy.settings import Settings
from veilgrid.errors import VeilgridError
from veilgrid.machine import NodeId
from veilgrid.mpc.session.workload import warm_up
from veilgrid.runtime.codec import Codec
from veilgrid.runtime.link import Run
from veilgrid.runtime.node import NodeProcess, until_fatal

_POLL_S: Final = 1.0
_RETRY_S: Final = 5.0
_STOP_S: Final = 5.0
_log = logging.getLogger("veilgrid.node")


@contextlib.contextmanager
def running_services(settings: Settings, plans: Path, render: Render) -> Iterator[None]:
    """Run the device link, the controller and the service links, as far as they are configured.

    Bills go to ``plans/bills``, with the printable files that ``render`` returns.

    Raises
    ------
    InputError
        The billing rules or the broker's settings are invalid.
    """
    stopped, tasks = threading.Event(), dict[str, Callable[[], object]]()
    role, controller = settings.me.role, None
    if settings.deployment.service_offset and role in ("operator", "party", "site"):
        agreed_rules(settings.deployment)
        if role == "site":
            own = controller = Controller(settings, time.time)
            tasks["real-time control"] = lambda: _control(settings, own, stopped)
        archive = Archive(plans / BILLS, render)
        tasks["live sums and billing"] = lambda: asyncio.run(
            until_fatal(_serve(settings, archive, controller, stopped))
        )
    if role == "site" and (broker := settings.broker) is not None:

        def serve_devices() -> None:
            agreed, folder = AgreedPlans(settings, ()), reports_folder(settings)
            agent = DeviceAgent(agreed, folder, _log.info, agreed.signals, controller)
            DeviceLink(broker, agent, settings.me.node).run(stopped.is_set)

        tasks["the device link"] = serve_devices
    threads = [
        threading.Thread(target=_keep_running, args=(name, task, stopped), name=name, daemon=True)
        for name, task in tasks.items()
    ]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopped.set()
        for thread in threads:
            thread.join(_STOP_S)
        if controller is not None:
            with contextlib.suppress(OSError, VeilgridError):
                controller.history.save()


def _keep_running(name: str, task: Callable[[], object], stopped: threading.Event) -> None:
    """Start a task again whenever it fails, so that no service takes planning down with it."""
    last_problem = ""
    while not stopped.is_set():
        try:
            task()
        except Exception as error:  # noqa: BLE001 - the top level of a thread
            if str(error) != last_problem:
                last_problem = str(error)
                is_bug = not isinstance(error, VeilgridError | OSError)
                _log.error("%s: %s; trying again", name, error, exc_info=is_bug)
            stopped.wait(_RETRY_S)


def _control(settings: Settings, controller: Controller, stopped: threading.Event) -> None:
    file = SetpointFile(settings)
    while not stopped.is_set():
        controller.changed.wait(_POLL_S)
        controller.changed.clear()
        controller.step()
        file.update(controller.setpoints(), time.time())


async def _serve(
    settings: Settings, archive: Archive, controller: Controller | None, stopped: threading.Event
) -> int:
    if settings.me.role == "party":
        warm_up()  # Compiling kernels must not count against the timeout of a sum.
    directory, peers = Directory(settings), set[NodeId]()

    def connected() -> set[NodeId]:
        return peers - set(process.missing)

    host: JobHost
    if controller is not None:
        host = SiteService(directory, connected, time.time, archive, controller)
    elif settings.me.role == "operator":
        host = OperatorService(directory, connected, time.time, archive)
    else:
        host = PartyService(directory, connected, time.time)
    digest = hashlib.sha256(b"services" + directory.key(directory.operator)).digest()[:16]
    process = NodeProcess(
        settings.node,
        codec=Codec(Message),
        credentials=settings.credentials,
        signer=settings.signer(),
        build=lambda _: host,
        on_decide=lambda _: None,
        run=Run("live sums and billing", digest),
    )
    certificate = settings.credentials.certificate
    version, current, running = certificate.read_bytes(), None, None
    try:
        if controller is None and settings.me.port is not None:
            port = settings.me.port + settings.deployment.service_offset
            process.listen(settings.listen_host, port)
        process.build()
        running = asyncio.create_task(process.run(()))
        while not stopped.is_set() and not running.done():
            directory.refresh()
            if directory.peers() != current:
                current = directory.peers()
                process.update_peers(current)
                peers.clear()
                peers.update(peer.node for peer in current)
            if certificate.read_bytes() != version:
                version = certificate.read_bytes()
                process.rotate()
            await asyncio.wait({running}, timeout=_POLL_S)
    finally:
        try:
            if running is not None:
                await process.stop()
                await running
        finally:
            await process.close()
    return 0
