"""The ended tasks a peer must have on its own disk, and how it comes to those it never saw.

Laws:
- A row that is not durable here is still a stub in the replicated state, hence in the log or a snapshot: entries are
  not applied further while the oldest row not yet durable is older than half the life of a stub.
- After a start or an installed snapshot, rows that the state still holds as stubs are written again; what is older is
  fetched from another peer. Until then this peer says so, and answers nothing that depends on the whole history.

What only history knows of a submission: used keys and ended dependencies, put into the operation as data.

Law: `apply` never reads history; who submits looks, and says how far it could see.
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
"""Of cluster life: how long rows may wait for the disk before this peer stops applying."""
REQUEST_RETRY_S = 1.0
INCOMPLETE_TTL_S = 30.0
"""How long the word of a peer that has a gap of its own counts: all must lack the rows at about the same time."""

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
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self.complete = False
        """Every row of the past is here: `_have` has come to `_goal`."""
        self._complete_to = 0
        """Every row up to this end is here."""
        self._target = 0
        self._request_at = -inf
        self._last_source: PeerId | None = None
        self._incomplete_peers: dict[PeerId, float] = {}
        """When a peer last said that it has a gap of its own."""
        self._unwritten: deque[tuple[int, int]] = deque()
        """(log index, elapsed ms) of entries whose rows are not yet durable, oldest first."""
        self.refresh()

    def refresh(self) -> None:
        """After opening, and after each installed snapshot."""
        history, machine = self._peer.ports.history, self._peer.machine
        forgotten = machine.purged_spans()
        if forgotten:
            history.purge(forgotten)  # we were away, or died before we had done it
        self._target = machine.end_seq
        self._request_at = -inf
        self._incomplete_peers.clear()
        stubs = sorted((stub for stub in machine.tombstones.values() if stub.packed), key=lambda stub: stub.end_seq)
        self._complete_to = history.last_end()
        rows: list[Task] = []
        for stub in stubs:
            # Behind a hole nothing is taken: a stub that dependants keep says nothing of the ends after it.
            if stub.end_seq == self._complete_to + 1 and (record := stub.record) is not None:
                rows.append(record)
                self._complete_to = stub.end_seq
        if rows:
            self._peer.ports.failpoints.hit("gap.rewrite")
            history.fill(rows)
        self._skip_unrecoverable_rows()

    def _skip_unrecoverable_rows(self) -> None:
        """Rows that every peer lacks are gone (all history files were deleted); waiting for them would be for ever."""
        others = self._peer.raft.config.members.keys() - {self._peer.settings.me}
        now = self._peer.now()
        if all(now - self._incomplete_peers.get(peer, -inf) < INCOMPLETE_TTL_S for peer in others):
            self._complete_to = max(self._complete_to, self._target)
        self.complete = self._complete_to >= self._target

    # --- rows on their way to the disk ------------------------------------------------------------------------------

    def on_rows_appended(self, index: int, elapsed: int) -> None:
        """An entry brought rows."""
        self._unwritten.append((index, elapsed))

    def purge(self, index: int, ends: Sequence[int]) -> None:
        """An entry has forgotten these ends."""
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

    # --- rows of others ---------------------------------------------------------------------------------------------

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
        """Only a peer without a gap of its own has an answer, and only for what it has seen end."""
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
            return  # asked again after ASK_AGAIN_S, of another peer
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
    """A submission beside what has ended."""

    new_tasks: tuple[NewTask, ...]
    """The tasks that repeat no ended one."""
    duplicates: dict[TaskId, TaskId]
    """For each that does, the id of the first."""
    found: tuple[FinishedDependency, ...]
    missing: str
    """The first dependency that this replica knows nothing of; "" if there is none."""


def look_up_submission(peer: Looking, tasks: Sequence[NewTask]) -> SubmissionLookup | Refused:
    """Refused: a key was used for other contents."""
    repeated: dict[TaskId, TaskId] = {}
    for task in tasks:
        first = _find_by_key(peer, task)
        if first is None:
            continue
        if first.digest != task.digest:
            detail = f"the key {task.key!r} was used for task {first.id} with other contents"
            return Refused("key_reused", detail, "key")
        repeated[task.id] = first.id
    fresh = tuple(_redirect_dependencies(task, repeated) for task in tasks if task.id not in repeated)
    own = {task.id for task in fresh}
    found, missing = look_up_ended(peer, [d for task in fresh for d in task.after if d not in own])
    return SubmissionLookup(fresh, repeated, found, missing)


def look_up_ended(peer: Looking, dependencies: Sequence[TaskId]) -> tuple[tuple[FinishedDependency, ...], str]:
    """What is known of each that is not live; and the first one that does not exist ("" if all do)."""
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
    """The ended task of that id, or else of the key of `new`."""
    if task in peer.machine.tasks:
        return None
    return peer.find(task) or (None if new is None else _find_by_key(peer, new))


def find_group_by_key(peer: Looking, group: NewGroup) -> Task | None:
    """The first task of the group of that key, if it has ended."""
    return _find_by_key(peer, NewTask(group.id, "", b"", group.namespace, key=first_task_key(group.key)))


def _find_by_key(peer: Looking, task: NewTask) -> Task | None:
    """The ended task of that key; of one that lives the state decides itself.

    Also one that this replica has not left to history yet: where it lags, the others have.
    """
    if not task.key:
        return None
    known = peer.machine.by_key(task.namespace, task.key)
    if known is None:
        found = peer.ports.history.find_key(task.namespace, task.key)
        return None if found is None else peer.find(found.id)
    return None if known in peer.machine.tasks else peer.find(known)


def _redirect_dependencies(task: NewTask, repeated: dict[TaskId, TaskId]) -> NewTask:
    """What names a task of the same request that turned out to be a repetition names the first one instead: in `after`,
    and where `$result` stands for it in `args`. Ids are equally long, and found nowhere by chance.
    """
    args, named = task.args, [dependency for dependency in task.after if dependency in repeated]
    if not named:
        return task
    for dependency in named:
        args = args.replace(dependency.encode(), repeated[dependency].encode())
    return msgspec.structs.replace(task, args=args, after=tuple(repeated.get(d, d) for d in task.after))
