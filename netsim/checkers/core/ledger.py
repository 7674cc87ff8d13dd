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

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import (
    AppendJournal,
    CastVote,
    ChangeValue,
    Command,
    DeleteSchedule,
    ExpireDeclarations,
    Finish,
    FireSchedule,
    IdempotentCommand,
    Op,
    OpenClientSession,
    OpenSession,
    OpenVote,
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
    TriggerSchedule,
)
from quorate.consensus.protocol.commands.entry import NO_ADJUSTMENTS, ClockAdjustments, Expiry
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker, ProgressTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLogs
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.world.host import SimHost

DECODED_COMMANDS = (
    AppendJournal,
    CastVote,
    ChangeValue,
    DeleteSchedule,
    ExpireDeclarations,
    Finish,
    FireSchedule,
    IdempotentCommand,
    OpenClientSession,
    OpenSession,
    OpenVote,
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
    TriggerSchedule,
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


class LedgerChecker(Checker, ABC):
    """Base class for checkers that examine each applied log entry, with its commands and events, in log order."""

    def __init__(self, ledger: "Ledger") -> None:
        ledger.readers.append(self.read)

    @abstractmethod
    def read(self, entry: LedgerEntry) -> None:
        """Check one log entry. Raises `Violation` on failure."""


class _ProposerState(msgspec.Struct, eq=False):
    incarnation: int
    floor: int = 0
    seen: set[int] = set()


_read_entry = msgspec.msgpack.Decoder(_RawEntry).decode
_read_command = msgspec.msgpack.Decoder(Command).decode


class Ledger(Checker):
    name = "monotonic_time"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(
        self, progress: ProgressTracker, event_log: MergedEventLog, logs: DurableLogs, commits: CommitTracker
    ) -> None:
        self._progress = progress
        self._event_log = event_log
        self._flushed = logs.commands
        self._commits = commits
        self._proposers: dict[str, _ProposerState] = {}
        self._events: dict[int, list[Event]] = {}
        self._published_index = FIRST_INDEX
        self._elapsed = self._stamp = self._renewed = self._set_back_at = 0
        self._adjustments = NO_ADJUSTMENTS
        self.readers: list[Callable[[LedgerEntry], None]] = []
        """Called for every log entry that has events or a command listed in `DECODED_COMMANDS`."""

    def step(self, _host: SimHost) -> None:
        for at, _, event in self._event_log.new:
            self._events.setdefault(at, []).append(event)
        applied = self._progress.current.applied
        if applied <= self._published_index:
            return
        for index in range(self._published_index + 1, applied + 1):
            self._publish(index)
        self._published_index = applied
        if len(self._flushed) > MAX_UNAPPLIED:
            for stale_key in [key for key in self._flushed if key[0] <= applied]:
                del self._flushed[stale_key]

    def _publish(self, index: int) -> None:
        committed = self._commits.committed.get(index)
        raw = self._flushed.pop((index, committed.term), b"") if committed is not None else b""
        commands: list[Command] = []
        silent: list[str] = []
        if raw[:1] == REGULAR:
            try:
                entry = _read_entry(memoryview(raw)[1:])
                commands = [
                    _read_command(op.command) for op in entry.ops if self._takes_effect(op) and _tag(op) in _TAGS
                ]
            except (msgspec.MsgspecError, ValueError):
                entry = None  # A malformed entry has no effect.
            if entry is not None:
                self._advance_time(index, entry)
                silent = [silence.session.id for silence in entry.expiry.silent] if entry.expiry else []
        events = self._events.pop(index, [])
        if commands or events or silent:
            tasks = [event for event in events if isinstance(event, TaskEvent)]
            scheduling_ms = max(0, (self._stamp >> 16) - self._adjustments.setback_ms)
            age = self._elapsed + self._adjustments.downtime_ms
            applied = LedgerEntry(
                index,
                self._elapsed,
                self._renewed,
                silent,
                scheduling_ms,
                age,
                self._set_back_at,
                commands,
                events,
                tasks,
            )
            for read in self.readers:
                read(applied)

    def _advance_time(self, index: int, entry: _RawEntry) -> None:
        setback_ms, new_setback_ms = self._adjustments.setback_ms, entry.adjustments.setback_ms
        is_settled = setback_ms and not new_setback_ms and entry.stamp < self._stamp
        if setback_ms != new_setback_ms and not is_settled:
            self._set_back_at = index
        if entry.elapsed < self._elapsed or (entry.stamp < self._stamp and not is_settled):
            before, after = (self._elapsed, self._stamp), (entry.elapsed, entry.stamp)
            raise self.violation(
                f"log entry {index} moves the cluster's (monotonic time, timestamp) backwards, from {before} to {after}"
            )
        self._elapsed, self._stamp, self._adjustments = entry.elapsed, entry.stamp, entry.adjustments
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
