"""`veilgrid demo` serves a community whose readings change, and cleans up after Ctrl-C."""

import json
import signal
import subprocess
import sys
import time
from pathlib import Path

import httpx
import pytest

from veilgrid.community.log.records import is_run_by_operator


@pytest.mark.slow
def test_the_demo_shows_changing_readings_until_it_is_interrupted() -> None:
    command = [sys.executable, "-m", "veilgrid", "demo", "--port", "0", "--json"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            started = json.loads(process.stdout.readline())
            assert started["url"].startswith("http://127.0.0.1:")
            with httpx.Client(base_url=started["url"], timeout=120, trust_env=False) as client:
                readings, end_s = {}, time.monotonic() + 600
                while len(set(readings.values())) < 3 and time.monotonic() < end_s:
                    time.sleep(1)
                    member = client.get("api/member").json()
                    if measured := member["measured"]:
                        readings[measured["time"]] = measured["grid_kw"]
                assert len(set(readings.values())) == 3, readings
                assert (member["status"], member["problems"]) == ("converged", [])
                assert member["home"]["cars"][0]["is_plugged"]
                operator = client.get("api/operator").json()
                assert (operator["is_planned"], operator["problems"]) == (True, [])
                # The operator's own process holds the street's vacant buses.
                assert sum(not is_run_by_operator(row["node"]) for row in operator["members"]) == 8
                assert {client.get(page).status_code for page in ("member", "operator")} == {200}
                assert member["sites"] == ["home-7"]
                assert member["visibility"]["warnings"] == []
                assert member["statements"][0]["drawn_kwh"] > 0
                assert any(member["measured_day"]["generation_kw"])
                assert "<nav" not in client.get("member").text
                assert operator["roster"][0]["name"] == "Anna Berger"
            process.send_signal(signal.SIGINT)
            assert process.wait(120) == 0
        finally:
            process.kill()
    assert not Path(started["folder"]).exists()
