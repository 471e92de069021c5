"""Unattended maintenance of a process: renew its certificate and prune its old state [deploy 6]."""

import contextlib
import logging
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from veilgrid.deploy.settings import ProcessEntry, Settings
from veilgrid.deploy.state import StateError
from veilgrid.errors import SetupError, VeilgridError
from veilgrid.pki import Authority, has_same_key, validity_of, write_mounted

_DAY_S: Final = 86_400.0
_POLL_S: Final = 5.0
_RETRY_S: Final = 600.0
_log = logging.getLogger("veilgrid.node")


def renew_certificate(settings: Settings, now_s: float) -> bool:
    """Renew a certificate in the last third of its lifetime or after it; return whether it was.

    It is signed here if this folder holds the CA's key, and otherwise by the community's operator.

    Raises
    ------
    VeilgridError
        A renewal is due, but nobody signs it.
    """
    path = _certificate_path(settings)
    try:
        current = path.read_bytes()
        expires_s, lifetime_days = validity_of(current)
    except (OSError, ValueError):
        return False  # The check of the files at start-up reports this.
    if expires_s - now_s > lifetime_days * _DAY_S / 3:
        return False
    has_authority = (_authority_folder(settings) / "ca.key").is_file()
    if has_authority or not settings.deployment.daily_inputs_port or settings.me.role == "operator":
        renewed = reissue_certificate(settings, settings.me, current)
    else:
        from veilgrid.deploy.daily.messages import Request
        from veilgrid.deploy.daily.transport import call_operator

        response = call_operator(settings, Request(kind="renew", certificate=current))
        renewed = response.certificate
        if not has_same_key(renewed, current):
            raise SetupError(f"the operator answers: {response.error or 'another certificate'}")
    try:
        write_mounted(path, renewed)
    except OSError as error:
        raise SetupError(f"{path} cannot be written ({error.strerror})") from None
    return True


def reissue_certificate(settings: Settings, holder: ProcessEntry, certificate: bytes) -> bytes:
    """Certify a member's TLS key again, for the lifetime of this process's own certificate."""
    return Authority.load(_authority_folder(settings)).renew(
        certificate,
        holder.node,
        holder.role,
        verify_key=bytes.fromhex(holder.verify_key),
        valid_days=validity_of(_certificate_path(settings).read_bytes())[1],
    )


def try_renewal(settings: Settings) -> bool:
    """Renew the certificate if that is due and log the result; return false if it failed."""
    try:
        if renew_certificate(settings, time.time()):
            _log.info("the certificate of %s has been renewed", settings.me.node)
    except VeilgridError as error:
        _log.warning("the certificate of %s cannot be renewed: %s", settings.me.node, error)
        return False
    return True


def prune(settings: Settings, now_s: float) -> list[Path]:
    """Delete state that is past its retention time, and return the deleted paths.

    Only a deployment that plans every day is pruned, and never a member's files or ``plans/``.
    """
    if not settings.deployment.gate_closure_time:
        return []
    return settings.state.prune(now_s, has_billing=bool(settings.deployment.service_offset))


@contextlib.contextmanager
def background_maintenance(
    settings: Settings, on_expiry: Callable[[float], None]
) -> Iterator[None]:
    """Renew and prune from a background thread; ``on_expiry`` gets the certificate's expiry."""
    stopped = threading.Event()

    def report() -> None:
        with contextlib.suppress(OSError, ValueError):
            on_expiry(validity_of(_certificate_path(settings).read_bytes())[0])

    def work() -> None:
        renew_s = prune_s = 0.0
        while not stopped.wait(_POLL_S):
            if time.time() >= renew_s and not try_renewal(settings):
                renew_s = time.time() + _RETRY_S
            report()
            if time.time() >= prune_s:
                prune_s = time.time() + _DAY_S / 24
                try:
                    if old := prune(settings, time.time()):
                        _log.info("pruned %d old files and folders of the state", len(old))
                except StateError as error:
                    _log.warning("old state cannot be pruned: %s", error)

    report()
    threading.Thread(target=work, name="veilgrid-maintenance", daemon=True).start()
    try:
        yield
    finally:
        stopped.set()


def _certificate_path(settings: Settings) -> Path:
    return settings.keys_folder / f"{settings.me.node}.pem"


def _authority_folder(settings: Settings) -> Path:
    return settings.deployment_path.parent / "authority"
