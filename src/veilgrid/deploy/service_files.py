"""Files by which a host's processes start by themselves: a systemd unit and a Compose file."""

import json
import shutil
import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from veilgrid.pki import write_public

UNIT: Final = "veilgrid.service"
COMPOSE: Final = "compose.yaml"


def write_services(folder: Path, nodes: Sequence[str], home: Path) -> None:
    """Write both for the processes of one host.

    Parameters
    ----------
    folder
        Where to write them.
    nodes
        Whose keys are on this host.
    home
        Where the folder will lie when they start.
    """
    write_public(folder / UNIT, _unit(home).encode())
    write_public(folder / COMPOSE, _compose(nodes).encode())


def _unit(home: Path) -> str:
    command = shutil.which("veilgrid") or f"{sys.executable} -m veilgrid"
    return f"""# sudo cp {home}/{UNIT} /etc/systemd/system/ && sudo systemctl enable --now veilgrid
[Unit]
Description=veilgrid, all processes of {home.name} on this host
Wants=network-online.target time-sync.target
After=network-online.target time-sync.target

[Service]
WorkingDirectory={home}
ExecStart={command} up {home}
ExecReload=/bin/kill -HUP $MAINPID
Restart=on-failure
RestartSec=10
# 2: the files are wrong. Nothing gets better by starting again.
RestartPreventExitStatus=2
TimeoutStopSec=30
NoNewPrivileges=true
ProtectSystem=full

[Install]
WantedBy=multi-user.target
"""


def _compose(nodes: Sequence[str]) -> str:
    """Return one service a process; the image is any in which veilgrid is installed."""
    lines = [
        "# VEILGRID_IMAGE names an image in which veilgrid is installed.",
        "services:",
    ]
    for node in nodes:
        config = f"/grid/nodes/{node}.toml"
        lines += [
            f"  {node.replace('.', '-').lower()}:",
            "    image: ${VEILGRID_IMAGE:-veilgrid}",
            f"    command: {json.dumps(['veilgrid', 'node', config])}",
            "    volumes: ['.:/grid']",
            "    network_mode: host",
            "    restart: on-failure",
            "    stop_grace_period: 30s",
            "    healthcheck:",
            f"      test: {json.dumps(['CMD', 'veilgrid', 'node', config, '--health'])}",
            "      interval: 60s",
            "      timeout: 30s",
        ]
    return "\n".join(lines) + "\n"
