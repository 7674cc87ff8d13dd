"""The base classes of checkers. Each selects what its subclasses are called with."""

from collections.abc import Sequence
from typing import TypeVar

from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.consensus.protocol.messages import Message
from quorate.consensus.raft import Raft
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.commits import CommitTracker, ProgressTracker
from quorate.netsim.checkers.core.durable_log import DurableLog
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.core.invariant import CheckTrigger, Invariant
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

T = TypeVar("T")


class Checker(Invariant):
    """Verifies an invariant from the observations that all checkers share.

    Subclasses override `step` and set `trigger`, or override `outstanding` or `end`.
    """

    world: World
    record: ClientRecord
    progress: ProgressTracker
    event_log: MergedEventLog
    logs: dict[str, DurableLog]
    commits: CommitTracker
    _read_counts: dict[int, int] = {}

    def unread(self, items: Sequence[T]) -> Sequence[T]:
        """Return the items of an append-only list that this checker has not read yet."""
        start = self._read_counts.get(id(items), 0)
        self._read_counts[id(items)] = len(items)
        return items[start:]


class EntryChecker(Checker):
    """Examines log entries in order. `index` is the log index of the current one."""

    index: int = 0

    def bad_entry(self, text: str) -> Violation:
        """Return a violation that the current entry causes. `text` says what it does, such as "starts task t"."""
        return self.violation(f"log entry {self.index} {text}")


class EventChecker(EntryChecker):
    """Examines each event when the first peer emits it."""

    trigger = CheckTrigger.EVENTS

    def step(self, _host: SimHost) -> None:
        for index, _, event in self.event_log.new:
            self.index = index
            self.on_event(event)

    def on_event(self, event: Event) -> None:
        """Check an event of the log entry at `index`."""


class TaskEventChecker(EntryChecker):
    """Examines each task event when the first peer emits it."""

    trigger = CheckTrigger.EVENTS

    def step(self, _host: SimHost) -> None:
        for index, event in self.event_log.tasks:
            self.index = index
            self.on_task_event(event)

    def on_task_event(self, event: TaskEvent) -> None:
        """Check a task event of the log entry at `index`."""


class LedgerChecker(EntryChecker):
    """Examines each applied log entry with its commands and events. Subclasses override one of the two methods."""

    def read(self, entry: LedgerEntry) -> None:
        for event in entry.tasks:
            self.on_task_event(entry, event)

    def on_task_event(self, entry: LedgerEntry, event: TaskEvent) -> None:
        """Check a task event of the log entry at `index`."""


class CommitChecker(Checker):
    """Examines the bytes of every applied log entry in order, after the `LedgerChecker`s have read that entry."""

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        """Check a log entry. `payload` begins with the entry's type, and is empty if the ledger has missed it."""


class MessageChecker(Checker):
    """Examines each message between peers when it is sent."""

    def on_message(self, raft: Raft, target: str, message: Message) -> None:
        """Check a message that the Raft node `raft` sends to the peer `target`."""
