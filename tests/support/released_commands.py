"""Run the commands of tests/released/commands.txt, and print their exit codes and JSON types.

To record a released state, run this file with that state's source first on the path:

    PYTHONPATH=STATE/src python tests/support/released_commands.py > commands-STATE.json

A command or an option that the state does not have is left out.
"""

import io
import json
import os
import shlex
import tempfile
from contextlib import redirect_stderr, redirect_stdout
from datetime import UTC, datetime, timedelta
from pathlib import Path

from veilgrid.cli import main

COMMANDS_FILE = Path(__file__).parents[1] / "released" / "commands.txt"
_UNKNOWN = ("No such command", "No such option", "Invalid value for", "Missing option")


def commands() -> list[str]:
    lines = COMMANDS_FILE.read_text(encoding="utf-8").splitlines()
    return [line for line in lines if line and not line.startswith("#")]


def _write(name: str, header: str, rows) -> None:
    Path(name).parent.mkdir(exist_ok=True)
    Path(name).write_text("\n".join([header, *rows]) + "\n", encoding="utf-8")


def _write_meter_files() -> None:
    start = datetime(2026, 6, 1, tzinfo=UTC)
    times = [start + timedelta(hours=hour) for hour in range(30 * 24)]

    def row(time: datetime, school: object = None) -> str:
        feed_in = -3 if 10 <= time.hour < 15 else 0.2
        return f"{time.isoformat()},{1 + time.hour % 3},0.5,{feed_in if school is None else school}"

    header = "time,anna,ben,school"
    _write("readings_kwh.csv", header, map(row, times))
    _write("no_producer_kwh.csv", header, (row(time, "") for time in times))
    _write("gap_kwh.csv", header, (row(time, "" if time.day == 9 else None) for time in times))
    _write("anna_kwh.csv", "time,anna", (f"{t.isoformat()},{1 + t.hour % 3}" for t in times))
    for member, noon_export in (("anna", 3), ("ben", 0), ("cleo", 0)):
        rows = []
        for time in times[: 4 * 24]:
            exported = noon_export if 10 <= time.hour < 15 else 0
            imported = 0 if exported else 0.3 + 0.1 * (time.hour % 3)
            rows.append(f"{time.isoformat()},{imported:.1f},{exported}")
        _write(f"downloads/{member}.csv", "time,import [kWh],export [kWh]", rows)


def write_inputs() -> None:
    """Write the files that the commands name into the current folder."""
    _write_meter_files()
    _write("tariff.csv", "buy [EUR/kWh],sell [EUR/kWh]", ["0.30,0.06"])
    _write("zero.csv", "buy [EUR/kWh],sell [EUR/kWh]", ["0,0"])
    people = [f'{name},{name.title()},"Ring 1; 1010 Wien",' for name in ("anna", "ben", "school")]
    issuer = 'issuer,Sun Co-op,"Ring 2; 1010 Wien",ATU13585627'
    _write("addresses.csv", "member,name,address,tax number", [issuer, *people])
    sources = range(20)
    readings = (f"s{k},{k % 7 + 1},household,0,10" for k in sources)
    _write("readings.csv", "source,value,tier,lower,upper", readings)
    _write("sources.csv", "source,tier,lower,upper", (f"s{k},household,0,10" for k in sources))
    batteries = (f"b{k},{5 + k % 3},0.02" for k in sources)
    _write("fleet.csv", "device,capacity_kw,failure_probability", batteries)
    orders = (f"p{k},{('sell', 'buy')[k % 2]},{60 + k % 9 * 5},{1 + k % 4}" for k in range(80))
    _write("orders.csv", "participant,side,price,quantity", orders)


def types_in(value: object, path: str = "") -> set[tuple[str, str]]:
    """Return each path of a JSON value with its type. All items of a list share one path."""
    match value:
        case dict():
            inner = [types_in(item, f"{path}/{key}") for key, item in value.items()]
            return {(path, "object")}.union(*inner)
        case list():
            return {(path, "array")}.union(*(types_in(item, f"{path}[]") for item in value))
        case bool():
            return {(path, "boolean")}
        case int() | float():
            return {(path, "number")}
        case str():
            return {(path, "string")}
    return {(path, "null")}


def run_command(command: str) -> dict[str, object] | None:
    """Return the exit code and the JSON types, or None if this state lacks the command."""
    output = io.TextIOWrapper(io.BytesIO(), encoding="utf-8")
    errors = io.StringIO()
    exit_code = 0
    with redirect_stdout(output), redirect_stderr(errors):
        try:
            main([*shlex.split(command), "--json"])
        except SystemExit as ended:
            exit_code = ended.code or 0
    if exit_code == 2 and any(text in errors.getvalue() for text in _UNKNOWN):
        return None
    output.seek(0)
    text = output.read()
    types: dict[str, str] = {}
    for path, kind in sorted(types_in(json.loads(text)) if text.strip() else ()):
        types[path] = f"{types[path]} {kind}" if path in types else kind
    return {"exit_code": exit_code, "types": types}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        write_inputs()
        results = {command: run_command(command) for command in commands()}
    entries = [f"{json.dumps(key)}: {json.dumps(item)}" for key, item in results.items() if item]
    print("{\n" + ",\n".join(entries) + "\n}")
