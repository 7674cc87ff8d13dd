"""Detect that this peer is in a minority partition (an island) and coordinate offline work.

Invariants:

- A peer enters island mode after `island_after_s` without a quorum, unless the peers it can reach could elect a leader.
  It then treats its session as expired and notifies all running handlers.
- Offline attempts start only in island mode, which ends as soon as a leader or a majority of voters is reachable.
- A restarted peer enters island mode only after it has applied the entries that it knew to be committed.
- A pause in the local log holds even if this peer has not learned that it was committed. A resume does not count until
  it is applied.
- A result is durable before it is reported, and results are uploaded in order (see `upload.py`).
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from collections.abc import Set as AbstractSet

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.fsm.resources.pauses import pause_scopes
from quorate.consensus.islands.continued_attempts import ContinuedAttempts
from quorate.consensus.islands.exchange import IslandExchange
from quorate.consensus.islands.offline_log import OfflineLog
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.islands.runner import NO_FENCE, OfflineJob, OfflineRunner
from quorate.consensus.islands.view import HEARTBEAT_S, IslandView
from quorate.consensus.protocol.commands import Pause
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.members import majority_of
from quorate.consensus.protocol.messages import Message
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model import hlc
from quorate.scheduling.model.task import Attempt, AttemptOutcome, HlcTimestamp, NewTask, TaskId

NO_TASKS: frozenset[TaskId] = frozenset()
QUORUM_SUSPECT_S = 1.0
"""The time without a quorum after which a peer starts sending heartbeats to find other peers that are cut off."""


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
        self.continued = ContinuedAttempts(self._me, self)
        self._view = IslandView(self._me)
        self.runner = OfflineRunner(self._me, self, self._on_job_done)
        self.exchange = IslandExchange(self._me, replica.proposer.incarnation, self, self._view, self.runner)
        self._stamp: HlcTimestamp = 0
        self._pauses: set[tuple[str, str]] = set()
        """The kind and name of each paused scope. The log does not change during island mode."""
        self._check_at = float("-inf")

    # --- used by the other components of the peer

    @property
    def without_quorum_s(self) -> float:
        """The seconds since the last contact with a leader or quorum, or since startup."""
        return self._replica.now() - max(self._replica.raft.leader_contact, self._opened_at)

    @property
    def has_pending_work(self) -> bool:
        """Whether any task that was started or assigned during a network partition may still produce a result."""
        return bool(self.runner.jobs or self.continued.running or self.exchange.has_pending_work)

    def tasks(self) -> AbstractSet[TaskId]:
        """Return the tasks that are running without a quorum or have results to upload."""
        results, jobs = self.offline_log.results, self.runner.jobs
        return results.keys() | jobs.keys() if results or jobs else NO_TASKS

    def holds_back(self, tasks: Iterable[TaskId]) -> bool:
        """Return whether the outbox must wait before it submits these tasks to the cluster.

        It must wait if one of them is running without a quorum or has a result that is not uploaded yet.
        """
        now, results = self._replica.now(), self.offline_log.results
        return any(task in results or self.exchange.assignments.holds_back(task, now) for task in tasks)

    def on_accepted(self, tasks: Iterable[NewTask]) -> None:
        """Queue tasks that were just added to the outbox, so that they can run during a network partition."""
        if self.active:
            self.exchange.assignments.enqueue(tasks)

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """Start recording a network partition. `held` maps this peer's running tasks to their fencing tokens."""
        self.offline_log.begin(self._replica.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        self.continued.on_lease_lost(held)
        self._replica.ticker.request_tick()

    def is_continued(self, task: TaskId, fence: int) -> bool:
        """Return whether an attempt may keep running although its lease was lost."""
        return (task, fence) in self.continued.running

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome) -> bool:
        """Handle the outcome of an attempt that started or kept running without a quorum.

        Return False for any other attempt.
        """
        if fence == NO_FENCE:
            self.runner.on_work_done(task, outcome)
            return True
        return self.continued.on_work_done(task, fence, outcome)

    def shut_down(self) -> None:
        """End island mode permanently, and cancel the attempts that would otherwise keep running without a lease."""
        self._leave(self._replica.now())
        self._check_at = float("inf")
        offline = [(job.task, NO_FENCE) for job in self.runner.jobs.values() if job.running]
        for task, fence in (*self.continued.running, *offline):
            self._replica.ports.work.cancel(task, fence)

    # --- steps

    def step(self, now: float) -> None:
        if now >= self._check_at or (self.active and self.without_quorum_s < QUORUM_SUSPECT_S):
            self._check_quorum(now)
        if self.active:
            self.exchange.request_assignments(now)
        self.runner.step(now, on_island=self.active)
        if self.active or self.runner.jobs:
            self._replica.ticker.request_tick()

    def wake_at(self) -> float:
        return min(self._check_at, self.runner.wake_at())

    def _check_quorum(self, now: float) -> None:
        """Check whether this peer is in a minority partition.

        Also send heartbeats if needed, and schedule the next check.
        """
        without_quorum_s, after_s = self.without_quorum_s, self._replica.settings.island_after_s
        if without_quorum_s < QUORUM_SUSPECT_S or (self.active and self._can_elect(now)):
            self._leave(now)
        elif not (self.active or self._replica.raft.is_replaying or without_quorum_s < after_s or self._can_elect(now)):
            self._enter(now)
        if without_quorum_s < QUORUM_SUSPECT_S and not self.has_pending_work:
            self._check_at = now + QUORUM_SUSPECT_S - without_quorum_s
            return
        if self.active:
            self.members = tuple(self._view.members(now))
            self.offline_log.record_members(self.members)
        self.exchange.send_heartbeats(now, without_quorum=without_quorum_s >= QUORUM_SUSPECT_S)
        self._check_at = now + HEARTBEAT_S
        if not self.active and without_quorum_s < after_s:
            self._check_at = min(self._check_at, now + after_s - without_quorum_s)

    def _can_elect(self, now: float) -> bool:
        """Return whether this peer should keep operating normally instead of running tasks without a quorum.

        It should if the reachable peers are enough to elect a leader, or if it is not a cluster member at all.
        """
        raft = self._replica.raft
        if not raft.bootstrapped or raft.removed or not raft.voters:
            return True
        return len(raft.voters.keys() & set(self._view.members(now))) >= majority_of(raft.voters)

    def _enter(self, now: float) -> None:
        self.active = True
        self._pauses = {*self.machine.pauses, *_pauses_in(self._replica.raft.unapplied_entries())}
        self._proctor.distrust(now)
        self.offline_log.begin(self._replica.ports.clock.wall_ms() - round(self.without_quorum_s * 1000))
        self.exchange.assignments.begin(self._outbox.waiting_tasks())

    def _leave(self, now: float) -> None:
        if self.active:
            self.active, self.members = False, ()
            self.exchange.end(now)
        self.offline_log.mark_healed(self._replica.ports.clock.wall_ms())

    # --- used by the exchange, the runner and continued attempts

    @property
    def machine(self) -> StateMachine:
        return self._replica.machine

    @property
    def ports(self) -> Ports:
        return self._replica.ports

    def now(self) -> float:
        return self._replica.now()

    def stamp(self) -> HlcTimestamp:
        wall_ms = self._wall_ms()
        if hlc.wall_ms_of(self._stamp) - wall_ms > self._replica.cluster_time.tolerance_ms:
            self._stamp = 0  # It was taken from a clock that has been corrected since.
        self._stamp = hlc.next_stamp(max(self._stamp, self._replica.machine.stamp), wall_ms)
        return self._stamp

    def scheduling_ms(self) -> int:
        return self._replica.scheduling_ms()

    def _wall_ms(self) -> int:
        return self._replica.cluster_time.check_wall_ms(self._replica.ports.clock.wall_ms())

    def send(self, to: PeerId, message: Message) -> bool:
        return self._replica.send(to, message)

    def other_peers(self) -> list[PeerId]:
        return sorted(self._replica.raft.contacts - {self._me})

    def handlers(self) -> tuple[str, ...]:
        info = self._proctor.info
        return () if info is None or ("peer", self._me) in self._pauses else info.handlers

    def free_slots(self) -> int:
        """Return the number of worker slots that are available for running tasks without a quorum."""
        if not self._replica.serving:
            return 0
        return max(0, min(self._attempts.slots - self._attempts.held, self.offline_log.capacity))

    def is_runnable(self, task: NewTask) -> bool:
        if task.id in self.offline_log.results or self._outbox.waiting_task(task.id) is None:
            return False
        if task.deadline_ms and task.deadline_ms <= self.scheduling_ms():
            return False
        return self._pauses.isdisjoint(pause_scopes(task.namespace, task.queue, task.handler))

    def is_paused(self, attempt: Attempt) -> bool:
        scopes = pause_scopes(attempt.namespace, attempt.queue, attempt.handler)
        return not self._pauses.isdisjoint((*scopes, ("peer", self._me)))

    def rejecting_peers(self, handler: str, args: bytes) -> tuple[PeerId, ...]:
        return self._replica.machine.router.rejecting_peers(handler, args)

    def waiting_task(self, task: TaskId) -> NewTask | None:
        return None if task in self.offline_log.results else self._outbox.waiting_task(task)

    def enqueue(self, job: OfflineJob) -> None:
        self.runner.enqueue(job)

    def can_record_result(self) -> bool:
        return self.offline_log.capacity > 0

    def record_result(self, result: OfflineResult, on_durable: Callable[[], None]) -> None:
        hit = self._replica.ports.failpoints.hit
        hit("offline.write")

        def written() -> None:
            hit("offline.durable")
            on_durable()

        self.offline_log.append(result, written)
        self._replica.ticker.request_tick()

    def _on_job_done(self, job: OfflineJob, result: OfflineResult | None) -> None:
        if job.new is not None:
            self.exchange.report_result(job.owner, job.new, result)
        elif result is not None:
            self.record_result(result, _noop)
        else:
            self._attempts.requeue_unfinished(job.task, job.fence)


def _pauses_in(entries: Iterable[bytes]) -> Iterator[tuple[str, str]]:
    for entry in filter(None, map(read_entry, entries)):
        for op in entry.ops:
            if isinstance(command := read_command(op.command), Pause):
                yield command.kind, command.name


def _noop() -> None:
    """Do nothing."""
