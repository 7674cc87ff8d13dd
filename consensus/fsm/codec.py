"""Decoding of log entries and commands.

Invariant: decoding never raises. Invalid entries and operations are skipped, and invalid commands are rejected.
"""

from collections.abc import Callable
from typing import Annotated, TypeVar

import msgspec

from quorate.consensus.fsm.store.msgpack_depth import is_shallow
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.bounds import MAX_ITEMS, Level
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
    initial_level: Level = 0


_DECODE_ERRORS = (msgspec.MsgspecError, ValueError)
"""Exceptions raised for invalid input. Invalid UTF-8 raises ValueError."""


T = TypeVar("T")


def reader_of(decoder: "msgspec.msgpack.Decoder[T]") -> Callable[[bytes], T | None]:
    """Return a function that decodes its input, or returns None if the input is invalid."""

    def read(data: bytes) -> T | None:
        try:
            return decoder.decode(data)
        except _DECODE_ERRORS:
            return None

    return read


read_command: Callable[[bytes], Command | None] = reader_of(msgspec.msgpack.Decoder(Command))
_read_batch = reader_of(msgspec.msgpack.Decoder(DecodedEntry))
_read_envelope = reader_of(msgspec.msgpack.Decoder(LogEntry))
_read_op = reader_of(msgspec.msgpack.Decoder(Op))
read_recovery_entry = reader_of(msgspec.msgpack.Decoder(RecoveryEntry))
_read_task = reader_of(msgspec.msgpack.Decoder(Task))


def read_entry(entry: bytes) -> DecodedEntry | None:
    """Decode an entry, skipping invalid operations. Return None if the entry itself is invalid."""
    batch = _read_batch(entry)
    if batch is None and len(entry) <= MAX_SALVAGED_BYTES and is_shallow(entry) and (envelope := _read_envelope(entry)):
        ops = [op for raw in envelope.ops if (op := _read_op(bytes(raw))) is not None]
        return record_from(envelope, DecodedEntry, ops=ops)
    return batch


def unpack_untrusted(record: bytes) -> Task | None:
    """Decode a task record supplied in a command, or return None if it is invalid."""
    return _read_task(record) if is_shallow(record) else None
