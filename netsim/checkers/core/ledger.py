"""The log as it took effect: the operations of each entry beside the events it brought about.

Laws:
- Operations are read from the bytes that disks have flushed, and which of them count is reckoned here again: each once,
  none of a life that is superseded, none that its sender has given up. No state is asked.
- An entry is told once, in the order of the log, when some peer has applied it, and with all its events.
- The times of the entries, by the life of the cluster and by the wall, never go back, whoever leads.
- What an operation meets within its own entry is not known: who judges by operations of the same entry is lenient.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import NamedTuple

import msgspec

from quorate.consensus.protocol.commands import Command, Op
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLogs
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

TAGS = frozenset(
    b"finish schedule_set schedule_drop schedule_pause schedule_resume fire trigger namespace pause resume "
    b"value save reject restore forget configure again begin reconcile propose cast rollout open once".split()
)
"""Operations that somebody judges by; reading all of them would take as long as the peers take."""
MAX_UNAPPLIED = 4_000
"""Entries that were flushed and not applied by anybody yet, at most: those of terms that came to nothing go."""
REGULAR = b"\x00"


class _RawEntry(msgspec.Struct, frozen=True, array_like=True):
    elapsed: int
    stamp: int
    fresh: bool
    ops: list[Op]


class LedgerEntry(NamedTuple):
    """One entry, by its index `at`. `elapsed`, `wall_ms`: the times of the cluster after it. `renewed`: the first when
    the last new leader began."""

    at: int
    elapsed: int
    renewed: int
    wall_ms: int
    commands: list[Command]
    events: list[Event]
    tasks: list[TaskEvent]
    """Of the events, those that are told of tasks."""


class LedgerChecker(ABC):
    """A checker that judges what the ledger tells; nothing more is asked of a step."""

    name: str
    trigger = CheckTrigger.END

    def __init__(self, ledger: "Ledger") -> None:
        ledger.readers.append(self.read)

    @abstractmethod
    def read(self, line: LedgerEntry) -> None:
        """Raises Violation."""

    def step(self, machine: SimHost) -> None:  # noqa: B027 - a step is judged as the ledger tells it
        """Nothing is asked of it."""

    def end(self) -> None:  # noqa: B027 - most have judged everything by then
        """Every entry has been judged."""


class _ProposerState:
    __slots__ = ("floor", "incarnation", "seen")

    def __init__(self, incarnation: int) -> None:
        self.incarnation = incarnation
        self.floor = 0
        self.seen: set[int] = set()


_read_entry = msgspec.msgpack.Decoder(_RawEntry).decode
_read_command = msgspec.msgpack.Decoder(Command).decode


class Ledger:
    name = "times_rise"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(
        self, progress: ProgressTracker, story: MergedEventLog, logs: DurableLogs, commits: CommitTracker
    ) -> None:
        self._progress = progress
        self._event_log = story
        self._flushed = logs.commands
        self._commits = commits
        self._clients: dict[str, _ProposerState] = {}
        self._events: dict[int, list[Event]] = {}
        self._upto = FIRST_INDEX
        self._elapsed = self._stamp = self._renewed = 0
        self.readers: list[Callable[[LedgerEntry], None]] = []
        """Told of every entry that has operations of `TAGS` or events."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - what anybody has applied
        for at, _, event in self._event_log.new:
            self._events.setdefault(at, []).append(event)
        applied = self._progress.current.applied
        if applied <= self._upto:
            return
        for index in range(self._upto + 1, applied + 1):
            self._publish(index)
        self._upto = applied
        if len(self._flushed) > MAX_UNAPPLIED:
            for known in [key for key in self._flushed if key[0] <= applied]:
                del self._flushed[known]

    def _publish(self, index: int) -> None:
        committed = self._commits.committed.get(index)
        raw = self._flushed.pop((index, committed.term), b"") if committed is not None else b""
        commands: list[Command] = []
        if raw[:1] == REGULAR:
            try:
                entry = _read_entry(memoryview(raw)[1:])
                commands = [
                    _read_command(op.command) for op in entry.ops if self._takes_effect(op) and _tag(op) in TAGS
                ]
            except (msgspec.MsgspecError, ValueError):
                entry = None  # bytes that are no entry: then nothing of it took effect
            if entry is not None:
                self._advance_time(index, entry)
        events = self._events.pop(index, [])
        if commands or events:
            tasks = [event for event in events if isinstance(event, TaskEvent)]
            line = LedgerEntry(index, self._elapsed, self._renewed, self._stamp >> 16, commands, events, tasks)
            for read in self.readers:
                read(line)

    def _advance_time(self, index: int, entry: _RawEntry) -> None:
        if entry.elapsed < self._elapsed or entry.stamp < self._stamp:
            before, after = (self._elapsed, self._stamp), (entry.elapsed, entry.stamp)
            raise Violation(self.name, f"entry {index} goes back in time from {before} to {after}")
        self._elapsed, self._stamp = entry.elapsed, entry.stamp
        if entry.fresh:
            self._renewed = entry.elapsed

    def _takes_effect(self, op: Op) -> bool:
        client = self._clients.get(op.peer)
        if client is None or client.incarnation < op.incarnation:
            client = self._clients[op.peer] = _ProposerState(op.incarnation)
        if op.incarnation < client.incarnation:
            return False
        if op.floor > client.floor:
            client.floor = op.floor
            client.seen = {number for number in client.seen if number >= op.floor}
        if op.number < client.floor or op.number in client.seen:
            return False
        client.seen.add(op.number)
        return True

    def end(self) -> None:
        """Every entry has been told."""


def _tag(op: Op) -> bytes:
    """Of a command, which is a msgpack array whose first element is a short text."""
    return op.command[2 : 2 + (op.command[1] & 0x1F)]
