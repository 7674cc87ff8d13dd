"""What a running attempt asks of its peer while it runs: a kept value, or that a checkpoint be saved.

Law: plain data both ways, so that a handler in a child process asks the same.
"""

import msgspec

from quorate.consensus.protocol.commands import (
    Acquire,
    Done,
    Refused,
    RejectCheckpoint,
    Release,
    SaveCheckpoint,
    TakeItem,
    Unknown,
    Withdraw,
)
from quorate.scheduling.model.configs import TaskConfigRecord
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.task import Count, Retry

RPC_TIMEOUT_S = 10.0
"""Within so many seconds there is an answer, if only that there is none."""
GRANT_POLL_S = 1.0
"""Whoever waits for his turn looks up so often, and can be told to stop."""


class GetValue(msgspec.Struct, frozen=True, array_like=True, tag="get"):
    namespace: str
    key: str


class ValueReply(msgspec.Struct, frozen=True, array_like=True, tag="found"):
    """`value`: JSON; None, with version 0: nothing is kept there."""

    value: bytes | None
    version: Count


class AwaitGrant(msgspec.Struct, frozen=True, array_like=True, tag="turn"):
    """Answered when the request of this number has all it asked for (its fences), or after `TURN_S`, when it still
    waits (nothing). Refused: how its place came to an end."""

    request: Count


class GetDefaults(msgspec.Struct, frozen=True, array_like=True, tag="defaults"):
    """What fills in what a task leaves open that names this handler, namespace and configuration ("": none)."""

    handler: str
    namespace: str
    config: str


class DefaultsReply(msgspec.Struct, frozen=True, array_like=True, tag="defaults"):
    """As the peer's replica knows them. `retry`: the namespace's."""

    declared: Declaration | None
    retry: Retry | None
    configured: TaskConfigRecord | None


RpcRequest = (
    GetValue | SaveCheckpoint | RejectCheckpoint | TakeItem | GetDefaults | Acquire | AwaitGrant | Release | Withdraw
)
RpcResponse = ValueReply | DefaultsReply | Done | Refused | Unknown
