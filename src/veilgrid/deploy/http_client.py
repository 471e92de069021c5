"""HTTP requests that return a complete body or say why there is none."""

import http.client
import ssl
import urllib.error
import urllib.request
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from veilgrid.errors import SetupError, TransportError

LENGTH_MAX: Final = 1 << 24


def tls_context(ca_file: Path | None) -> ssl.SSLContext:
    """Return TLS settings that trust a CA certificate, or the system's if there is none.

    Raises
    ------
    SetupError
        The certificate cannot be read.
    """
    try:
        return ssl.create_default_context(cafile=ca_file)
    except OSError as error:
        raise SetupError(f"{ca_file} is not a valid CA certificate ({error})") from None


def fetch(
    url: str,
    context: ssl.SSLContext,
    *,
    headers: Mapping[str, str] | None = None,
    body: bytes | None = None,
    timeout_s: float = 30.0,
) -> bytes:
    """Return the body of the response to a GET request, or to a POST request with ``body``.

    The headers are not repeated after a redirect, so credentials reach no other host.

    Raises
    ------
    TransportError
        The message continues a sentence about the server. It omits the URL, which may hold a token.
    """
    try:
        request = urllib.request.Request(url, data=body)  # noqa: S310 - configured by the user
        for name, value in (headers or {}).items():
            request.add_unredirected_header(name, value)
        with urllib.request.urlopen(request, timeout=timeout_s, context=context) as response:  # noqa: S310
            content: bytes = response.read(LENGTH_MAX + 1)
            missing = getattr(response, "length", None)
    except urllib.error.HTTPError as error:
        error.close()
        raise TransportError(f"answers {error.code} {error.reason}") from None
    except http.client.IncompleteRead:
        raise TransportError("sent a truncated response") from None
    except (ValueError, http.client.InvalidURL):
        raise TransportError("gives no answer (the URL is invalid)") from None
    except (OSError, http.client.HTTPException) as error:
        raise TransportError(connection_problem(getattr(error, "reason", error))) from None
    if len(content) > LENGTH_MAX:
        raise TransportError(f"sent more than {LENGTH_MAX} bytes")
    if missing:
        raise TransportError("sent a truncated response")
    return content


def connection_problem(error: object) -> str:
    """Describe a failed connection, distinguishing an untrusted certificate from no server."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"has a certificate that is not trusted ({error.verify_message}); check the CA file"
    return f"gives no answer ({error})"
