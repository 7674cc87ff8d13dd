"""Decoding of log entries and commands.

Invariants:

- Data is decoded completely or not at all. This includes the commands and records that are nested in it as bytes.
- The proposer, the leader, the followers and the state machine all use these functions, so a build can apply whatever
  it lets into the log.
- No type here is recursive or skips unknown fields, so the result does not depend on the interpreter's stack.
"""

from collections.abc import Callable, Iterable
from typing import Annotated, Any

import msgspec

from quorate.consensus.fsm.records.core import unpack_task
from quorate.consensus.protocol.bounds import MAX_ITEMS, Level
from quorate.consensus.protocol.codec import DECODE_ERRORS, UndecodableError
from quorate.consensus.protocol.commands import (
    AppendJournal,
    Command,
    IdempotentCommand,
    Op,
    Reconcile,
    RetryTask,
    SetNamespace,
)
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments, Expiry, RecoveryEntry
from quorate.scheduling.model.task import HlcTimestamp, Ms, Retry


class DecodedEntry(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A `LogEntry` with its operations decoded."""

    elapsed: Ms
    stamp: HlcTimestamp
    first_of_term: bool
    ops: Annotated[list[Op], msgspec.Meta(max_length=MAX_ITEMS)]
    expiry: Expiry | None = None
    adjustments: ClockAdjustments = NO_ADJUSTMENTS
    initial_level: Level = 0


_decode_command: Callable[[bytes], Command] = msgspec.msgpack.Decoder(Command).decode
_decode_batch = msgspec.msgpack.Decoder(DecodedEntry).decode
_decode_recovery = msgspec.msgpack.Decoder(RecoveryEntry).decode
decode_retry = msgspec.msgpack.Decoder(Retry).decode


def decode_entry(data: bytes) -> tuple[DecodedEntry | RecoveryEntry, list[Command]]:
    """Return a log entry and the command of each of its operations, or raise `UndecodableError`."""
    entry = decode_envelope(data)
    if isinstance(entry, RecoveryEntry):
        return entry, []
    return entry, [decode_command(op.command) for op in entry.ops]


def decode_envelope(data: bytes) -> DecodedEntry | RecoveryEntry:
    """Decode a log entry, but leave the commands in it as bytes. Raise `UndecodableError` if the entry is invalid."""
    # The two kinds of entry have no tag. Nearly all are batches, so an error describes the entry as one.
    try:
        return _decode_batch(data)
    except DECODE_ERRORS as error:
        reason = f"invalid entry: {error}"
    try:
        return _decode_recovery(data)
    except DECODE_ERRORS:
        raise UndecodableError(reason) from None


def decode_command(data: bytes) -> Command:
    """Decode a command and check everything that is nested in it, or raise `UndecodableError`."""
    try:
        command = _decode_command(data)
        if type(command) in _NESTED_CHECKS:
            _NESTED_CHECKS[type(command)](command)
    except DECODE_ERRORS as error:
        raise UndecodableError(f"invalid command: {error}") from None
    return command


def _check_wrapped(wrapper: IdempotentCommand) -> None:
    """Decode the command inside an `IdempotentCommand`. It must not be another, so that the depth is bounded."""
    command = _decode_command(wrapper.command)
    if isinstance(command, IdempotentCommand):
        raise UndecodableError("an idempotent command contains another one")
    if type(command) in _NESTED_CHECKS:
        _NESTED_CHECKS[type(command)](command)


def _check_tasks(records: Iterable[bytes]) -> None:
    """Raise an error unless each task record that is not empty can be decoded."""
    for record in records:
        if record:
            unpack_task(record)


_NESTED_CHECKS: dict[type, Callable[[Any], object]] = {
    IdempotentCommand: _check_wrapped,
    RetryTask: lambda command: _check_tasks([command.record]),
    AppendJournal: lambda command: _check_tasks(command.history.values()),
    Reconcile: lambda command: _check_tasks(result.record for result in command.results),
    SetNamespace: lambda command: command.retry and decode_retry(command.retry),
}
"""The commands with bytes that the state machine decodes, each with a function that raises if it could not."""


def read_entry(data: bytes) -> DecodedEntry | None:
    """Inspect a log entry outside the state machine. Return None if it is not a valid batch of operations."""
    try:
        return _decode_batch(data)
    except DECODE_ERRORS:
        return None


def read_command(data: bytes) -> Command | None:
    """Decode a command like `decode_command`, but return None if the data cannot be decoded."""
    try:
        return decode_command(data)
    except UndecodableError:
        return None
