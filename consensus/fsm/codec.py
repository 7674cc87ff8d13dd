"""Decoding of log entries and commands.

Invariant: decoding never raises. Invalid entries and operations are skipped, and invalid commands are rejected.
"""

from collections.abc import Callable
from itertools import chain
from typing import Annotated

import msgspec

from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.fsm.store.msgpack_depth import is_shallow
from quorate.consensus.protocol.bounds import MAX_ITEMS
from quorate.consensus.protocol.commands import Command, LogEntry, Op
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments, Expiry, RecoveryEntry
from quorate.scheduling.model.task import HlcTimestamp, Ms, Task

MAX_SALVAGED_BYTES = 256 * 1024
"""A larger entry with an invalid operation is ignored entirely, because searching it would block the peer."""


class DecodedEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A `LogEntry` with its operations decoded."""

    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: Annotated[list[Op], msgspec.Meta(max_length=MAX_ITEMS)]
    expiry: Expiry | None = None
    adjustments: ClockAdjustments = NO_ADJUSTMENTS


_decode_batch = msgspec.msgpack.Decoder(DecodedEntry).decode
_decode_entry = msgspec.msgpack.Decoder(LogEntry).decode
_decode_recovery = msgspec.msgpack.Decoder(RecoveryEntry).decode
_decode_op = msgspec.msgpack.Decoder(Op).decode
_decode_command: Callable[[bytes], Command] = msgspec.msgpack.Decoder(Command).decode
_DECODE_ERRORS = (msgspec.MsgspecError, ValueError)
"""Exceptions raised for invalid input. Invalid UTF-8 raises ValueError."""


def read_command(data: bytes) -> Command | None:
    try:
        return _decode_command(data)
    except _DECODE_ERRORS:
        return None


def read_entry(entry: bytes) -> DecodedEntry | None:
    """Decode an entry, skipping invalid operations. Return None if the entry itself is invalid."""
    try:
        return _decode_batch(entry)
    except _DECODE_ERRORS:
        return _read_valid_ops(entry)


def read_recovery_entry(entry: bytes) -> RecoveryEntry | None:
    try:
        return _decode_recovery(entry)
    except _DECODE_ERRORS:
        return None


def _read_valid_ops(entry: bytes) -> DecodedEntry | None:
    if len(entry) > MAX_SALVAGED_BYTES or not is_shallow(entry):
        return None
    try:
        envelope = _decode_entry(entry)
    except _DECODE_ERRORS:
        return None
    ops = list(chain.from_iterable(map(_read_op, envelope.ops)))
    return DecodedEntry(
        envelope.elapsed, envelope.stamp, envelope.first_of_term, ops, envelope.expiry, envelope.adjustments
    )


def _read_op(raw: msgspec.Raw) -> list[Op]:
    try:
        return [_decode_op(raw)]
    except _DECODE_ERRORS:
        return []


def unpack_untrusted(record: bytes) -> Task | None:
    """Decode a task record supplied in a command, or return None if it is invalid."""
    if not is_shallow(record):
        return None
    try:
        return unpack_task(record)
    except (msgspec.MsgspecError, ValueError):
        return None
