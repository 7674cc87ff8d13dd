"""Keep the local history of finished tasks complete.

Invariants:

- A new row stays in the replicated state for a short time, as a tombstone or a recent record. A snapshot that lacks it
  is completed only after the row is durable in the history, so a crash or a full disk cannot lose both.
- The peer stops applying log entries while the unwritten rows are too many, too large or too old.
- After a restart or snapshot install, rows are rewritten from the state and older rows are fetched from another peer.
  Until then, requests that need the full history wait.
- Each page states the range that it covers, and is accepted only if it leaves no gap. An empty page is not the end.
- A fetched history is complete only when this peer has applied as much of the log as the sender. A retry deletes the
  row of a failed task, so a peer that has not applied that retry would report that the task does not exist.
- If no peer has some rows, every peer that gives up on them counts them in `lost_rows`.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf
from typing import Protocol

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.history.retention import spans_of
from quorate.consensus.protocol.levels import pack
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.messages import HistoryReply, HistoryRequest, Message
from quorate.consensus.protocol.ports import HistoryPort, PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.raft.compaction import SnapshotSource
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model.history import ArchivedRecord, HistoryPage, HistoryRow, decode_row
from quorate.scheduling.model.task import TERMINAL_STATES, Task, TaskId

MAX_UNWRITTEN_MS = 7_500
"""How long a finished task may wait to be written to the history before this peer stops applying log entries."""
WRITE_GRACE_S = 5.0
"""How much longer than a log flush a history write may take, because no request waits for it."""
REQUEST_RETRY_S = 1.0
POLL_S = 0.05
INCOMPLETE_TTL_S = 30.0
"""How long a peer's report of an incomplete history stays valid."""


def find_task(
    machine: StateMachine, history: HistoryPort, task: TaskId, age: Callable[[], int] | None = None
) -> Task | None:
    """Look for a task among the unfinished tasks, then the recently finished ones, then in the history database."""
    if (live := machine.tasks.get(task)) is not None:
        return live
    tombstone = machine.tombstones.get(task)
    if tombstone is not None and tombstone.packed:
        return tombstone.record
    if (row := history.find(task)) is None:
        return None
    return row if machine.history_floor(age() if age else 0).retains(row) else None


class HistoryGatedSnapshot:
    """A snapshot that ends only when the history durably holds every task that has left the replicated state."""

    def __init__(self, machine: StateMachine, history: HistoryPort) -> None:
        self._source: SnapshotSource = machine.begin_snapshot()
        self._required_index = machine.lookup_floor
        self._history = history

    def chunk(self, limit_bytes: int) -> bytes | None:
        chunk = self._source.chunk(limit_bytes)
        return b"" if chunk is None and self._history.readable_index() < self._required_index else chunk

    def close(self) -> None:
        self._source.close()


class HistoryHost(Protocol):
    """The part of `Replica` that `HistoryBackfill` and `HistoryLookups` use."""

    settings: PeerSettings
    ports: Ports
    ticker: Ticker
    raft: Raft
    machine: StateMachine
    reactor: Reactor

    def send(self, to: PeerId, message: Message) -> bool: ...


class HistoryBackfill:
    """Fetches missing history rows from other peers and serves their requests."""

    def __init__(self, replica: HistoryHost) -> None:
        self._replica = replica
        self._history = replica.ports.history
        self._hit = replica.ports.failpoints.hit
        self._now = replica.ports.clock.monotonic
        self.complete = False
        """Whether the local history has no missing rows, and the state has caught up with the fetched ones."""
        self.vanished: dict[TaskId, None] = {}
        """The awaited tasks that a snapshot has ended. Those that the complete history lacks have been purged."""
        self.lost_rows = 0
        """An upper bound of the retained rows that this peer has given up on since it started."""
        self.lost_at = -inf
        self._lost_to = 0
        self._complete_to = 0
        """The position, in order of task completion, up to which the local history contains every finished task."""
        self._target = 0
        self._fetched_index = 0
        """The highest log index that a fetched page reflects."""
        self._request_at = -inf
        self._last_source: PeerId | None = None
        self._incomplete_peers: dict[PeerId, float] = {}
        """The time at which each peer last reported that its own history is incomplete."""
        self._unwritten: deque[tuple[int, int]] = deque()
        """The index and timestamp of each log entry whose finished tasks are not on disk yet, oldest first."""
        self._was_full = False
        self._written_at = -inf
        """The time at which the history last made progress or had nothing to write."""
        self.refresh()

    def refresh(self) -> None:
        """Determine which rows are missing. Call this at startup and after installing a snapshot."""
        history = self._history
        machine = self._replica.machine
        if purged := machine.purged_spans():
            history.purge(purged)  # This peer may have missed the purge or crashed during it.
        self._target = machine.end_seq
        self._request_at = -inf
        self._incomplete_peers.clear()
        self._complete_to = history.last_end()
        rows: list[HistoryRow] = []
        for row in machine.list_recent_rows():
            # Do not skip over a gap. An old task can stay in the replicated state because others depend on it, while
            # tasks that finished after it have already left that state.
            while self._complete_to + 1 < row.end_seq and machine.is_purged(self._complete_to + 1):
                self._complete_to += 1
            if row.end_seq == self._complete_to + 1 and not machine.is_purged(row.end_seq):
                rows.append(row)
                self._complete_to = row.end_seq
        if rows:
            self._hit("backfill.rewrite")
            history.fill(HistoryPage(rows, history.last_end(), rows[-1].end_seq))
        self._skip_unrecoverable_rows()

    def _skip_unrecoverable_rows(self) -> None:
        """Stop waiting for rows that no peer has, for example because all history files were deleted."""
        others = self._replica.raft.config.permanent.keys() - {self._replica.settings.me}
        now = self._now()
        if all(now - self._incomplete_peers.get(peer, -inf) < INCOMPLETE_TTL_S for peer in others):
            self._give_up()
        self._check_complete()

    def _give_up(self) -> None:
        missing = range(self._complete_to + 1, self._target + 1)
        if not missing:
            return
        machine = self._replica.machine
        # The newest rows are still in the replicated state, although they do not follow the stored ones.
        rows = [row for row in machine.list_recent_rows() if row.end_seq in missing]
        if rows:
            self._history.fill(HistoryPage(rows, self._complete_to, rows[-1].end_seq))
        self._record_loss(self._target, rows)
        self._complete_to = self._target

    def _record_loss(self, upto_end: int, found: Sequence[HistoryRow]) -> None:
        """Count the rows from `_complete_to` up to `upto_end` that are not in `found`, unless they are obsolete."""
        machine = self._replica.machine
        firsts = [share.blocks[0].first_seq for share in machine.history_shares.values() if share.blocks]
        wanted = range(max(self._complete_to + 1, self._lost_to + 1, min(firsts, default=upto_end + 1)), upto_end + 1)
        purged = [range(max(first, wanted.start), min(last + 1, wanted.stop)) for first, last in machine.purged_spans()]
        present = [row for row in found if row.end_seq in wanted and not machine.is_purged(row.end_seq)]
        if count := len(wanted) - sum(map(len, purged)) - len(present):
            self.lost_rows += count
            self.lost_at = self._now()
            self._lost_to = upto_end

    def _has_all_rows(self) -> bool:
        return self._complete_to >= self._target

    def _check_complete(self) -> None:
        self.complete = self._has_all_rows() and self._replica.machine.index >= self._fetched_index
        if self.complete:
            vanished = self.vanished
            self.vanished = {}
            for task in vanished:
                if task not in self._replica.machine.tasks:
                    self._replica.reactor.wake(task, self._find(task))

    # --- local writes

    def on_rows_appended(self, index: int, elapsed: int) -> None:
        self._forget_written()
        if not self._unwritten:
            self._written_at = self._now()
        self._unwritten.append((index, elapsed))
        self._was_full = self._is_backlog_full()
        self._history.prune(self._replica.machine.deletion_floor())

    def purge(self, index: int, ends: Sequence[int]) -> None:
        """Delete the rows with the given completion sequence numbers (`end_seq`)."""
        self._history.purge(list(spans_of(sorted(ends))))
        self.on_rows_appended(index, self._replica.machine.elapsed)

    def can_apply(self) -> bool:
        unwritten = self._unwritten
        if self._was_full or (unwritten and self._replica.machine.elapsed - unwritten[0][1] >= MAX_UNWRITTEN_MS):
            self._forget_written()
            self._was_full = self._is_backlog_full()
        if not unwritten or (not self._was_full and self._replica.machine.elapsed - unwritten[0][1] < MAX_UNWRITTEN_MS):
            return True
        # A peer that catches up stops here after every few seconds of its log, so it cannot wait for a batch to fill.
        self._history.expedite()
        return False

    def write_due_at(self) -> float:
        """Return the time by which the history should have written more rows, or infinity if none are waiting."""
        self._forget_written()
        return self._written_at + WRITE_GRACE_S if self._unwritten else inf

    def _forget_written(self) -> None:
        unwritten = self._unwritten
        durable = self._history.readable_index()
        while unwritten and unwritten[0][0] <= durable:
            unwritten.popleft()
            self._written_at = self._now()

    def _is_backlog_full(self) -> bool:
        history = self._history
        settings = self._replica.settings
        has_many_rows = history.backlog() >= settings.history_backlog_rows
        return has_many_rows or history.backlog_bytes() >= settings.history_backlog_bytes

    # --- backfill from other peers

    def step(self, now: float) -> None:
        if self.complete or now < self._request_at:
            return
        if self._has_all_rows() or self._is_backlog_full():
            self._check_complete()
            self._request_at = now + POLL_S
            return
        self._request_at = now + REQUEST_RETRY_S
        connected = [peer for peer in self._replica.raft.connected_peers() if not is_temporary(peer)]
        others = [peer for peer in connected if peer != self._last_source] or connected
        if not others:
            return
        leader = self._replica.raft.leader
        # After a restore, the leader can be a new peer that lacks the history too. Asking it first for every page would
        # cost `REQUEST_RETRY_S` each time, and two such peers would keep this one from ever asking a third.
        self._last_source = min(others, key=lambda peer: (self._incomplete_peers.get(peer, -inf), peer != leader))
        self._hit("backfill.request")
        self._replica.send(self._last_source, HistoryRequest(self._complete_to, self._target))

    def on_request(self, peer: PeerId, message: HistoryRequest) -> None:
        """Answer another peer's request for missing task history with one page of finished tasks.

        Tasks are sent only if this peer's own history has no gap and overlaps the requested range.
        """
        if self._history.unavailable_reason():
            return  # Reporting an incomplete history could make the peer give up on rows that this one has.
        if not self._has_all_rows():
            self._replica.send(peer, HistoryReply([], 0, 0))
            return
        upto = min(message.upto_end, self._replica.machine.end_seq)
        if upto <= message.after_end:
            return
        page = self._history.read_page(message.after_end, upto, self._replica.settings.history_page_bytes)
        rows = [pack(row) for row in page.rows]
        lost_to = self._lost_to if self._lost_to > message.after_end else 0
        index = max(self._replica.machine.index, self._fetched_index)
        self._replica.send(peer, HistoryReply(rows, page.after_end, page.upto_end, lost_to, index))

    def on_reply(self, peer: PeerId, message: HistoryReply) -> None:
        if self.complete:
            return
        if not message.upto_end:
            self._incomplete_peers[peer] = self._now()
            self._skip_unrecoverable_rows()
            return
        if not message.after_end <= self._complete_to < message.upto_end:
            return  # The reply is a duplicate, or a repair has discarded the rows that it follows.
        rows = [decode_row(row) for row in message.rows]
        self._hit("backfill.write")
        rows = [row for row in rows if not self._replica.machine.is_purged(row.end_seq)]
        self._history.fill(HistoryPage(rows, message.after_end, message.upto_end))
        awaited = set(self._replica.reactor.awaited_tasks())
        for row in rows:
            if isinstance(row, ArchivedRecord) or row.id not in awaited:
                continue
            if (found := self._find(row.id)) is not None and found.state in TERMINAL_STATES:
                self._replica.reactor.wake(row.id, found)
        if message.lost_to:
            self._record_loss(min(message.lost_to, message.upto_end), rows)
        self._complete_to = message.upto_end
        self._fetched_index = max(self._fetched_index, message.index)
        self._check_complete()
        self._last_source = None
        self._request_at = -inf
        self._replica.ticker.request_tick()

    def _find(self, task: TaskId) -> Task | None:
        return find_task(self._replica.machine, self._history, task)

    def wake_at(self) -> float:
        return inf if self.complete else self._request_at
