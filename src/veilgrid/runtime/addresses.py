"""Choose the local address to listen on, given the address that peers dial."""

import errno
import logging
import socket
from functools import cache

_log = logging.getLogger("veilgrid.node")


def listening_address(dialled_host: str) -> str:
    """Return ``dialled_host`` if it is an address of this computer, and otherwise the wildcard.

    A host behind a router is dialled at the router's address, to which it cannot bind. Any other
    failure, such as an unknown name, is left for the caller's own ``bind`` to report.
    """
    try:
        return _probe(dialled_host)
    except OSError:
        return dialled_host


@cache
def _probe(host: str) -> str:
    is_ipv6 = ":" in host
    with socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET) as probe:
        try:
            probe.bind((host, 0))
        except OSError as error:
            if error.errno != errno.EADDRNOTAVAIL:
                raise
        else:
            return host
    _log.warning(
        "%s is not an address of this computer, so the process listens on all its addresses; "
        "forward its ports from the router, or choose one address with listen_host in its file",
        host,
    )
    return "::" if is_ipv6 else "0.0.0.0"  # noqa: S104 - every caller has to authenticate
