"""How an organisation joins: its own keys, a request for their certificates, one bundle back.

1. The organisation makes its keys and a request (:func:`make_request`); no key leaves its host.
2. Whoever sets the deployment up signs the requests and packs one bundle for each organisation
   (:func:`pack`): the directory, the certificates, and typical data of its own sites.
3. The organisation takes the bundle in (:func:`take_in`), which fits its own keys only.
"""

import io
import json
import lzma
import re
import zipfile
import zlib
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from veilgrid.deploy.member_data import DATA, offered_folder, write_template
from veilgrid.deploy.next_day import QUESTION, REGISTER
from veilgrid.deploy.settings import DEPLOYMENT, POLICY, ProcessEntry, Role, read_deployment
from veilgrid.errors import ConfigError, Finding, InputError, SetupError
from veilgrid.pki import (
    check_name,
    is_pair,
    request_for,
    write_private,
    write_public,
)
from veilgrid.runtime.audit_log import fresh_signer, load_signer, save_signer
from veilgrid.secret import SystemRandomness
from veilgrid.signature import KEY_LENGTH, verify

FORMAT: Final = 1
REQUEST: Final = ".request"
BUNDLE: Final = ".bundle"
REQUESTS: Final = "requests"
BUNDLES: Final = "bundles"
_DOMAIN: Final = "join/1"
_OCTETS_MAX: Final = 256 << 20
_DAMAGED: Final = (
    *(OSError, EOFError, ValueError, RuntimeError),
    *(zipfile.BadZipFile, zlib.error, lzma.LZMAError),
)
"""What `zipfile` raises on an archive that was damaged on its way."""
_NAME: Final = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
_ALLOWED: Final = re.compile(
    rf"{DEPLOYMENT}|{POLICY}|{REGISTER}|{QUESTION}|nodes/{_NAME}\.toml|keys/{_NAME}(\.ca)?\.pem"
    rf"|{DATA}/{_NAME}/{_NAME}"
)


class RequestedProcess(msgspec.Struct, frozen=True, kw_only=True):
    """One process for which an organisation asks for a certificate.

    Attributes
    ----------
    entry
        What the directory is to say of it.
    request
        For its TLS key, PEM.
    proof
        Signature of the request under ``entry.verify_key``, hexadecimal: the asker has both keys.
    """

    entry: ProcessEntry
    request: str
    proof: str


class SigningRequest(msgspec.Struct, frozen=True, kw_only=True):
    """What an organisation sends to who sets the deployment up; nothing in it is secret."""

    format: int
    organisation: str
    processes: tuple[RequestedProcess, ...]


def make_request(
    folder: Path,
    organisation: str,
    roles: Sequence[Role],
    buses: Sequence[str],
    host: str,
    base_port: int,
) -> Path:
    """Make the keys of an organisation's processes, and the file that asks to certify them.

    Parameters
    ----------
    folder
        Made, or still without a deployment.
    organisation
        Its processes are called after it.
    roles, buses
        One process a role; sites are one process for all ``buses``.
    host, base_port
        Where the others reach it; ports follow each other.

    Raises
    ------
    InputError
        The folder takes part already, or nothing is asked for.
    """
    check_name("organisation", organisation)
    findings = []
    if (folder / DEPLOYMENT).exists():
        advice = "choose another folder"
        findings.append(Finding(str(folder), "takes part in a deployment already", advice))
    if not roles and not buses:
        findings.append(Finding("--role", "is missing", "for example --role party, or --bus farm"))
    if len(set(roles)) < len(roles) or "site" in roles:
        findings.append(Finding("--role", "is there twice, or site", "sites are named by --bus"))
    if findings:
        raise InputError(findings)
    keys = folder / "keys"
    keys.mkdir(parents=True, exist_ok=True, mode=0o700)
    wanted: list[tuple[Role, tuple[str, ...]]] = [(role, ()) for role in roles]
    wanted += [("site", tuple(buses))] if buses else []
    asked = []
    for number, (role, own) in enumerate(wanted):
        node, signer = f"{organisation}-{role}", fresh_signer()
        save_signer(signer, keys / f"{node}.seed")
        key = SystemRandomness().octets(KEY_LENGTH)
        write_private(keys / f"{node}.journal-key", key)
        request = request_for(keys, node)
        entry = ProcessEntry(
            node=node,
            role=role,
            verify_key=signer.verify_key.hex(),
            host=host,
            port=None if role == "site" else base_port + number,
            buses=own,
        )
        proof = signer.sign(_DOMAIN, request).hex()
        asked.append(RequestedProcess(entry=entry, request=request.decode(), proof=proof))
    made = SigningRequest(format=FORMAT, organisation=organisation, processes=tuple(asked))
    path = folder / f"{organisation}{REQUEST}"
    write_public(path, msgspec.json.format(msgspec.json.encode(made)) + b"\n")
    return path


def read_request(path: Path) -> SigningRequest:
    """Read a request and check that its sender has the keys.

    Raises
    ------
    ConfigError
        It is none, or was changed on the way.
    """
    advice = "have it made anew with `veilgrid join`"
    try:
        found = msgspec.json.decode(path.read_bytes(), type=SigningRequest)
    except OSError as error:
        raise SetupError(f"{path} cannot be read ({error.strerror})") from None
    except (msgspec.DecodeError, UnicodeDecodeError):
        raise ConfigError([Finding(str(path), "is no request to join", advice)]) from None
    findings = []
    if found.format != FORMAT:
        findings.append(Finding(str(path), f"has format {found.format}, not {FORMAT}", advice))
    for one in found.processes:
        try:
            key, proof = bytes.fromhex(one.entry.verify_key), bytes.fromhex(one.proof)
        except ValueError:
            key, proof = b"", b""
        if not verify(key, _DOMAIN, one.request.encode(), proof):
            problem = f"{one.entry.node} does not prove that it has its keys"
            findings.append(Finding(str(path), problem, advice))
    if findings:
        raise ConfigError(findings)
    return found


def requests_in(folder: Path) -> list[SigningRequest]:
    """Return the requests that a deployment's folder was made from."""
    return [read_request(path) for path in sorted((folder / REQUESTS).glob(f"*{REQUEST}"))]


def pack(folder: Path) -> list[Path]:
    """Write one bundle for each organisation that has asked; return where they lie."""
    written = []
    (folder / BUNDLES).mkdir(mode=0o700, exist_ok=True)
    members = {one.node for one in read_deployment(folder / DEPLOYMENT).process}
    for request in requests_in(folder):
        nodes = [one.entry.node for one in request.processes if one.entry.node in members]
        if not nodes:
            continue
        names = [DEPLOYMENT, POLICY, REGISTER, QUESTION]
        sources: dict[str, Path] = {}
        for node in nodes:
            names += [f"nodes/{node}.toml", f"keys/{node}.pem", f"keys/{node}.ca.pem"]
            own = folder / DATA / node
            template = offered_folder(own) if offered_folder(own).is_dir() else own
            sources |= {f"{DATA}/{node}/{path.name}": path for path in template.glob("[!.]*")}
        sources |= {name: folder / name for name in names}
        file = io.BytesIO()
        with zipfile.ZipFile(file, "w", zipfile.ZIP_DEFLATED) as archive:
            for name, source in sorted(sources.items()):
                if source.is_file():
                    archive.writestr(name, source.read_bytes())
        path = folder / BUNDLES / f"{request.organisation}{BUNDLE}"
        write_private(path, file.getvalue())
        written.append(path)
    return written


def take_in(folder: Path, bundle: Path) -> list[ProcessEntry]:
    """Put a bundle's files beside the keys that were made here; return this host's processes.

    The membership file is written last. The member's own data and process files are never replaced.

    Raises
    ------
    SetupError
        It is no bundle, or for keys that are not here.
    """
    files = _unpacked(bundle)
    own = sorted(name.split("/")[1][:-5] for name in files if name.startswith("nodes/"))
    problems = list(_foreign(folder, files, own))
    if problems:
        listed = "".join(f"\n  - {problem}" for problem in problems)
        raise SetupError(f"{bundle} is not for {folder}:{listed}")
    for node in own:
        data = {
            name.rpartition("/")[2]: octets
            for name, octets in files.items()
            if name.startswith(f"{DATA}/{node}/")
        }
        if data:
            write_template(folder, node, data)
    rest = [name for name in files if not name.startswith(f"{DATA}/") and name != DEPLOYMENT]
    for name in (*rest, DEPLOYMENT):
        if name.startswith("nodes/") and (folder / name).exists():
            continue
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        write_public(folder / name, files[name])
    return [one for one in read_deployment(folder / DEPLOYMENT).process if one.node in own]


def _unpacked(bundle: Path) -> dict[str, bytes]:
    try:
        with zipfile.ZipFile(bundle) as archive:
            entries = archive.infolist()
            if sum(one.file_size for one in entries) > _OCTETS_MAX:
                raise SetupError(f"{bundle} is larger than any bundle")
            files = {one.filename: archive.read(one) for one in entries}
    except _DAMAGED as error:
        raise SetupError(f"{bundle} is no bundle of a deployment ({error})") from None
    strange = [name for name in files if not _ALLOWED.fullmatch(name)]
    if strange or DEPLOYMENT not in files:
        what = f"holds {strange[0][:80]!r}" if strange else f"holds no {DEPLOYMENT}"
        raise SetupError(f"{bundle} is no bundle of a deployment: it {what}")
    return files


def _foreign(folder: Path, files: dict[str, bytes], own: Sequence[str]) -> Iterator[str]:
    """Yield why a bundle does not go with the keys in a folder."""
    listed = files[DEPLOYMENT].decode(errors="replace")
    if not own:
        yield "it names no process"
    for node in own:
        seed, key = (folder / "keys" / f"{node}.{kind}" for kind in ("seed", "key"))
        if not seed.is_file() or not key.is_file():
            yield f"the keys of {node} were not made here"
            continue
        if load_signer(seed).verify_key.hex() not in listed:
            yield f"its {DEPLOYMENT} names another signature key of {node}"
        if not is_pair(files.get(f"keys/{node}.pem", b""), key):
            yield f"its certificate of {node} is for another key"


def told(entries: Sequence[ProcessEntry], folder: Path) -> str:
    """Return the same as one JSON object."""
    listed = [
        {"node": one.node, "role": one.role, "config": str(folder / "nodes" / f"{one.node}.toml")}
        for one in entries
    ]
    return json.dumps({"path": str(folder), "processes": listed})
