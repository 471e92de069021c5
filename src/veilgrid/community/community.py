"""The services that every process of a community runs: the log, and the watch on its links."""

from collections.abc import Callable, Collection
from functools import partial
from typing import Any, Final

from veilgrid.community.directory import Directory
from veilgrid.community.founding import Founding, check_founding
from veilgrid.community.log.host import LogHost
from veilgrid.community.log.messages import LogMessage
from veilgrid.community.process import Context, Service
from veilgrid.community.rules_upgrade import RulesUpgrade
from veilgrid.community.settings import Settings
from veilgrid.community.status import OFFLINE, WARNING_DELAY_S, ServiceStatus
from veilgrid.machine import Computed, Effect, NodeId, TimerFired
from veilgrid.secret import Randomness, SystemRandomness

_LOG: Final = "community_log"


def open_context(
    settings: Settings,
    clock: Callable[[], float],
    connected: Callable[[], Collection[NodeId]],
    status: ServiceStatus | None = None,
    randomness: Randomness | None = None,
) -> Context:
    """Return the context of a process, with the log from its state folder.

    Raises
    ------
    SetupError
        Its key or its copy of the log cannot be read.
    """
    signer = settings.signer()
    log = LogHost(settings, signer, clock, connected, partial(check_founding, settings))
    return Context(
        directory=Directory(settings, log),
        log=log,
        signer=signer,
        clock=clock,
        connected=connected,
        randomness=randomness or SystemRandomness(),
        status=status or ServiceStatus(),
    )


def common_services(context: Context) -> dict[str, Service]:
    """Return the services of every role. They come first, since the others read their results."""
    services: dict[str, Service] = {}
    if isinstance(context.log, LogHost):
        services["log"] = _LogService(context.log, context.status)
        if context.settings.me.role in ("operator", "party"):
            services["founding"] = Founding(context)
        if context.settings.me.role == "party":
            services["rules"] = RulesUpgrade(context)
    return services | {"directory": _DirectoryService(context)}


class _LogService(Service):
    messages = LogMessage
    needs_charter = False

    def __init__(self, host: LogHost, status: ServiceStatus) -> None:
        self._host, self._status = host, status

    def due_s(self) -> float:
        return self._host.due_s()

    def on_wake(self) -> list[Effect]:
        return self._report(self._host.on_wake())

    def on_message(self, sender: NodeId, message: Any) -> list[Effect]:
        return self._report(self._host.on_message(sender, message))

    def on_event(self, event: TimerFired | Computed) -> list[Effect]:
        return self._report(self._host.on_timer(event))

    def _report(self, effects: list[Effect]) -> list[Effect]:
        self._status.set_failure(_LOG, self._host.failure)
        self._status.set_warning(_LOG, self._host.warning)
        return effects


class _DirectoryService(Service):
    """Keeps the directory current, and warns of peers that have been offline for some time."""

    needs_charter = False

    def __init__(self, context: Context) -> None:
        self._context, self._offline_since_s = context, dict[str, float]()

    def on_wake(self) -> list[Effect]:
        context, directory = self._context, self._context.directory
        directory.refresh()
        by_role: dict[str, list[str]] = {
            "operator": [*directory.current_sites(), *directory.parties],
            "site": [directory.operator, *directory.parties],
        }
        expected = by_role.get(context.settings.me.role, [])
        now_s, connected = context.clock(), context.connected()
        self._offline_since_s = since_s = {
            node: self._offline_since_s.get(node, now_s)
            for node in sorted(expected)
            if node not in connected
        }
        offline = [node for node in since_s if now_s - since_s[node] > WARNING_DELAY_S]
        problem = f"{', '.join(offline)} {'is' if len(offline) == 1 else 'are'} offline"
        context.status.set_warning(OFFLINE, problem if offline else "")
        return []
