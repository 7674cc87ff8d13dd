"""Detect that this peer is in a minority partition (an island) and coordinate offline work.

Continued attempts were already running when the peer lost the quorum (`on_partition: finish` or `continue`).

Invariants:

- A peer enters island mode after `island_after_s` without a quorum, unless the peers it can reach could elect a leader.
  It then treats its session as expired and notifies all running handlers.
- Offline attempts start only in island mode, which ends as soon as the peer hears from a leader, or within
  `HEARTBEAT_S` after it finds a majority of voters reachable.
- An outbox task runs only on the peer that accepted it. Among its tasks with one idempotency key, only one runs.
- Two peers belong to the same island only if each has recently heard the other. A one-way link does not count.
- A restarted peer enters island mode only after it has applied the entries that it knew to be committed.
- A pause in the local log holds even if this peer has not learned that it was committed. A resume does not count until
  it is applied.
- A result is durable before it is reported, and results are uploaded in order (see `upload.py`).
- The handlers of continued attempts are notified of the lost lease at the same time as all other handlers.
- The successful result of a continued attempt is stored locally and uploaded after the network partition heals. A
  continued attempt without a result is requeued or failed under its fencing token as usual.
"""

from collections.abc import Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet
from itertools import filterfalse
from math import inf

import msgspec

from quorate.consensus.execution.attempts import AttemptManager, build_attempt, can_run_offline, on_partition
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.fsm.resources.pauses import pause_scopes
from quorate.consensus.islands.offline_log import OfflineLog
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.runner import NO_FENCE, PREFETCH, OfflineJob, OfflineRunner, job_for, success_operations
from quorate.consensus.protocol.commands import Done, Outcome, Pause, PeerDescriptor, SetError
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.members import is_temporary, majority_of
from quorate.consensus.protocol.messages import IslandHeartbeat
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.replica import Replica
from quorate.conversion.blobs import BlobId
from quorate.scheduling.model.options import OnPartition
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    NewTask,
    Succeeded,
    TaskError,
    TaskId,
)
from quorate.scheduling.policy.priority import LocalQueue
from quorate.scheduling.policy.retry import next_retry_for_outcome_ms

NO_TASKS: frozenset[TaskId] = frozenset()
HEARTBEAT_S = 0.5
"""The interval at which a peer looks for other peers that are cut off, after `max_silence_s` without a quorum."""
HEARTBEAT_TIMEOUT_S = 3 * HEARTBEAT_S + 0.1
"""The time without a heartbeat after which a peer counts as unreachable."""

KEEP_BLOBS_S = 300.0
"""How long a peer tries to copy the large values of an offline result from the peer that ran the task."""


def without_values(result: OfflineResult, problem: str) -> OfflineResult:
    """Replace the outcome of an offline run whose large values cannot be stored with an error."""
    error = TaskError("ValueNotStored", f"cannot store a large value: {problem}")
    return msgspec.structs.replace(result, ops=(SetError(error, None),))


class Island:
    """Coordinates the work of one peer while it is in a minority partition (an island)."""

    def __init__(self, replica: Replica, proctor: Proctor, attempts: AttemptManager, outbox: Outbox) -> None:
        self.active = False
        """Whether this peer has concluded that it is in a minority partition."""
        self.members: tuple[PeerId, ...] = ()
        """The peers in this minority partition at the last check, including this one. Empty in normal operation."""
        self._replica = replica
        self._proctor = proctor
        self._attempts = attempts
        self._outbox = outbox
        self._me = replica.settings.me
        self._opened_at = replica.now()
        self.offline_log = OfflineLog(
            replica.ports.disk, replica.raft, lambda: replica.machine.reconciliation.latest_partition_ms(self._me)
        )
        self._continued: dict[tuple[TaskId, int], OnPartition] = {}
        """The `on_partition` mode of each attempt that outlived its lease, by task ID and fencing token."""
        self._heartbeats: dict[PeerId, tuple[float, IslandHeartbeat]] = {}
        """The latest heartbeat of each peer, with its time of arrival."""
        self._queue: LocalQueue[NewTask] = LocalQueue()
        """The outbox tasks that have yet to be considered for running."""
        self._queued_for: PeerDescriptor | None = None
        """The description of this peer when the queue was filled. Other handlers may be able to run other tasks."""
        self._dispatched: set[TaskId] = set()
        """The outbox tasks that were passed to the runner and have no durable result yet."""
        self._first_with_key: dict[tuple[str, str], TaskId] = {}
        self._duplicates: dict[TaskId, TaskId] = {}
        """Maps each task that was skipped to the task with the same idempotency key that ran instead."""
        self.runner = OfflineRunner(replica, self._on_job_done)
        self._pauses: set[tuple[str, str]] = set()
        """The kind and name of each paused scope. The log does not change during island mode."""
        self._is_enabled = not is_temporary(self._me)
        """False on a temporary peer, whose offline results would be lost with its directory."""
        self._check_at = -inf if self._is_enabled else inf

    # --- used by the other components of the peer

    @property
    def without_quorum_s(self) -> float:
        """The seconds since the last contact with a leader or quorum, or since startup."""
        return self._replica.now() - max(self._replica.raft.leader_contact, self._opened_at)

    @property
    def has_pending_work(self) -> bool:
        """Whether any task that was started during a network partition may still produce a result."""
        return bool(self.runner.jobs or self._continued or self._dispatched)

    def tasks(self) -> AbstractSet[TaskId]:
        """Return the tasks that are running without a quorum or have results to upload."""
        results = self.offline_log.results
        jobs = self.runner.jobs
        return results.keys() | jobs.keys() if results or jobs else NO_TASKS

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        """Return whether the outbox must wait before it submits these tasks to the cluster.

        It must wait if one of them, or a task with the same idempotency key, is running without a quorum or has a
        result that is not uploaded yet.
        """
        return any(self._has_started(task) or self._has_started(self._duplicates.get(task, task)) for task in tasks)

    def on_accepted(self, tasks: Iterable[NewTask]) -> None:
        """Queue tasks that were just added to the outbox, so that they can run during a network partition."""
        if self.active:
            for task in filter(can_run_offline, tasks):
                self._queue.push(task, task.priority)

    def on_heartbeat(self, peer: PeerId, heartbeat: IslandHeartbeat) -> None:
        self._heartbeats[peer] = self._replica.now(), heartbeat

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """Start recording a network partition. `held` maps this peer's running tasks to their fencing tokens."""
        if not self._is_enabled:
            return
        self.offline_log.begin(self._replica.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        for task, fence in held.items():
            record = self._replica.machine.tasks.get(task)
            if record is not None and record.fence == fence and on_partition(record) != "stop":
                self._continued[task, fence] = on_partition(record)
        self._replica.ticker.request_tick()

    def is_continued(self, task: TaskId, fence: int) -> bool:
        """Return whether an attempt may keep running although its lease was lost."""
        return (task, fence) in self._continued

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome) -> bool:
        """Handle the end of an attempt that outlived its lease: store its result, or retry the task locally.

        Return False if neither applies, in which case the caller reports the outcome as usual.
        """
        if (mode := self._continued.pop((task, fence), None)) is None:
            return False
        machine = self._replica.machine
        now = self._replica.now()
        record = machine.tasks.get(task)
        if isinstance(outcome, Succeeded):
            ended = self.runner.stamp()
            ops = success_operations(outcome)
            started = ended if record is None else record.started_stamp
            self._record_result(OfflineResult(task, None, fence, self._me, 1, started, ended, ops))
            return True
        if not isinstance(outcome, Failed) or mode != "continue" or record is None or not self.active:
            return False
        failures = record.failures + 1
        delay_ms = next_retry_for_outcome_ms(record.retry, task, failures, outcome)
        if delay_ms is None or record.current_handler != record.handler:
            return False
        attempt = build_attempt(machine, record, NO_FENCE, now)
        not_before = now + delay_ms / 1000
        job = OfflineJob(attempt, record.retry, None, fence, 1, failures, record.started_stamp, not_before)
        self.runner.jobs.setdefault(task, job)
        return True

    def list_blobs(self) -> set[BlobId]:
        """Return the blobs of the submissions and results that have not reached the cluster."""
        entries = [entry for entry in self._outbox.entries.values() if entry.state == "waiting"]
        results = [result for episode in self.offline_log.episodes.values() for result in episode.results]
        tasks = [task for entry in entries for task in entry.tasks]
        bodies = [entry.remote.body for entry in entries if entry.remote]
        return set(blobs_in(*results, *tasks, *bodies)).union(*self._outbox.unreadable_blobs.values())

    def shut_down(self) -> None:
        """End island mode permanently, and cancel the attempts that would otherwise keep running without a lease."""
        self._leave()
        self._check_at = inf
        offline = [(job.task, NO_FENCE) for job in self.runner.jobs.values() if job.running]
        for task, fence in (*self._continued, *offline):
            self._replica.ports.work.cancel(task, fence)

    # --- steps

    def step(self, now: float) -> None:
        if now >= self._check_at or (self.active and self.without_quorum_s < self._replica.settings.max_silence_s):
            self._check_quorum(now)
        if self.active:
            self._dispatch()
            self.runner.start_due(now, self._free_slots(), self._is_paused)
        else:
            self.runner.abandon_waiting()
        if self.active or self.runner.jobs:
            self._replica.ticker.request_tick()

    def wake_at(self) -> float:
        return min(self._check_at, self.runner.wake_at())

    def _check_quorum(self, now: float) -> None:
        """Check whether this peer is in a minority partition.

        Also send heartbeats if needed, and schedule the next check.
        """
        without_quorum_s = self.without_quorum_s
        after_s = self._replica.settings.island_after_s
        max_silence_s = self._replica.settings.max_silence_s
        if without_quorum_s < max_silence_s or (self.active and self._can_elect(now)):
            self._leave()
        elif not (self.active or self._replica.raft.is_replaying or without_quorum_s < after_s or self._can_elect(now)):
            self._enter(now)
        if without_quorum_s < max_silence_s:
            self._check_at = now + max_silence_s - without_quorum_s
            return
        if self.active:
            self.members = self._reachable(now)
            self.offline_log.record_members(self.members)
        heartbeat = IslandHeartbeat(self._heard(now))
        for peer in sorted(filterfalse(is_temporary, self._replica.raft.contacts.peers - {self._me})):
            self._replica.send(peer, heartbeat)
        self._check_at = now + HEARTBEAT_S
        if not self.active and without_quorum_s < after_s:
            self._check_at = min(self._check_at, now + after_s - without_quorum_s)

    def _heard(self, now: float) -> tuple[PeerId, ...]:
        """Return the peers with a recent heartbeat, whether or not they can hear this peer."""
        return tuple(sorted([peer for peer, (at, _) in self._heartbeats.items() if now - at <= HEARTBEAT_TIMEOUT_S]))

    def _reachable(self, now: float) -> tuple[PeerId, ...]:
        """Return this peer and the peers without a quorum with which it exchanges heartbeats, in order."""
        mutual = [peer for peer in self._heard(now) if self._me in self._heartbeats[peer][1].sees]
        return tuple(sorted([self._me, *mutual]))

    def _can_elect(self, now: float) -> bool:
        """Return whether this peer should keep operating normally instead of running tasks without a quorum.

        It should if the reachable peers are enough to elect a leader, or if it is not a cluster member at all.
        """
        raft = self._replica.raft
        if not raft.bootstrapped or raft.removed or not raft.voters:
            return True
        return len(raft.voters.keys() & set(self._reachable(now))) >= majority_of(raft.voters)

    def _enter(self, now: float) -> None:
        self.active = True
        self._pauses = {*self._replica.machine.pauses, *_pauses_in(self._replica.raft.unapplied_entries())}
        self._proctor.distrust(now)
        self.offline_log.begin(self._replica.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        self._queued_for = None
        self._duplicates = {}
        started = [task for task in self._outbox.tasks.values() if self._has_started(task.id)]
        self._first_with_key = {(task.namespace, task.key): task.id for task in started}

    def _leave(self) -> None:
        self.active = False
        self.members = ()
        self._queue.clear()
        self.offline_log.mark_healed(self._replica.ports.clock.wall_ms())

    # --- outbox tasks

    def _dispatch(self) -> None:
        """Pass tasks from the outbox to the runner, highest priority first, while it has capacity."""
        info = self._proctor.info
        if info is None or ("peer", self._me) in self._pauses:
            return
        if info is not self._queued_for:
            self._queued_for = info
            self._queue.clear()
            self.on_accepted(self._outbox.tasks.values())
        while self._queue and len(self.runner.jobs) < self._free_slots() + PREFETCH:
            task = self._queue.pop()
            if task.handler not in info.handlers or not self._is_runnable(task):
                continue
            first = self._first_with_key.setdefault((task.namespace, task.key), task.id)
            if first != task.id and self._has_started(first):
                self._duplicates[task.id] = first
                continue
            self._first_with_key[task.namespace, task.key] = task.id
            self._dispatched.add(task.id)
            self.runner.jobs.setdefault(task.id, job_for(task))

    def _has_started(self, task: TaskId) -> bool:
        """Return whether the runner has a task, or has produced a result that is not uploaded yet."""
        return task in self._dispatched or task in self.offline_log.results

    def _is_runnable(self, task: NewTask) -> bool:
        if self._has_started(task.id) or task.id not in self._outbox.tasks:
            return False
        if task.deadline_ms and task.deadline_ms <= self._replica.scheduling_ms():
            return False
        if self._replica.machine.router.prefers_other_peer(task.handler, task.args, self._me):
            return False
        return self._pauses.isdisjoint(pause_scopes(task.namespace, task.queue, task.handler))

    # --- attempts

    def _free_slots(self) -> int:
        """Return the number of worker slots that are available for running tasks without a quorum."""
        if not self._replica.serving:
            return 0
        return max(0, min(self._attempts.slots - self._attempts.held, self.offline_log.capacity))

    def _is_paused(self, attempt: Attempt) -> bool:
        scopes = pause_scopes(attempt.namespace, attempt.queue, attempt.handler)
        return not self._pauses.isdisjoint((*scopes, ("peer", self._me)))

    def _record_result(self, result: OfflineResult) -> None:
        hit = self._replica.ports.failpoints.hit
        hit("offline.write")

        def written() -> None:
            hit("offline.durable")
            self._dispatched.discard(result.task)

        def on_kept(outcome: Outcome, _index: int) -> None:
            kept = result if isinstance(outcome, Done) else without_values(result, outcome.detail)
            self.offline_log.append(kept, written)
            self._replica.ticker.request_tick()

        self._replica.blobs.keep(blobs_in(*result.ops), self._replica.now() + KEEP_BLOBS_S, on_kept)

    def _on_job_done(self, job: OfflineJob, result: OfflineResult | None) -> None:
        if result is not None:
            self._record_result(result)
        elif job.new is not None:
            self._dispatched.discard(job.task)
            self.on_accepted([job.new])
        else:
            self._attempts.requeue_unfinished(job.task, job.fence)


def _pauses_in(entries: Iterable[bytes]) -> Iterator[tuple[str, str]]:
    for entry in filter(None, map(read_entry, entries)):
        for op in entry.ops:
            if isinstance(command := read_command(op.command), Pause):
                yield command.kind, command.name
