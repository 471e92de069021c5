"""A validator of a deployment with a CometBFT of its own, which orders its ledger [ledger 11.4]."""

import asyncio
import base64
import contextlib
import http.client
import json
import logging
import os
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from veilgrid.deploy.cometbft.abci import BLOCK_LENGTH_MAX
from veilgrid.deploy.cometbft.chain import Chain, chain_id_of, node_id_of
from veilgrid.deploy.cometbft.engine import TUNED, Rpc, end_of, needed_engine
from veilgrid.deploy.cometbft.server import serve
from veilgrid.deploy.node.serve import Part, journal_path
from veilgrid.deploy.settings import ENGINE_PORT, Settings
from veilgrid.errors import RunAborted, SetupError
from veilgrid.ledger.day.client import LedgerAgreement
from veilgrid.ledger.day.replica import application_of
from veilgrid.ledger.pbft.executor import ENGINE
from veilgrid.ledger.pbft.messages import Request, encode
from veilgrid.machine import Effect, Event, Machine, Received, Send
from veilgrid.pki import write_private
from veilgrid.runtime.node import NodeProcess
from veilgrid.runtime.supervisor.fork_server import ends_with_parent

_WAITING_MAX: Final = 20_000
"""Requests on their way to the engine; clients repeat those for which there is no room."""
_LOOK_S: Final = 0.2
_ANSWER_S: Final = 5.0
_log = logging.getLogger("veilgrid.node")


def beside_engine(part: Part, settings: Settings, agreement: LedgerAgreement) -> Part:
    """Return a validator's part with an engine that runs for as long as it does.

    Raises
    ------
    SetupError
        There is no CometBFT, or none of the right version.
    """
    binary = needed_engine()
    waiting: asyncio.Queue[Request] = asyncio.Queue(_WAITING_MAX)

    def build(records: Sequence[Any]) -> Machine:
        return _Diverted(part.build(records), waiting)

    async def beside(member: NodeProcess) -> None:
        chain = Chain(
            agreement.genesis,
            application_of(agreement),
            day=agreement.day,
            on_ordered=lambda ordered: member.post(Received(ENGINE, ordered)),
        )
        home = journal_path(settings, part.day).with_suffix(".cometbft")
        # Paths of sockets have about 100 characters at most, so they cannot lie in the state.
        with tempfile.TemporaryDirectory(prefix="veilgrid-") as name:
            sockets = Path(name)
            async with await serve(chain, sockets / "application"):
                with _started(binary, home, sockets, settings, agreement) as engine:
                    await _hand_over(waiting, sockets / "rpc", engine)
        raise SetupError(f"CometBFT has ended; {home / 'log'} says: {end_of(home / 'log')}")

    return replace(part, build=build, beside=beside)


class _Diverted:
    """A machine whose requests for the engine go into a queue, not onto a link."""

    def __init__(self, machine: Machine, waiting: "asyncio.Queue[Request]") -> None:
        self._machine, self._waiting = machine, waiting

    def handle(self, event: Event) -> list[Effect]:
        """Advance by one event."""
        kept = []
        for effect in self._machine.handle(event):
            if not isinstance(effect, Send) or effect.to != ENGINE:
                kept.append(effect)
            elif not self._waiting.full():
                self._waiting.put_nowait(effect.message)
        return kept


async def _hand_over(
    waiting: "asyncio.Queue[Request]", path: Path, engine: "subprocess.Popen[bytes]"
) -> None:
    """Give requests to the engine until it ends; clients repeat what is lost on the way."""
    while engine.poll() is None:
        if not path.exists():
            await asyncio.sleep(_LOOK_S)
            continue
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_LOOK_S):
                request = await waiting.get()
            await asyncio.to_thread(_submit, path, request)


def _submit(path: Path, request: Request) -> None:
    try:
        with Rpc(path, _ANSWER_S) as rpc:
            rpc.submit(encode(request))
    except RunAborted as refusal:  # Mostly that it has the request from another validator.
        _log.debug("CometBFT does not take a request of %s: %s", request.client, refusal)
    except (OSError, http.client.HTTPException) as error:
        _log.warning("CometBFT does not answer: %s", error)


@contextlib.contextmanager
def _started(
    binary: Path, home: Path, sockets: Path, settings: Settings, agreement: LedgerAgreement
) -> Iterator["subprocess.Popen[bytes]"]:
    """Run the engine; it reads the validator's key from pipes, so that no file holds it."""
    with contextlib.ExitStack() as held:
        pipes = [held.enter_context(_readable(_key_file(settings))) for _ in range(2)]
        try:
            _furnish(home, _config(settings, sockets, pipes), _genesis(agreement))
            engine = subprocess.Popen(  # noqa: S603 - the engine that was found
                (str(binary), "node", "--home", str(home)),
                stdin=subprocess.DEVNULL,
                stdout=held.enter_context((home / "log").open("ab")),
                stderr=subprocess.STDOUT,
                pass_fds=pipes,
                start_new_session=True,
                preexec_fn=ends_with_parent(),
            )
        except OSError as error:
            raise SetupError(f"CometBFT cannot start in {home}: {error.strerror}") from None
    try:
        yield engine
    finally:
        engine.kill()  # What it has voted is on disk; an orderly end would ask this very loop.
        engine.wait()


@contextlib.contextmanager
def _readable(octets: bytes) -> Iterator[int]:
    """Yield a descriptor from which a few octets can be read once."""
    reading, writing = os.pipe()
    with os.fdopen(writing, "wb") as pipe:
        pipe.write(octets)
    try:
        yield reading
    finally:
        os.close(reading)


def _furnish(home: Path, config: str, genesis: dict[str, Any]) -> None:
    for folder in ("config", "data"):
        (home / folder).mkdir(parents=True, exist_ok=True, mode=0o700)
    write_private(home / "config/config.toml", config.encode())
    write_private(home / "config/genesis.json", json.dumps(genesis).encode())
    last_vote = home / "data/priv_validator_state.json"
    if not last_vote.exists():
        write_private(last_vote, b'{"height": "0", "round": 0, "step": 0}')


def _config(settings: Settings, sockets: Path, pipes: Sequence[int]) -> str:
    """Return the engine's ``config.toml``; what is not in it has the engine's default."""
    peers = [
        f"{node_id_of(peer.verify_key)}@{_place(peer.host, peer.port)}"
        for peer in settings.peers(frozenset({"validator"}))
    ]
    own = {
        "": {
            "proxy_app": f"unix://{sockets / 'application'}",
            "priv_validator_key_file": f"/dev/fd/{pipes[0]}",
            "node_key_file": f"/dev/fd/{pipes[1]}",
        },
        "rpc": {"laddr": f"unix://{sockets / 'rpc'}"},
        "p2p": {
            "laddr": f"tcp://{_place(settings.listen_host, settings.me.port)}",
            "persistent_peers": ",".join(peers),
        },
    }
    lines = ["filter_peers = true"]
    for section, tuned in TUNED.items():
        lines += [f"[{section}]"] if section else []
        lines += [f"{key} = {value}" for key, value in tuned.items()]
        lines += [f"{key} = {json.dumps(text)}" for key, text in own.get(section, {}).items()]
    return "\n".join(lines) + "\n"


def _place(host: str, port: int | None) -> str:
    """Return where the engine of a validator listens."""
    return f"{f'[{host}]' if ':' in host else host}:{(port or 0) + ENGINE_PORT}"


def _genesis(agreement: LedgerAgreement) -> dict[str, Any]:
    evidence = {
        "max_age_num_blocks": "100000",
        "max_age_duration": str(48 * 3600 * 10**9),
        "max_bytes": str(1 << 20),
    }
    return {
        "genesis_time": "2026-01-01T00:00:00Z",
        "chain_id": chain_id_of(agreement.genesis, agreement.day),
        "consensus_params": {
            "block": {"max_bytes": str(BLOCK_LENGTH_MAX), "max_gas": "-1"},
            "evidence": evidence,
            "validator": {"pub_key_types": ["ed25519"]},
        },
        "validators": [
            {"pub_key": _key("Pub", one.verify_key), "power": "1", "name": one.node}
            for one in agreement.genesis.replicas
        ],
    }


def _key_file(settings: Settings) -> bytes:
    signer = settings.signer()
    pair = signer.seed.reveal_to("own engine") + signer.verify_key
    return json.dumps({"priv_key": _key("Priv", pair)}).encode()


def _key(half: str, octets: bytes) -> dict[str, str]:
    return {"type": f"tendermint/{half}KeyEd25519", "value": base64.b64encode(octets).decode()}
