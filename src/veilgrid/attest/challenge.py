"""Challenge processes for evidence with single-use nonces [attestation 8].

Each verifier has its own :class:`AdmissionControl`, which does no I/O: the caller sends the
challenges and passes in the responses. The threat model is in [attestation 7].
"""

from dataclasses import dataclass
from typing import Final

from veilgrid.attest.evidence import Claims, Evidence, EvidenceRefused, binding
from veilgrid.attest.policy import Policy
from veilgrid.attest.verify import verify
from veilgrid.errors import invariant
from veilgrid.machine import NodeId
from veilgrid.secret import Randomness

NONCE_LENGTH: Final = 32
ANSWER_MAX_S: Final = 60.0
VALID_S: Final = 3600.0
_WAITING_MAX: Final = 4096


@dataclass(frozen=True, slots=True)
class Admittance:
    """The verified claims of a process, and the time until which they are valid."""

    claims: Claims
    until_s: float


@dataclass(frozen=True, slots=True)
class _PendingChallenge:
    nonce: bytes
    public_key: bytes
    at_s: float


class Gate:
    """Track outstanding challenges and admitted processes.

    Parameters
    ----------
    policy
        The requirements on evidence; :meth:`replace_policy` changes them.
    randomness
        The source of nonces.
    answer_max_s
        The timeout of a challenge.
    valid_s
        The lifetime of an admission.
    """

    def __init__(
        self,
        policy: Policy,
        randomness: Randomness,
        *,
        answer_max_s: float = ANSWER_MAX_S,
        valid_s: float = VALID_S,
    ) -> None:
        self._policy = policy
        self._randomness = randomness
        self._answer_max_s = answer_max_s
        self._valid_s = valid_s
        self._asked: dict[NodeId, _PendingChallenge] = {}
        self._admitted: dict[NodeId, Admittance] = {}
        self._has_told_software = False

    def challenge(self, node: NodeId, public_key: bytes, now_s: float) -> bytes:
        """Return a new nonce for ``node``, which invalidates any earlier one.

        Parameters
        ----------
        node
            The name in its certificate.
        public_key
            Its signing key according to the membership file.
        now_s : seconds since 1970
            The verifier's clock.
        """
        if node not in self._asked and len(self._asked) >= _WAITING_MAX:
            oldest = min(self._asked, key=lambda peer: self._asked[peer].at_s)
            del self._asked[oldest]
        nonce = self._randomness.octets(NONCE_LENGTH)
        invariant(len(nonce) == NONCE_LENGTH, "randomness gives the requested number of bytes")
        self._asked[node] = _PendingChallenge(nonce, public_key, now_s)
        return nonce

    def admit(self, node: NodeId, evidence: Evidence, now_s: float) -> Claims:
        """Verify the response of ``node``. Its nonce is consumed whatever the result.

        Parameters
        ----------
        node
            The name in the certificate of the connection on which the response arrived.
        evidence
            The evidence in the response.
        now_s : seconds since 1970
            The verifier's clock.

        Raises
        ------
        EvidenceRefused
            The node was not challenged, answered too late, or its evidence is rejected.
        """
        challenge = self._asked.pop(node, None)
        self._admitted.pop(node, None)
        if challenge is None:
            raise EvidenceRefused((f"{node} was not challenged, or has already answered",))
        waited_s = now_s - challenge.at_s
        if not 0 <= waited_s <= self._answer_max_s:
            problem = (
                f"{node} answered after {waited_s:.0f} s; the timeout is {self._answer_max_s:g} s"
            )
            raise EvidenceRefused((problem,))
        report_data = binding(challenge.public_key, challenge.nonce)
        claims = verify(
            evidence,
            self._policy,
            now_s,
            report_data,
            is_told=not self._has_told_software,
            asked_s=challenge.at_s,
        )
        self._has_told_software |= not claims.hardware
        self._admitted[node] = Admittance(claims, now_s + self._valid_s)
        return claims

    def admission(self, node: NodeId, now_s: float) -> Admittance | None:
        """Return the admission of ``node``, or None if it has none or it has expired."""
        admitted = self._admitted.get(node)
        return admitted if admitted is not None and now_s <= admitted.until_s else None

    def replace_policy(self, policy: Policy) -> None:
        """Switch to another policy, which cancels all admissions and challenges."""
        self._policy = policy
        self._asked.clear()
        self._admitted.clear()
