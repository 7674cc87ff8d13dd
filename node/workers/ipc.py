"""Length-prefixed msgpack messages between a peer and its child processes.

Invariant: messages contain only data, never code, and a frame's length is checked before memory is allocated.
"""

import os
from collections.abc import Callable
from typing import TypeVar

import msgspec

from quorate.consensus.protocol.handler_rpc import RpcRequest, RpcResponse
from quorate.node.handlers.effects import StagingSettings
from quorate.scheduling.model.task import Attempt, AttemptOutcome

FRAME_MAX_BYTES = 256 * 1024 * 1024
"""Maximum size of a message. No valid arguments or result come near it, so a larger size indicates corruption."""
_HEADER_BYTES = 4


class InitChild(msgspec.Struct, frozen=True, tag=True):
    """The first message to a child. `parent` is the PID of the process that the child must not outlive."""

    parent: int
    import_path: list[str]
    modules: list[str]
    result_max_bytes: int
    staging: StagingSettings


class RunAttempt(msgspec.Struct, frozen=True, tag=True):
    attempt: Attempt


class SignalAttempt(msgspec.Struct, frozen=True, tag=True):
    """Tells the child process that its running attempt was cancelled or that the peer lost its lease, and why."""

    fence: int
    cancelled: str
    lost: str


class ChildReady(msgspec.Struct, frozen=True, tag=True):
    """Sent by the child after importing its modules. `problem` is the import error, or "" on success."""

    problem: str


class AttemptFinished(msgspec.Struct, frozen=True, tag=True):
    outcome: AttemptOutcome


class ChildRequest(msgspec.Struct, frozen=True, tag=True):
    """An RPC request from the running attempt. The child waits for the `ParentResponse` before sending another."""

    request: RpcRequest


class ParentResponse(msgspec.Struct, frozen=True, tag=True):
    fence: int
    response: RpcResponse


ToChild = InitChild | RunAttempt | SignalAttempt | ParentResponse
FromChild = ChildReady | AttemptFinished | ChildRequest

T = TypeVar("T")


def encode_frame(message: ToChild | FromChild) -> bytes:
    body = msgspec.msgpack.encode(message)
    return len(body).to_bytes(_HEADER_BYTES) + body


def read_frame(fd: int, decode: Callable[[bytes], T]) -> T | None:
    """Block until the next message arrives, or return None at EOF. Raises msgspec.DecodeError for an invalid frame."""
    header = _read_exactly(fd, _HEADER_BYTES)
    if header is None:
        return None
    size = int.from_bytes(header)
    if size > FRAME_MAX_BYTES:
        raise msgspec.DecodeError(f"frame too large: {size} bytes, expected at most {FRAME_MAX_BYTES}")
    body = _read_exactly(fd, size)
    return None if body is None else decode(body)


def _read_exactly(fd: int, size: int) -> bytes | None:
    parts: list[bytes] = []
    while size:
        part = os.read(fd, min(size, 1 << 20))
        if not part:
            return None
        parts.append(part)
        size -= len(part)
    return b"".join(parts)


decode_to_child = msgspec.msgpack.Decoder(ToChild).decode
decode_from_child = msgspec.msgpack.Decoder(FromChild).decode
