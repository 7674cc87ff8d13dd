"""Queue the messages of a workflow, which are its signals and updates, and track its waits and its replies.

A message is identified by the position of its `Signalled` entry in the journal.

Invariants:
- The messages of one name are read once each: first those of the backlog, and then the others in journal order.
- A message of the backlog can be read as soon as its entry is loaded. The caller loads the next ones before the code
  looks for them, so the code cannot tell where their entries are. Any other message can be read once it is delivered.
- A replay writes no second answer to an update.
"""

import math
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Container, Sequence

from msgspec.msgpack import encode

from quorate.scheduling.model import ulid
from quorate.scheduling.model.journal import (
    TEXT_MAX,
    Called,
    JournalEntry,
    Raised,
    Replied,
    Signalled,
    SignalsWithdrawn,
)
from quorate.scheduling.model.types import TaskId
from quorate.scheduling.workflows.calls import Trigger
from quorate.scheduling.workflows.divergence import DivergenceError
from quorate.scheduling.workflows.observations import Observations
from quorate.scheduling.workflows.rewind import Answer, Arrival
from quorate.scheduling.workflows.write_buffer import WriteBuffer

BACKLOG_NUMBER_LIMIT = 1 << 64


class Messages:
    """The messages of one replay.

    `entries` is the replay's list, which grows. `count_request` numbers an answer among the calls of the code.
    """

    def __init__(
        self,
        task: TaskId,
        entries: Sequence[JournalEntry],
        observations: Observations,
        write_buffer: WriteBuffer,
        count_request: Callable[[], int],
    ) -> None:
        self.read_counts: Counter[str] = Counter()
        """How many messages of each name the code has read or skipped."""
        self.read_bytes = 0
        """The total size of the journal entries of those messages."""
        self.answers: dict[int, Answer] = {}
        """The updates that the code has answered in this replay, by position."""
        self._task = task
        self._seed = b""
        """The seed in the journal's `Started` entry, from which the ID of each wait for a message is derived."""
        self._entries = entries
        self._observations = observations
        self._write_buffer = write_buffer
        self._count_request = count_request
        self._unread: defaultdict[str, deque[int]] = defaultdict(deque)
        """The positions of the messages that the code can read, by name."""
        self._delivered_at: dict[int, int] = {}
        """The request count at the delivery of each message that is not from the backlog, by position."""
        self._backlog_counts: Counter[str] = Counter()
        """How many messages at the front of each of these queues are from the backlog."""
        self._withdrawn: set[int] = set()
        """The positions of the withdrawn signals, which a retried workflow skips."""
        self._arrivals: defaultdict[str, Trigger] = defaultdict(Trigger)
        """Fires with the next message of each name."""
        self._update_names: set[str] = set()
        """The names that belong to updates. They affect only the wording of `describe_waits`."""
        self._waits: dict[TaskId, Called] = {}
        """The record of every wait that the code has begun. Only those at which an attempt ends are written."""
        self._recorded_waits: set[TaskId] = set()
        """The IDs of the waits that the journal already has. Like the keys of `_waits`, they identify no task."""
        self._recorded_replies: dict[int, Replied] = {}
        """The replies and rejections that the journal has, by the position of their update."""
        self._final_replies: set[int] = set()
        """The positions of the updates whose replies stand after a retry, whatever the code does. See `rewind`."""

    # --- The journal ---

    def on_started(self, seed: bytes) -> None:
        self._seed = seed

    def load_from_backlog(self, name: str, position: int) -> None:
        """Queue a message of the backlog, ahead of the messages that have arrived since the journal began."""
        self._unread[name].insert(self._backlog_counts[name], position)
        self._backlog_counts[name] += 1

    def load_wait(self, wait: TaskId) -> None:
        self._recorded_waits.add(wait)

    def load_reply(self, reply: Replied) -> None:
        self._recorded_replies[reply.position] = reply

    def deliver(self, name: str, position: int, cursor: int, request_count: int) -> None:
        """Queue a message that is not from the backlog, and wake the code that waits for it."""
        if position in self._withdrawn:  # It was unread when the workflow ended, and the retry does not get it.
            return
        self._unread[name].append(position)
        self._delivered_at[position] = request_count
        if name in self._arrivals:
            self._arrivals.pop(name).fire(cursor)

    def rewind(self, raised: Raised, discarded_calls: Container[TaskId]) -> None:
        """Apply a manual retry to the messages, before the code starts. `raised` records the end that is retried.

        The code does not receive the messages that the cluster withdrew when the workflow ended, and it skips those
        that a discarded child has sent. The replies that were given after the retry point become *final*: their callers
        have received them, so they stand even if the code now answers differently or not at all.
        """
        self._final_replies.update(raised.replies)
        for position, entry in enumerate(self._entries):
            match event := entry.event:
                case SignalsWithdrawn():
                    self._withdrawn.update(event.positions)
                # A child that the retry discards has sent this signal, and the child that replaces it will do so again.
                case Signalled() if event.child in discarded_calls:
                    self._observations.ignore_signal(position)
        # Remove the withdrawn messages from the queues, which hold only the backlog until an entry is delivered.
        for name, backlog in self._unread.items():
            self._unread[name] = deque([position for position in backlog if position not in self._withdrawn])
            self._backlog_counts[name] = len(self._unread[name])

    def signal_at(self, position: int) -> Signalled:
        signal = self._entries[position].event
        assert isinstance(signal, Signalled)
        return signal

    # --- Reading ---

    def peek(self, name: str) -> int | None:
        """Return the position of the next message of a name, or None if the code has read all of them."""
        unread = self._unread[name]
        return unread[0] if unread else None

    def take(self, name: str) -> int:
        """Remove the next message of a name, which the code has read or skipped, and return its journal position."""
        position = self._unread[name].popleft()
        self.read_counts[name] += 1
        self.read_bytes += len(encode(self._entries[position]))
        self._backlog_counts[name] = max(0, self._backlog_counts[name] - 1)  # The backlog is read first.
        return position

    def has_backlog(self, name: str) -> bool:
        """Return whether the next message of a name is from the backlog."""
        return self._backlog_counts[name] > 0

    def find_arrival(self, name: str) -> int:
        """Return a sort key for the next message of a name, with which a race finds the item that came first.

        The key of an ordinary message is its journal position. A message from the backlog, whose `backlog_number` is
        positive, is older than the whole journal. Subtracting a huge constant puts it first, in the backlog's order.
        """
        position = self._unread[name][0]
        number = self.signal_at(position).backlog_number
        return number - BACKLOG_NUMBER_LIMIT if number else position

    def list_unconverted(self) -> dict[int, Signalled]:
        """Return the messages that no attempt has read or skipped and that are not withdrawn, by position.

        The first read converts a message's value to its declared type, and records a "signal" observation.

        This searches the entries instead of `_unread`, because code that has ended with a restart has skipped the
        remaining entries, whose messages were therefore never queued.
        """
        return {
            position: entry.event
            for position, entry in enumerate(self._entries)
            if isinstance(entry.event, Signalled)
            and position not in self._withdrawn
            and position not in self._observations.skipped_signals
            and not self._observations.find("signal", str(position))
        }

    def list_arrivals(self) -> list[Arrival]:
        """List the messages that have arrived since the journal began, and that a retry would deliver again."""
        # The end of the workflow withdraws its unread updates, and passes its unread signals with start to a next run.
        leaving = {position for position, signal in self.list_unconverted().items() if signal.update or signal.start}
        excluded = leaving.union(self._withdrawn, self._observations.skipped_signals)
        return [
            Arrival(self._delivered_at.get(position, math.inf), entry.event.name, entry.event.child)
            for position, entry in enumerate(self._entries)
            if isinstance(entry.event, Signalled) and not entry.event.backlog_number and position not in excluded
        ]

    # --- Waiting ---

    def begin_wait(self, name: str, line: str = "") -> Trigger:
        """Return a trigger that fires with the next message of a name, and prepare the record of the wait."""
        wait = self._identify_wait(name)
        self._waits[wait] = Called(wait, "signal", name, line=line[-TEXT_MAX:])
        return self._arrivals[name]

    def has_begun_wait(self, wait: TaskId) -> bool:
        return wait in self._waits

    def list_awaited(self) -> list[str]:
        """List the names for which the code is waiting now."""
        return [name for name, arrival in self._arrivals.items() if arrival.callbacks]

    def list_unrecorded_waits(self) -> list[Called]:
        """List the current waits that the journal lacks. Once they are recorded, code that omits them has diverged."""
        waits = [self._identify_wait(name) for name in self.list_awaited()]
        return [self._waits[wait] for wait in waits if wait in self._waits and wait not in self._recorded_waits]

    def _identify_wait(self, name: str) -> TaskId:
        """Return the ID of the wait for the next message of a name. All waits for that message share it."""
        return ulid.derive(self._task, f"signal/{name}/{self.read_counts[name]}", self._seed)

    def mark_as_update_name(self, name: str) -> None:
        """Make `describe_waits` call a wait for this name an update instead of a signal."""
        self._update_names.add(name)

    def describe_waits(self) -> list[str]:
        return [f"update {name}" if name in self._update_names else f"signal {name}" for name in self.list_awaited()]

    # --- Replying ---

    def find_recorded_reply(self, position: int) -> Replied | None:
        return self._recorded_replies.get(position)

    def is_reply_final(self, position: int) -> bool:
        """Return whether the reply to an update stands after a retry, even if the code now gives another or none."""
        return position in self._final_replies

    def reply(self, reply: Replied) -> None:
        """Answer an update, unless the journal has its answer. A plain signal has no caller and needs none.

        Raises:
            DivergenceError: The code accepts an update that it has rejected before, or the reverse.
        """
        message = self.signal_at(reply.position)
        if not message.update:
            return
        recorded = self._recorded_replies.get(reply.position)
        is_accepted = reply.rejection is None
        if recorded is None:
            self._write_buffer.add(reply)
        # A final reply was given before a retry. Its caller has received it, so it stands whatever the code now does.
        elif is_accepted != (recorded.rejection is None) and reply.position not in self._final_replies:
            instead = "replied to it" if is_accepted else "rejected it"
            raise DivergenceError(f"the journal has {self.describe_reply(recorded)}, but the code {instead}")
        # An answer gets a request count, as a call does. If the code has caught the error of a call and has then
        # answered an update, a retry keeps that error, because the answer may depend on it.
        self.answers[reply.position] = Answer(self._count_request(), message.name)

    def describe_reply(self, reply: Replied) -> str:
        kind = "a reply to" if reply.rejection is None else "a rejection of"
        return f"{kind} the update {self.signal_at(reply.position).name} (entry {reply.position})"
