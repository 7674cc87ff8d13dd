"""Check every message from another peer once, after it is decoded and before it is dispatched.

The decoder has enforced the bounds that the message types declare. This module has the rules that relate several
fields, look inside encoded data or depend on the receiving peer.

Invariants:

- A rejected message changes nothing. `undecodable.py` handles those that raise `UndecodableError`.
- No term above `term_ceiling` is adopted, voted for or stored, whether it is in a message, an entry or a snapshot.
- The entries of an append are consecutive, and each can be stored and read back at startup.
- The checks of terms and indexes do not read the Raft state, so they never reject a message for being out of date.
- The leader checks a forwarded operation by the rules with which followers check it in a log entry, so
  a forwarded operation cannot stall replication.
"""

from collections.abc import Callable
from typing import Any, get_args

from quorate.consensus.admin import temporary_peers
from quorate.consensus.fsm.codec import DecodedEntry, decode_command, decode_entry
from quorate.consensus.protocol import codec, messages
from quorate.consensus.protocol.bounds import counter_ceiling, term_ceiling, time_ceiling_ms
from quorate.consensus.protocol.codec import DECODE_ERRORS, MalformedMessageError, UndecodableError
from quorate.consensus.protocol.commands import Command, IdempotentCommand, Op, OpenSession, RaiseLevel
from quorate.consensus.protocol.members import generation_of, is_temporary
from quorate.consensus.protocol.messages import (
    AppendEntries,
    BootstrapStatus,
    PreVoteReply,
    RaftMessage,
    ReadIndexReply,
    ReadIndexRequest,
    SnapshotChunk,
    TimeoutNow,
)
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.log import CONFIG, NO_OP, REGULAR, decode_config
from quorate.consensus.replica.proposer import MAX_OP_BYTES
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.history import ArchivedRecord, decode_row
from quorate.scheduling.model.hlc import wall_ms_of
from quorate.scheduling.model.task import TERMINAL_STATES

_CHECKED_COMMANDS = frozenset({IdempotentCommand, OpenSession, RaiseLevel})
_WITHOUT_TERM = (ReadIndexRequest, ReadIndexReply, BootstrapStatus)


def check_raft_message(message: RaftMessage, wall_ms: int) -> None:
    """Raise `MalformedMessageError` if no correct peer could have sent the message at Unix time `wall_ms`."""
    if isinstance(message, _WITHOUT_TERM):
        return
    term = message.term
    if type(message) is AppendEntries:
        _check_entries(message)
    elif type(message) is SnapshotChunk:
        _check_chunk(message, wall_ms)
    elif type(message) is PreVoteReply:
        term = max(term, message.proposed_term)
    elif type(message) is TimeoutNow:
        term += 1  # The recipient campaigns in the next term without asking the other voters.
    if term > term_ceiling(wall_ms):
        raise MalformedMessageError(f"term: {term} is implausible; expected at most {term_ceiling(wall_ms)}")


def _check_entries(message: AppendEntries) -> None:
    previous = message.prev_index
    previous_term = message.prev_term
    for command, index, term in message.entries:
        if index != previous + 1:
            raise MalformedMessageError(f"entries: index {index} follows index {previous}")
        if not previous_term <= term <= message.term:
            raise MalformedMessageError(
                f"entries: entry {index} has term {term}; expected {previous_term} to {message.term}"
            )
        kind = command[:1]
        if kind == CONFIG:
            _check_config(command, index)
        elif kind not in (REGULAR, NO_OP):
            raise UndecodableError(f"entries: entry {index} has the unknown type {kind.hex()}")
        previous = index
        previous_term = term


def _check_config(command: bytes, index: int) -> None:
    try:
        config = decode_config(command, index)
    except DECODE_ERRORS as error:
        raise UndecodableError(f"entries: the configuration in entry {index} is invalid: {error}") from None
    if not config.voters:
        raise MalformedMessageError(f"entries: the configuration in entry {index} has no voter")


def _check_chunk(message: SnapshotChunk, wall_ms: int) -> None:
    if message.index_term > message.term:
        raise MalformedMessageError(f"index_term: {message.index_term} is after the leader's term {message.term}")
    if message.index > counter_ceiling(wall_ms):
        raise MalformedMessageError(f"index: {message.index} is implausible")
    if message.offset + len(message.data) > message.total:
        raise MalformedMessageError(f"data: the chunk at offset {message.offset} ends after {message.total} bytes")


class MessageValidator:
    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._wall_ms = replica.ports.clock.wall_ms
        self._checks: dict[type, Callable[[PeerId, Any], None]] = {
            **dict.fromkeys(get_args(messages.RaftMessage), self._check_raft),
            messages.AppendEntries: self._check_append,
            messages.BootstrapStatus: self._check_bootstrap,
            messages.Hello: self._check_hello,
            messages.Forward: self._check_forward,
            messages.StatusReportReply: self._check_status_reply,
            messages.HistoryReply: self._check_history,
            messages.LookupReply: self._check_lookup,
        }

    def check(self, sender: PeerId, message: messages.Message | messages.Hello) -> None:
        """Raise `MalformedMessageError` if no correct peer could have sent the message."""
        if is_temporary(sender):
            temporary_peers.check_message(sender, message)
        if (check := self._checks.get(type(message))) is not None:
            try:
                check(sender, message)
            except MalformedMessageError as error:
                raise type(error)(f"{type(message).__name__}.{error}") from None

    def _check_time(self, field: str, time_ms: int) -> None:
        if time_ms > time_ceiling_ms(self._wall_ms()):
            raise MalformedMessageError(f"{field}: {time_ms} ms is implausibly far in the future")

    def _check_incarnation(self, field: str, incarnation: int) -> None:
        """Reject an incarnation that the next incarnation of the same peer could not exceed."""
        if incarnation > counter_ceiling(self._wall_ms()):
            raise MalformedMessageError(f"{field}: the incarnation {incarnation} is implausible")

    # --- handshakes and Raft

    def _check_hello(self, sender: PeerId, hello: messages.Hello) -> None:
        self._check_incarnation("incarnation", hello.incarnation)
        if mark := hello.marks.get(self._replica.settings.me):  # This peer may continue from these numbers.
            self._check_incarnation("marks", max(mark.incarnation, generation_of(mark.disk)))
        self._check_bootstrap(sender, hello)

    def _check_bootstrap(self, _sender: PeerId, message: messages.Hello | messages.BootstrapStatus) -> None:
        if message.bootstrap_id and not self._replica.raft.bootstrapped and not any(message.disks.values()):
            raise MalformedMessageError("disks: the initial configuration has no voter")

    def _check_raft(self, _sender: PeerId, message: messages.RaftMessage) -> None:
        check_raft_message(message, self._wall_ms())

    def _check_append(self, _sender: PeerId, message: messages.AppendEntries) -> None:
        check_raft_message(message, self._wall_ms())
        for data, index, _ in message.entries:
            if data[:1] != REGULAR:
                continue
            try:
                entry, commands = decode_entry(data[1:])
            except UndecodableError as error:
                raise UndecodableError(f"entries: cannot decode entry {index}: {error}") from None
            if isinstance(entry, DecodedEntry):
                self._check_time("entries", max(entry.elapsed, entry.adjustments.downtime_ms, wall_ms_of(entry.stamp)))
                self._check_ops("entries", entry.ops, commands)

    def _check_status_reply(self, _sender: PeerId, message: messages.StatusReportReply) -> None:
        self._check_time("elapsed", message.elapsed)

    # --- operations

    def _check_forward(self, sender: PeerId, message: messages.Forward) -> None:
        if any(len(raw) > MAX_OP_BYTES for raw in message.ops):
            raise MalformedMessageError(f"ops: an operation is larger than {MAX_OP_BYTES:,} bytes")
        ops = [codec.decode_op(raw) for raw in message.ops]
        if any(op.peer != sender for op in ops):
            raise MalformedMessageError("ops: an operation names another peer as its origin")
        try:
            commands = [decode_command(op.command) for op in ops]
        except UndecodableError as error:
            raise UndecodableError(f"ops: {error}") from None
        if is_temporary(sender):
            temporary_peers.check_commands(sender, commands, self._replica.settings.session_ttl_s)
        self._check_ops("ops", ops, commands)

    def _check_ops(self, field: str, ops: list[Op], commands: list[Command]) -> None:
        """Reject the operations that would permanently stop a peer. The state machine handles all other input."""
        if ops:
            self._check_incarnation(field, max([op.incarnation for op in ops]))
        for command in commands:
            if type(command) in _CHECKED_COMMANDS:
                self._check_command(field, command)

    def _check_command(self, field: str, command: Command) -> None:
        if isinstance(command, IdempotentCommand):
            command = decode_command(command.command)
        if isinstance(command, OpenSession):
            self._check_incarnation(field, command.incarnation)
        elif isinstance(command, RaiseLevel):
            raft = self._replica.raft
            newest = self._replica.settings.levels[1]
            # The level rises only if every voter supports it. A nonvoter is not asked, and stops applying instead.
            if command.to > newest and (raft.leading or raft.is_voter(raft.me)):
                raise MalformedMessageError(
                    f"{field}: feature level {command.to} is above {newest}, the highest that this voter supports; "
                    "install the version that the other peers run"
                )

    # --- task history and islands

    def _check_lookup(self, _sender: PeerId, message: messages.LookupReply) -> None:
        try:
            for data in filter(None, message.rows):
                decode_row(data)
        except codec.DECODE_ERRORS as error:
            raise MalformedMessageError(f"rows: a row is invalid: {error}") from None

    def _check_history(self, _sender: PeerId, message: messages.HistoryReply) -> None:
        if message.upto_end > self._replica.machine.end_seq and not self._replica.history_complete:
            raise MalformedMessageError(f"upto_end: task number {message.upto_end} has not finished")
        previous = message.after_end
        for data in message.rows:
            try:
                row = decode_row(data)
            except codec.DECODE_ERRORS as error:
                raise MalformedMessageError(f"rows: the row after task number {previous} is invalid: {error}") from None
            is_unfinished = not isinstance(row, ArchivedRecord) and row.state not in TERMINAL_STATES
            if is_unfinished or not previous < row.end_seq <= message.upto_end:
                raise MalformedMessageError(f"rows: the row after task number {previous} is unfinished or out of order")
            previous = row.end_seq
