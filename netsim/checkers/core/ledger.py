"""Pair the commands of each committed log entry with the events that the entry produced.

Commands are decoded from the bytes that disks have flushed, without consulting a state machine. This module must
therefore skip the same proposals as the state machine does: duplicates, proposals that a peer sent before its latest
restart, and proposals that their sender abandoned.

Invariants:
- Each entry is passed to the checkers once, in log order, with all its events, after some peer has applied it.
- Neither the monotonic time nor the hybrid logical clock timestamp of entries decreases, even across leaders. The only
  exception is the entry in which the timestamps catch up with a setback of the clocks.

One log entry can hold several commands. Checkers cannot see the state between them, so they must accept any order of
the changes within one entry.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import (
    AppendJournal,
    Command,
    DeleteSchedule,
    Finish,
    FireSchedule,
    IdempotentCommand,
    Op,
    OpenClientSession,
    OpenSession,
    Pause,
    PauseSchedule,
    PurgeTasks,
    Reconcile,
    RejectCheckpoint,
    RenewClientSessions,
    RestoreCheckpoint,
    Resume,
    ResumeSchedule,
    RetryTask,
    SaveCheckpoint,
    SetLimits,
    SetNamespace,
    SetRollout,
    SetSchedule,
    StageBatch,
)
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments, Expiry
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.checkers.core.commits import CommitTracker, ProgressTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLog
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.invariant import CheckTrigger, Invariant
from quorate.netsim.world.host import SimHost

DECODED_COMMANDS = (
    AppendJournal,
    DeleteSchedule,
    Finish,
    FireSchedule,
    IdempotentCommand,
    OpenClientSession,
    OpenSession,
    RenewClientSessions,
    Pause,
    PauseSchedule,
    PurgeTasks,
    Reconcile,
    RejectCheckpoint,
    RestoreCheckpoint,
    Resume,
    ResumeSchedule,
    RetryTask,
    SaveCheckpoint,
    SetLimits,
    SetNamespace,
    SetRollout,
    SetSchedule,
    StageBatch,
)
"""The command types that are decoded for the checkers. Decoding every type would double the simulation time."""
_TAGS = frozenset(str(command.__struct_config__.tag).encode() for command in DECODED_COMMANDS)
MAX_UNAPPLIED = 4_000
"""When more log entries than this are buffered, those that were flushed but never committed are discarded."""
REGULAR = b"\x00"


class _RawEntry(msgspec.Struct, frozen=True, array_like=True):
    elapsed: int
    stamp: int
    first_of_term: bool
    ops: list[Op]
    expiry: Expiry | None = None
    adjustments: ClockAdjustments = NO_ADJUSTMENTS


class LedgerEntry(NamedTuple):
    """One applied log entry.

    Attributes:
        at: Log index.
        elapsed: Cluster monotonic time after the entry, in milliseconds.
        renewed: The value of `elapsed` at the current leader's first entry.
        silent: The client sessions that this entry records as silent.
        scheduling_ms: The Unix time with which the entry compares start times, deadlines and occurrences.
        age: The cluster's monotonic time plus its downtime.
        set_back_at: The index of the last entry that set the scheduling time back, or undid that.
    """

    at: int
    elapsed: int
    renewed: int
    silent: list[str]
    scheduling_ms: int
    age: int
    set_back_at: int
    commands: list[Command]
    events: list[Event]
    tasks: list[TaskEvent]
    """The task events among `events`."""


class _ProposerState(msgspec.Struct, eq=False):
    incarnation: int
    floor: int = 0
    seen: set[int] = set()


_read_entry = msgspec.msgpack.Decoder(_RawEntry).decode
_read_command = msgspec.msgpack.Decoder(Command).decode


class Ledger(Invariant):
    name = "monotonic_time"
    trigger = CheckTrigger.STATE_CHANGE

    progress: ProgressTracker
    event_log: MergedEventLog
    commits: CommitTracker
    on_entry: Callable[[LedgerEntry], None]
    """Called for every log entry that has events or a command listed in `DECODED_COMMANDS`."""
    on_commit: Sequence[Callable[[int, int, bytes], None]]
    """Called afterwards, and for all other entries too, with the index, the term and the payload."""
    _flushed: dict[tuple[int, int], bytes] = {}
    """The payload of each flushed entry that has not been read yet, by index and term."""
    _proposers: dict[str, _ProposerState] = {}
    _events: dict[int, list[Event]] = {}
    _published_index: int = FIRST_INDEX
    _last: _RawEntry = _RawEntry(0, 0, False, [])
    _renewed: int = 0
    _set_back_at: int = 0

    def __post_init__(self) -> None:
        self._published_index = self.commits.first_index
        for log in self.commits.logs.values():
            log.listeners.append(self._on_flush)

    def _on_flush(self, _log: DurableLog, index: int, term: int, command: bytes) -> None:
        self._flushed.setdefault((index, term), command)

    def step(self, _host: SimHost) -> None:
        for at, _, event in self.event_log.new:
            self._events.setdefault(at, []).append(event)
        applied = self.progress.current.applied
        if applied <= self._published_index:
            return
        for index in range(self._published_index + 1, applied + 1):
            committed = self.commits.committed.get(index)
            term = 0 if committed is None else committed.term
            raw = self._flushed.pop((index, term), b"")
            self._publish(index, raw)
            for on_commit in self.on_commit:
                on_commit(index, term, raw)
        self._published_index = applied
        if len(self._flushed) > MAX_UNAPPLIED:
            for stale_key in [key for key in self._flushed if key[0] <= applied]:
                del self._flushed[stale_key]

    def _publish(self, index: int, raw: bytes) -> None:
        commands: list[Command] = []
        silent: list[str] = []
        if raw[:1] == REGULAR:
            with suppress(msgspec.MsgspecError, ValueError):  # A malformed entry has no effect.
                entry = _read_entry(memoryview(raw)[1:])
                ops = [op for op in entry.ops if self._takes_effect(op)]
                commands = [_read_command(op.command) for op in ops if _tag(op) in _TAGS]
                self._advance_time(index, entry)
                silent = [silence.session.id for silence in entry.expiry.silent] if entry.expiry else []
        events = self._events.pop(index, [])
        if not (commands or events or silent):
            return
        tasks = [event for event in events if isinstance(event, TaskEvent)]
        elapsed = self._last.elapsed
        adjustments = self._last.adjustments
        now_ms = max(0, (self._last.stamp >> 16) - adjustments.setback_ms)
        age = elapsed + adjustments.downtime_ms
        renewed = self._renewed
        set_back_at = self._set_back_at
        self.on_entry(LedgerEntry(index, elapsed, renewed, silent, now_ms, age, set_back_at, commands, events, tasks))

    def _advance_time(self, index: int, entry: _RawEntry) -> None:
        last = self._last
        self._last = entry
        is_settled = last.adjustments.setback_ms and not entry.adjustments.setback_ms and entry.stamp < last.stamp
        if last.adjustments.setback_ms != entry.adjustments.setback_ms and not is_settled:
            self._set_back_at = index
        if entry.elapsed < last.elapsed or (entry.stamp < last.stamp and not is_settled):
            before = (last.elapsed, last.stamp)
            after = (entry.elapsed, entry.stamp)
            raise self.violation(
                f"log entry {index} moves the cluster's (monotonic time, timestamp) backwards, from {before} to {after}"
            )
        if entry.first_of_term:
            self._renewed = entry.elapsed

    def _takes_effect(self, op: Op) -> bool:
        proposer = self._proposers.get(op.peer)
        if proposer is None or proposer.incarnation < op.incarnation:
            proposer = self._proposers[op.peer] = _ProposerState(op.incarnation)
        if op.incarnation < proposer.incarnation:
            return False
        if op.floor > proposer.floor:
            proposer.floor = op.floor
            proposer.seen = {number for number in proposer.seen if number >= op.floor}
        if op.number < proposer.floor or op.number in proposer.seen:
            return False
        proposer.seen.add(op.number)
        return True


def _tag(op: Op) -> bytes:
    """Return a command's tag, which is the short string at the start of its MessagePack array."""
    return op.command[2 : 2 + (op.command[1] & 0x1F)]
