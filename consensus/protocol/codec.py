"""Encode and decode peer messages, operations and log entries.

Invariant: only this module encodes frames and state machine entries. Decoding raises only `MalformedMessageError`.
"""

from collections.abc import Sequence

import msgspec

from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Command, LogEntry, Op
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments, Expiry, RecoveryEntry
from quorate.consensus.protocol.messages import Message


class MalformedMessageError(ValueError):
    """The bytes are not a valid message or operation, or its values are implausible."""


class UndecodableError(MalformedMessageError):
    """This build cannot decode a log entry or a command."""


MAX_REASON_LENGTH = 300
"""The reason for rejecting data can quote that data, so it is shortened."""
_frames: msgspec.msgpack.Decoder[Message] = msgspec.msgpack.Decoder(Message)
_ops = msgspec.msgpack.Decoder(Op)
DECODE_ERRORS = (msgspec.MsgspecError, ValueError, RecursionError)
"""The exceptions that msgspec raises for invalid input. `ValueError` covers invalid UTF-8."""


def encode_message(message: Message) -> bytes:
    return levels.pack(message)


def decode_message(frame: bytes) -> Message:
    try:
        return _frames.decode(frame)
    except DECODE_ERRORS as error:
        raise MalformedMessageError(f"frame: {error}") from None


def encode_op(peer: str, incarnation: int, number: int, floor: int, command: Command, level: int) -> bytes:
    """Encode a command for the cluster's feature level. Raise `FeatureLevelError` if it needs a higher level."""
    return levels.pack(Op(peer, incarnation, number, floor, levels.encode(command, level)))


def decode_op(data: bytes | msgspec.Raw) -> Op:
    try:
        return _ops.decode(data)
    except DECODE_ERRORS as error:
        raise MalformedMessageError(f"operation: {error}") from None


def encode_recovery_entry(wall_ms: int) -> bytes:
    return levels.pack(RecoveryEntry(wall_ms))


def encode_entry(
    elapsed: int,
    stamp: int,
    first_of_term: bool,
    ops: Sequence[bytes],
    expiry: Expiry | None = None,
    *,
    adjustments: ClockAdjustments = NO_ADJUSTMENTS,
    initial_level: int = 0,
) -> bytes:
    raw_ops = [msgspec.Raw(op) for op in ops]
    return levels.pack(LogEntry(elapsed, stamp, first_of_term, raw_ops, expiry, adjustments, initial_level))
