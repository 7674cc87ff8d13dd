"""Failures of peers, as the cluster keeps them."""

import msgspec

from quorate.client.protocol.filters import Consistency
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport


class Assessment(msgspec.Struct, frozen=True):
    """kind: `silent` (dead, hanging or cut off) or `restarted`. together: with another peer. running: attempts lost
    with it. unserved: handlers of these that no other peer has."""

    kind: str
    together: bool
    running: int
    quarantined: int
    waiting_behind: int
    unserved: tuple[str, ...]


class RecoveryPlan(msgspec.Struct, frozen=True):
    """action: `none`, `elsewhere`, or `await` (a peer that has the handlers)."""

    action: str
    expected_s: float | None


class RecoveryResult(msgspec.Struct, frozen=True):
    """After how long all it was running ran again or had ended, and the peer was back; None: not yet."""

    recovered_s: float | None
    returned_s: float | None
    left: int


class FailureInfo(msgspec.Struct, frozen=True):
    id: int
    peer: str
    incarnation: int
    at: str
    assessment: Assessment
    plan: RecoveryPlan
    result: RecoveryResult


class _Page(msgspec.Struct):
    failures: list[FailureInfo]


_read = msgspec.json.Decoder(_Page).decode


async def failures(calls: HttpTransport, consistency: Consistency) -> list[FailureInfo]:
    call = ClientRequest("GET", "/v1/failures", Effect.READ, query={"consistency": consistency})
    return _read((await calls.send(call)).body).failures
