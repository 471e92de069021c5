"""Readings over HTTP: what a meter answers, what it does not, and who gets its token."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

from veilgrid.deploy.devices.meter_inputs import Access, IntervalMeter, url_reader
from veilgrid.errors import InputError, SetupError


class Meter(BaseHTTPRequestHandler):
    """Answers what its path says; ``/away/PORT`` leads to another host's port."""

    def do_GET(self) -> None:
        self.server.asked.append(dict(self.headers))  # type: ignore[attr-defined]
        what, _, rest = self.path.removeprefix("/").partition("/")
        if what == "away":
            self.send_response(302)
            self.send_header("Location", f"http://127.0.0.1:{rest}/3.5")
            self.send_header("Content-Length", "0")
            self.end_headers()
            return
        self.send_response(200 if what != "gone" else 404)
        self.send_header("Content-Length", str(len(what)))
        self.end_headers()
        self.wfile.write(what.encode())

    def log_message(self, *_: Any) -> None:
        """Say nothing."""


@pytest.fixture
def meters() -> Iterator[list[ThreadingHTTPServer]]:
    servers = [ThreadingHTTPServer(("127.0.0.1", 0), Meter) for _ in range(2)]
    threads = [threading.Thread(target=one.serve_forever) for one in servers]
    for server, thread in zip(servers, threads, strict=True):
        server.asked = []  # type: ignore[attr-defined]
        thread.start()
    yield servers
    for server, thread in zip(servers, threads, strict=True):
        server.shutdown()
        server.server_close()
        thread.join()


def read(address: str, access: Access = Access()) -> float | None:  # noqa: B008 - frozen
    return IntervalMeter(url_reader(address, None, access)).at(0, 60)


def test_what_a_meter_answers_is_the_reading(
    meters: list[ThreadingHTTPServer], capsys: pytest.CaptureFixture[str]
) -> None:
    """Trouble is told, and nothing is sent."""
    address = f"http://127.0.0.1:{meters[0].server_port}"
    assert read(f"{address}/-2.25") == -2.25
    for path, problem in (("gone", "answers 404"), ("off", "does not end with a number")):
        assert read(f"{address}/{path}") is None
        assert problem in capsys.readouterr().err
    meters[1].shutdown()
    meters[1].server_close()
    assert read(f"http://127.0.0.1:{meters[1].server_port}/1") is None
    assert "gives no answer" in capsys.readouterr().err


def test_a_meters_token_goes_to_nobody_else(
    meters: list[ThreadingHTTPServer], tmp_path: Path
) -> None:
    """Whoever answers in its place could send the question on to a host of his own."""
    first, second = meters
    token = tmp_path / "token"
    token.write_text("secret of the meter\n")
    address = f"http://127.0.0.1:{first.server_port}/away/{second.server_port}"
    assert read(address, Access(token_file=token)) == 3.5
    assert first.asked[0]["Authorization"] == "Bearer secret of the meter"  # type: ignore[attr-defined]
    assert "Authorization" not in second.asked[0]  # type: ignore[attr-defined]


def test_a_secret_that_is_not_there_is_said_at_once(tmp_path: Path) -> None:
    (tmp_path / "empty").write_text("\n")
    with pytest.raises(InputError, match="first line is empty"):
        read("http://127.0.0.1:9/", Access(token_file=tmp_path / "empty"))
    with pytest.raises(SetupError, match="cannot be read"):
        read("http://127.0.0.1:9/", Access(user="a", password_file=tmp_path / "none"))
