"""The inputs of a planning run, and the values in the log from which they follow [deploy 5].

1. The parties report a :class:`Reading` of each source, and close the inputs. Everybody then
   derives the :class:`OperatorInputs`: horizon, prices, limit and membership.
2. Each site process submits a :class:`Declaration` of its devices' public structure.
3. The parties close the run, and everybody derives the :class:`DailyInputs`.

File names call the daily inputs the *bulletin*, and the public parameters the *register*. In stored
files, ``turn`` is the ID of the run and ``directory`` the text of the membership file.
"""

import hashlib
import json
import math
from typing import Any, Final, Literal, TypeVar

import msgspec

from veilgrid.grid.horizon import Horizon
from veilgrid.signature import Signer, verify

_DOMAIN: Final = "bulletin/1"
T = TypeVar("T", bound=msgspec.Struct)


class OperatorInputs(msgspec.Struct, frozen=True, kw_only=True):
    """The public inputs to one planning run; the name is from when the operator published them.

    Attributes
    ----------
    run_id
        The ID of the planning run, such as 2026-06-01, or 2026-06-01-1400 for a re-plan.
    name
        The name of the scenario.
    membership_text
        Text of the membership file at gate closure.
    buy, sell : (interval,), currency/MWh
        The tariff's prices for import and export.
    limit_mw : (interval,)
        Limit on the power flow through the substation; inf where there is none.
    estimated
        For ``buy`` and ``sell``, the intervals whose price is an estimate.
    """

    run_id: str = msgspec.field(name="turn")
    name: str
    membership_text: str = msgspec.field(name="directory")
    horizon: Horizon
    buy: tuple[float, ...]
    sell: tuple[float, ...]
    limit_mw: tuple[float, ...]
    estimated: dict[str, tuple[int, ...]]
    warnings: tuple[str, ...]


class Reading(msgspec.Struct, frozen=True, kw_only=True):
    """The values that a source gives for one day.

    Attributes
    ----------
    values : (interval,), currency/MWh or MW
        None marks a gap, and inf an interval without a limit. It is empty if the source failed.
    problem, notes
        The reason for the gaps, and other warnings. Every member sees them.
    wait_s
        The pause for which the source has asked.
    """

    values: tuple[float | None, ...] = ()
    problem: str = ""
    notes: tuple[str, ...] = ()
    wait_s: float = 0.0

    @property
    def is_complete(self) -> bool:
        """True if every interval has a value."""
        return bool(self.values) and None not in self.values


class DeclaredSite(msgspec.Struct, frozen=True, kw_only=True):
    """The public structure of one site's problem.

    Attributes
    ----------
    range_mw
        Range of its flexible power, rounded up to a power of two; 0 if it has no flexibility.
    sizes, arrays
        The fields of its :class:`~veilgrid.coordination.public.sparsity.ProblemShape`.
    """

    name: str
    range_mw: float
    sizes: dict[str, int]
    arrays: dict[str, list[int]]


class Declaration(msgspec.Struct, frozen=True):
    """The sites of one process; none if its files are invalid. The details stay in its own log."""

    sites: tuple[DeclaredSite, ...]


class DailyInputs(msgspec.Struct, frozen=True, kw_only=True):
    """The inputs and public parameters of a run, and the reason for each excluded site process.

    Attributes
    ----------
    is_reused
        The parties did not close the gate in time, so this process has made the inputs for itself
        from the last prices and members that it knew.
    no_joint_plan
        The reason why each site plans alone; empty if the sites plan together.
    """

    inputs: OperatorInputs
    encoded_parameters: bytes = msgspec.field(name="register")
    excluded: dict[str, str] = msgspec.field(name="left_out")
    is_reused: bool = False
    no_joint_plan: str = ""

    def digest(self) -> str:
        """Return the hash of what all processes of a run must share, in hexadecimal."""
        published = {
            "inputs": self.inputs,
            "register": self.encoded_parameters,
            "left_out": self.excluded,
        }
        return hashlib.sha256(msgspec.msgpack.encode(published)).hexdigest()


def toml_text(value: msgspec.Struct) -> str:
    """Return settings as TOML. The text is hashed, so it must not depend on a library's layout."""
    lines, tables = [], []
    for key, item in msgspec.to_builtins(value).items():
        if isinstance(item, dict):
            tables += ["", f"[{key}]", *_assignments(item)]
        elif item and isinstance(item, list | tuple) and isinstance(item[0], dict):
            tables += [line for row in item for line in ("", f"[[{key}]]", *_assignments(row))]
        else:
            lines += _assignments({key: item})
    return "\n".join([*lines, *tables, ""])


def _assignments(table: dict[str, Any]) -> list[str]:
    return [f"{key} = {_toml_value(item)}" for key, item in table.items() if item is not None]


def _toml_value(item: object) -> str:
    if isinstance(item, float) and not math.isfinite(item):
        return str(item)
    return json.dumps(item, ensure_ascii=False).replace("\x7f", "\\u007f")


class Request(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """A request for a run's daily inputs, for a renewed certificate, or to join or leave.

    Attributes
    ----------
    kind
        ``day`` asks for the daily inputs of ``run_id``, and ``renew`` for a new certificate.
    certificate
        To renew: the sender's present certificate, in PEM.
    application
        To join: the contents of the member's request file.
    """

    kind: Literal["day", "renew", "join", "leave"]
    run_id: str = msgspec.field(default="", name="turn")
    declaration: Declaration | None = None
    certificate: bytes = b""
    application: bytes = b""


class Response(msgspec.Struct, frozen=True, kw_only=True, tag=True):
    """The operator's response; it is empty until the inputs of the run have been collected.

    Attributes
    ----------
    bundle
        For a member that joins: the archive with its certificate and configuration.
    plans_next_day
        The requested re-plan is replaced by the run for the next day, whose gate closed before it.
    has_left
        The sender is a former member.
    """

    inputs: OperatorInputs | None = None
    daily_inputs: DailyInputs | None = msgspec.field(default=None, name="bulletin")
    certificate: bytes = b""
    bundle: bytes = b""
    error: str = ""
    plans_next_day: bool = False
    has_left: bool = False


class SignedMessage(msgspec.Struct, frozen=True):
    """An encoded message with the name and the signature of its sender."""

    sender: str
    payload: bytes
    signature: bytes


def sign_message(message: Request | Response, sender: str, signer: Signer) -> bytes:
    """Encode and sign a message."""
    payload = msgspec.msgpack.encode(message)
    return msgspec.msgpack.encode(SignedMessage(sender, payload, signer.sign(_DOMAIN, payload)))


def claimed_sender(data: bytes) -> str:
    """Return the unverified sender of a message, or an empty string if it is malformed."""
    try:
        return msgspec.msgpack.decode(data, type=SignedMessage).sender
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ""


def verify_message(data: bytes, kind: type[T], keys: dict[str, str]) -> tuple[str, T]:
    """Return the sender and the message; ``keys`` are hexadecimal verification keys by name.

    Raises
    ------
    ValueError
        The message is malformed, or not signed by one of the keys.
    """
    try:
        signed = msgspec.msgpack.decode(data, type=SignedMessage)
        key = bytes.fromhex(keys.get(signed.sender, ""))
        if not verify(key, _DOMAIN, signed.payload, signed.signature):
            raise ValueError(f"the signature is not that of a member named {signed.sender[:64]!r}")
        return signed.sender, msgspec.msgpack.decode(signed.payload, type=kind)
    except msgspec.DecodeError as error:
        raise ValueError(f"the message is malformed ({error})") from None
