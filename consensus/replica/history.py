"""Keep the local history of finished tasks complete, and look up keys and dependencies in it.

Invariants:

- A row that is not yet durable in the history still has a tombstone in the replicated state. The peer stops applying
  entries once its oldest unwritten row is half a tombstone lifetime old.
- After a restart or snapshot install, rows are rewritten from tombstones and older rows are fetched from another peer.
  Until then, requests that need the full history wait.
- `apply` never reads the history. The accepting peer does the lookup and records the log index at which it did so.
"""

from collections import deque
from collections.abc import Sequence
from math import inf
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.purged import spans_of
from quorate.consensus.fsm.tasks.transitions import TOMBSTONE_MS
from quorate.consensus.protocol.commands import FinishedDependency, Refused
from quorate.consensus.protocol.messages import HistoryReply, HistoryRequest, Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model.group import NewGroup, first_task_key
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskId

PAGE_BYTES = 1024 * 1024
MAX_UNWRITTEN_MS = TOMBSTONE_MS // 2
"""How long, in cluster time, a row may stay unwritten before this peer stops applying entries."""
REQUEST_RETRY_S = 1.0
INCOMPLETE_TTL_S = 30.0
"""How long a peer's report of an incomplete history stays valid."""

_rows = msgspec.msgpack.Decoder(Task)
_encoder = msgspec.msgpack.Encoder()


class Surroundings(Protocol):
    ticker: Ticker
    settings: PeerSettings
    ports: Ports
    machine: StateMachine
    raft: Raft
    reactor: Reactor

    def find(self, task: TaskId) -> Task | None: ...

    def now(self) -> float: ...

    def send(self, to: PeerId, message: Message) -> bool: ...


class HistoryBackfill:
    """Fetches missing history rows from other peers and serves their requests."""

    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self.complete = False
        """Whether the local history has no missing rows."""
        self._complete_to = 0
        """The `end_seq` up to which all rows are present."""
        self._target = 0
        self._request_at = -inf
        self._last_source: PeerId | None = None
        self._incomplete_peers: dict[PeerId, float] = {}
        """The time at which each peer last reported that its own history is incomplete."""
        self._unwritten: deque[tuple[int, int]] = deque()
        """The (log index, cluster time) of each entry whose rows are not yet durable, oldest first."""
        self.refresh()

    def refresh(self) -> None:
        """Determine which rows are missing. Call this at startup and after installing a snapshot."""
        history, machine = self._peer.ports.history, self._peer.machine
        purged = machine.purged_spans()
        if purged:
            history.purge(purged)  # This peer may have missed the purge or crashed during it.
        self._target = machine.end_seq
        self._request_at = -inf
        self._incomplete_peers.clear()
        tombstones = sorted(
            (tombstone for tombstone in machine.tombstones.values() if tombstone.packed),
            key=lambda tombstone: tombstone.end_seq,
        )
        self._complete_to = history.last_end()
        rows: list[Task] = []
        for tombstone in tombstones:
            # Take only consecutive rows. A tombstone retained for its dependents can be followed by missing rows.
            if tombstone.end_seq == self._complete_to + 1 and (record := tombstone.record) is not None:
                rows.append(record)
                self._complete_to = tombstone.end_seq
        if rows:
            self._peer.ports.failpoints.hit("gap.rewrite")
            history.fill(rows)
        self._skip_unrecoverable_rows()

    def _skip_unrecoverable_rows(self) -> None:
        """Stop waiting for rows that no peer has, for example because all history files were deleted."""
        others = self._peer.raft.config.members.keys() - {self._peer.settings.me}
        now = self._peer.now()
        if all(now - self._incomplete_peers.get(peer, -inf) < INCOMPLETE_TTL_S for peer in others):
            self._complete_to = max(self._complete_to, self._target)
        self.complete = self._complete_to >= self._target

    # --- local writes

    def on_rows_appended(self, index: int, elapsed: int) -> None:
        self._unwritten.append((index, elapsed))

    def purge(self, index: int, ends: Sequence[int]) -> None:
        """Delete the rows with the given `end_seq` values."""
        self._peer.ports.history.purge(list(spans_of(sorted(ends))))
        self.on_rows_appended(index, self._peer.machine.elapsed)

    def can_apply(self) -> bool:
        unwritten = self._unwritten
        if not unwritten:
            return True
        history = self._peer.ports.history
        durable = history.readable_index()
        while unwritten and unwritten[0][0] <= durable:
            unwritten.popleft()
        if not unwritten:
            return True
        waiting_ms = self._peer.machine.elapsed - unwritten[0][1]
        return waiting_ms < MAX_UNWRITTEN_MS and history.backlog() < self._peer.settings.history_backlog_rows

    # --- backfill from other peers

    def step(self, now: float) -> None:
        if self.complete or now < self._request_at:
            return
        self._request_at = now + REQUEST_RETRY_S
        others = [
            peer for peer in self._peer.raft.connected_peers() if peer != self._last_source
        ] or self._peer.raft.connected_peers()
        if not others:
            return
        leader = self._peer.raft.leader
        self._last_source = leader if leader in others else others[0]
        self._peer.ports.failpoints.hit("gap.ask")
        self._peer.send(self._last_source, HistoryRequest(self._complete_to, self._target))

    def on_request(self, peer: PeerId, message: HistoryRequest) -> None:
        """Send one page of rows, provided that the local history is complete and covers part of the range."""
        if not self.complete:
            self._peer.send(peer, HistoryReply([], 0))
            return
        upto = min(message.upto_end, self._peer.machine.end_seq)
        if upto <= message.after_end:
            return
        rows = self._peer.ports.history.rows_between(message.after_end, upto, PAGE_BYTES)
        upto = rows[-1].end_seq if rows else upto
        self._peer.send(peer, HistoryReply([_encoder.encode(row) for row in rows], upto))

    def on_reply(self, peer: PeerId, message: HistoryReply) -> None:
        if self.complete:
            return
        if not message.upto_end:
            self._incomplete_peers[peer] = self._peer.now()
            self._skip_unrecoverable_rows()
            return
        if message.upto_end <= self._complete_to:
            return
        try:
            rows = [_rows.decode(row) for row in message.rows]
        except (msgspec.MsgspecError, ValueError):
            return  # The request is retried with another peer.
        self._peer.ports.failpoints.hit("gap.fill")
        rows = [row for row in rows if not self._peer.machine.is_purged(row.end_seq)]
        self._peer.ports.history.fill(rows)
        awaited = set(self._peer.reactor.awaited_tasks())
        for row in rows:
            if row.id in awaited and (found := self._peer.find(row.id)) is not None and found.state in TERMINAL_STATES:
                self._peer.reactor.wake(found)
        self._complete_to = message.upto_end
        self.complete = self._complete_to >= self._target
        self._last_source = None
        self._request_at = -inf
        self._peer.ticker.request_tick()

    def wake_at(self) -> float:
        return inf if self.complete else self._request_at


class Looking(Protocol):
    machine: StateMachine
    ports: Ports

    def find(self, task: TaskId) -> Task | None: ...


class SubmissionLookup(NamedTuple):
    """The result of checking a submission against the history."""

    new_tasks: tuple[NewTask, ...]
    """The tasks that do not repeat the idempotency key of a finished task."""
    duplicates: dict[TaskId, TaskId]
    """The ID of the original task for each duplicate."""
    found: tuple[FinishedDependency, ...]
    missing: str
    """The first dependency that this replica cannot find, or ""."""


def look_up_submission(peer: Looking, tasks: Sequence[NewTask]) -> SubmissionLookup | Refused:
    """Look up the idempotency keys and dependencies of tasks. Reject a key that was used for a different request."""
    duplicates: dict[TaskId, TaskId] = {}
    for task in tasks:
        first = _find_by_key(peer, task)
        if first is None:
            continue
        if first.digest != task.digest:
            detail = f"the key {task.key!r} was used for task {first.id} with other contents"
            return Refused("key_reused", detail, "key")
        duplicates[task.id] = first.id
    new_tasks = tuple(_redirect_dependencies(task, duplicates) for task in tasks if task.id not in duplicates)
    submitted = {task.id for task in new_tasks}
    found, missing = look_up_ended(peer, [d for task in new_tasks for d in task.after if d not in submitted])
    return SubmissionLookup(new_tasks, duplicates, found, missing)


def look_up_ended(peer: Looking, dependencies: Sequence[TaskId]) -> tuple[tuple[FinishedDependency, ...], str]:
    """Return the finished dependencies, and the ID of the first unknown one or ""."""
    found: dict[TaskId, FinishedDependency] = {}
    missing = ""
    for dependency in dependencies:
        if dependency in found or dependency in peer.machine.tasks:
            continue
        ended = peer.find(dependency)
        if ended is None:
            missing = missing or dependency
        else:
            found[dependency] = FinishedDependency(dependency, ended.state, ended.result)
    return tuple(found.values()), missing


def find_finished(peer: Looking, task: TaskId, new: NewTask | None) -> Task | None:
    """Return the finished task with this ID or, failing that, with the idempotency key of `new`."""
    if task in peer.machine.tasks:
        return None
    return peer.find(task) or (None if new is None else _find_by_key(peer, new))


def find_group_by_key(peer: Looking, group: NewGroup) -> Task | None:
    """Return the first task of an earlier group with the same idempotency key, if that task has finished."""
    return _find_by_key(peer, NewTask(group.id, "", b"", group.namespace, key=first_task_key(group.key)))


def _find_by_key(peer: Looking, task: NewTask) -> Task | None:
    """Return the finished task with the same idempotency key. The state machine checks unfinished tasks itself.

    Tombstones count too, because they may already have expired on replicas that are further ahead.
    """
    if not task.key:
        return None
    known = peer.machine.by_key(task.namespace, task.key)
    if known is None:
        found = peer.ports.history.find_key(task.namespace, task.key)
        return None if found is None else peer.find(found.id)
    return None if known in peer.machine.tasks else peer.find(known)


def _redirect_dependencies(task: NewTask, duplicates: dict[TaskId, TaskId]) -> NewTask:
    """Replace references to duplicate tasks with the original IDs, in `after` and in `$result` references.

    Byte replacement is safe because task IDs have a fixed length and are random enough not to occur by accident.
    """
    args, named = task.args, [dependency for dependency in task.after if dependency in duplicates]
    if not named:
        return task
    for dependency in named:
        args = args.replace(dependency.encode(), duplicates[dependency].encode())
    return msgspec.structs.replace(task, args=args, after=tuple(duplicates.get(d, d) for d in task.after))
