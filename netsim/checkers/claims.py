"""Check that tasks start in the order of their dependencies and priorities, promptly, and without starvation."""

from collections import defaultdict

from msgspec import Struct, field

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Pause, Resume, SetNamespace, SetRollout
from quorate.consensus.protocol.events import BreakerEvent, TaskEvent
from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker, TaskEventChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SLOTS
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId
from quorate.scheduling.policy.priority import PROMOTION_AGE_MS, PROMOTION_INTERVAL


class DependencyOrder(TaskEventChecker):
    """Checks that no task starts before its dependencies have finished.

    Invariant: when an attempt starts, all of its task's dependencies have succeeded, or have at least ended if the task
    tolerates failures. A manually retried dependency counts as unfinished again, except for dependents that were
    already unblocked.
    """

    _submitted: set[TaskId] = set()
    """The IDs of all submitted tasks.

    The checker ignores a dependency whose ID is not in this set. Such an ID refers to a stored result, which the
    cluster passes to a task that resolves conflicting results after a network partition.
    """
    _ended: set[TaskId] = set()
    _succeeded: set[TaskId] = set()
    _dependents: dict[TaskId, list[Task]] = {}
    """Maps each task to the tasks that depend on it."""
    _failing: set[TaskId] = set()
    """Tasks whose failure handler is running. A failure handler has no dependencies."""
    _released: set[TaskId] = set()
    """Tasks that were already unblocked when one of their dependencies was retried."""

    def on_task_event(self, event: TaskEvent) -> None:
        if event.kind == "submitted":
            self._submitted.add(event.task)
            for task in event.record.after:
                self._dependents.setdefault(task, []).append(event.record)
        elif event.kind == "retried":
            self._failing.discard(event.task)
            self._on_manual_retry(event.task)
        elif event.kind == "failing":
            self._failing.add(event.task)
        if event.state in TERMINAL_STATES:
            self._ended.add(event.task)
            if event.state is State.SUCCEEDED:
                self._succeeded.add(event.task)
        elif event.kind == "running" and event.record.after and not self._is_exempt(event.task):
            satisfied = self._ended if event.record.run_after_failure else self._succeeded
            unsatisfied = sorted(self._submitted.intersection(event.record.after) - satisfied)
            if unsatisfied:
                raise self.bad_entry(f"starts task {event.task} before its dependency {unsatisfied[0]} is satisfied")

    def _is_exempt(self, task: TaskId) -> bool:
        return task in self._released or task in self._failing

    def _on_manual_retry(self, task: TaskId) -> None:
        waiting = self._dependents.get(task, ())
        self._released.update(other.id for other in waiting if self._ended.issuperset(other.after))
        self._released.discard(task)
        self._ended.discard(task)


CLAIM_WITHIN_S = 6.0
PAUSE_S = 2.0
"""A peer whose event loop has not run for this long is considered to have been frozen."""
MAX_CONTACT_AGE_S = 0.5
"""Maximum time since a leader last heard from a quorum, or a follower from its leader."""


class ClaimedInTime(Checker):
    """Checks that a ready task never stays unclaimed because an idle peer was not notified of it.

    Invariant: a ready task is claimed within `CLAIM_WITHIN_S` if some peer can run it throughout that time. Such a peer
    is in contact with a working leader, is caught up, and has a valid session and a free slot.
    """

    trigger = CheckTrigger.PERIODIC

    _checked_at: dict[str, float] = {}
    _ready_since: dict[str, dict[tuple[TaskId, int], float]] = {}
    """For each host, the time since which it could have claimed each ready task, by (task, attempt count)."""

    def step(self, host: SimHost) -> None:
        now = self.world.now
        was_frozen = now - self._checked_at.get(host.id, now) > PAUSE_S
        self._checked_at[host.id] = now
        peer = host.live_peer
        if was_frozen or not peer.machine.ready_count or not self._could_claim(peer):
            self._ready_since.pop(host.id, None)
            return
        before = self._ready_since.get(host.id, {})
        session = peer.machine.sessions[peer.id]
        since: dict[tuple[TaskId, int], float] = {}
        for task in peer.machine.ready_for(session, session.slots - session.running):
            key = (task.id, task.attempt)
            since[key] = first = before.get(key, now)
            if now - first > CLAIM_WITHIN_S and task.state is State.READY:
                raise self.violation(
                    f"task {task.id} has been unclaimed for {now - first:.1f} s, although peer {host.id} has a free "
                    "slot for it"
                )
        self._ready_since[host.id] = since

    def _could_claim(self, peer: Peer) -> bool:
        leader = self.world.leader()
        session = peer.machine.sessions.get(peer.id)
        return (
            leader is not None
            and leader.raft.ready_to_serve
            and self._has_working_disks(leader)
            and peer.raft.leader == leader.id
            and all(p.now() - p.raft.leader_contact < MAX_CONTACT_AGE_S for p in (peer, leader))
            and peer.raft.unapplied == 0
            and peer.raft.commit_index + 50 >= leader.raft.commit_index
            and session is not None
            and session.slots > session.running
            and peer.attempts.slots > peer.attempts.held
            and peer.proctor.trusted(peer.now())
            and peer.replica.serving
            and peer.replica.history_complete
        )

    def _has_working_disks(self, leader: Peer) -> bool:
        """Return whether hung disks leave the leader and a majority that follows it, so that a claim can commit."""
        hosts = [self.world.hosts[voter] for voter in leader.raft.voters]
        if not any(host.history.hangs for host in (*hosts, self.world.hosts[leader.id])):
            return True
        working = [
            host.id
            for host in hosts
            if not host.disk.hangs
            and host.peer is not None
            and host.peer.raft.leader == leader.id
            and host.peer.isolated_s < MAX_CONTACT_AGE_S
        ]
        return not self.world.hosts[leader.id].history.hangs and len(working) >= majority_of(leader.raft.voters)


MAX_ROUNDS = 2
"""The maximum number of scheduling rounds that the first task in the queue may wait.

In one round, every peer with a free worker slot claims tasks. A task may become ready too late for the current round,
and may be reserved for one preferred peer during the next, which makes two rounds.
"""
MAX_CLUSTER_SIZE = 5
MAX_SKIPPED_GRANTS = MAX_ROUNDS * MAX_CLUSTER_SIZE * SLOTS
MAX_OVERTAKES = MAX_SKIPPED_GRANTS + 10 * PROMOTION_INTERVAL


class _QueueModel(Struct):
    ready: dict[int, dict[TaskId, int]] = {}
    """For each priority, the time at which each of its ready tasks became ready, oldest first."""
    inversions: int = 0
    overtakes: int = 0

    def discard(self, task: TaskId) -> int | None:
        """Remove a task and return its priority, or None if it was not ready."""
        for priority, tasks in self.ready.items():
            if tasks.pop(task, None) is not None:
                if not tasks:
                    del self.ready[priority]
                return priority
        return None


def _is_unrestricted(task: Task) -> bool:
    options = task.options
    return options is None or not (options.throttle or options.requires or options.where or options.unique_key)


class PriorityOrder(LedgerChecker):
    """Checks that higher priorities start first and that lower ones still make progress.

    Only interchangeable tasks are compared: those with the same namespace, queue and handler and without options.

    Invariants:
    - While a task waits, at most `MAX_SKIPPED_GRANTS` tasks of a lower priority start in a row.
    - Once a task has waited for `PROMOTION_AGE_MS`, at most `MAX_OVERTAKES` tasks start in a row with the highest
      waiting priority.

    The limits allow for the claims that peers have already sent. A task can also wait for the peer that it is reserved
    for, so the first limit applies only after `PROMOTION_AGE_MS` in a run with faults.
    """

    _queues: dict[tuple[str, str, str], _QueueModel] = field(default_factory=lambda: defaultdict(_QueueModel))

    def on_task_event(self, entry: LedgerEntry, event: TaskEvent) -> None:
        record = event.record
        if record.options is not None:
            return
        queue = self._queues[event.namespace, event.queue, event.handler]
        priority = queue.discard(event.task)
        if event.state is State.READY:
            queue.ready.setdefault(record.priority, {})[event.task] = entry.elapsed
        elif event.kind == "running" and priority is not None:
            # A dependency runs with the priority that it has inherited.
            is_inherited = record.runtime is not None and record.runtime.inherited.priority is not None
            if not is_inherited:
                self._check_start(entry, event, queue, priority)

    def _check_start(self, entry: LedgerEntry, event: TaskEvent, queue: _QueueModel, priority: int) -> None:
        waited_ms = {other: entry.elapsed - next(iter(tasks.values())) for other, tasks in queue.ready.items()}
        grace_ms = PROMOTION_AGE_MS if self.world.injected else 0
        is_inverted = any(other > priority and ms >= grace_ms for other, ms in waited_ms.items())
        is_overtaking = any(other < priority and ms > PROMOTION_AGE_MS for other, ms in waited_ms.items())
        queue.inversions = queue.inversions + 1 if is_inverted else 0
        queue.overtakes = queue.overtakes + 1 if is_overtaking and priority >= max(waited_ms) else 0
        if queue.inversions > MAX_SKIPPED_GRANTS:
            raise self.bad_entry(f"starts task {event.task}, so {queue.inversions} in a row precede a higher priority")
        if queue.overtakes > MAX_OVERTAKES:
            raise self.bad_entry(
                f"starts task {event.task}, so {queue.overtakes} in a row have overtaken an older task"
            )


class _BacklogModel(Struct):
    started: set[TaskId] = set()
    """The ready tasks of one queue and priority that continue a started workflow."""
    plain: set[TaskId] = set()
    """Those that belong to no workflow."""
    new_in_a_row: int = 0
    workflows_in_a_row: int = 0


class WorkflowOrder(TaskEventChecker):
    """Checks the order in which a backlog of workflows is drained.

    Invariants:
    - While a started workflow or its child waits, at most `MAX_SKIPPED_GRANTS` new workflows start in a row.
    - While a plain task waits, at most `MAX_SKIPPED_GRANTS` workflows and children start in a row.
    """

    _started: set[TaskId] = set()
    """The workflows that have started."""
    _backlogs: dict[tuple[str, str, int], _BacklogModel] = field(default_factory=lambda: defaultdict(_BacklogModel))

    def on_task_event(self, event: TaskEvent) -> None:
        task = event.record
        is_child = task.lineage is not None and task.lineage.parent in self._started
        is_started = is_child or task.id in self._started
        is_workflow = task.runtime is not None and bool(task.runtime.workflow_role)
        backlog = self._backlogs[event.namespace, event.queue, task.priority]
        backlog.started.discard(task.id)
        backlog.plain.discard(task.id)
        if event.kind in ("restarted", "retried"):
            self._started.discard(task.id)
        elif event.state is State.READY and _is_unrestricted(task) and (is_started or not is_workflow):
            (backlog.started if is_started else backlog.plain).add(task.id)
        elif event.kind == "running":
            is_new = is_workflow and not is_started
            backlog.new_in_a_row = backlog.new_in_a_row + 1 if is_new and backlog.started else 0
            is_ahead = (is_workflow or is_child) and backlog.plain
            backlog.workflows_in_a_row = backlog.workflows_in_a_row + 1 if is_ahead else 0
            self._check_start(backlog)
            if is_workflow:
                self._started.add(task.id)

    def _check_start(self, backlog: _BacklogModel) -> None:
        if backlog.new_in_a_row > MAX_SKIPPED_GRANTS:
            raise self.violation(f"{backlog.new_in_a_row} new workflows start in a row while a started one waits")
        if backlog.workflows_in_a_row > MAX_SKIPPED_GRANTS:
            raise self.violation(f"workflows take {backlog.workflows_in_a_row} starts in a row while a task waits")


class NoStarvation(LedgerChecker):
    """Checks that no namespace is starved.

    Invariant: while a namespace has a task that could run, only a limited number of tasks from other namespaces may
    start first. A task from a namespace with a higher weight counts proportionally less toward that limit.

    The limit is twice the number of worker slots in the largest simulated cluster. It grows by one peer's worth of
    slots for each namespace that has ready tasks, because each namespace may have filled a peer before it had
    competitors.

    In runs with faults, the limit may be exceeded briefly. The scheduler reserves each task for its preferred peers for
    a short time, so the task has to wait if those peers are down.
    """

    _since: dict[str, float] = {}
    """For each waiting namespace, the time at which another namespace's task first started ahead of its own."""
    _ready: dict[str, set[TaskId]] = {}
    """The tasks that are ready to run, by namespace.

    Only tasks with default options are tracked, because an option such as a throttle may legitimately delay a task.
    """
    _skipped: dict[str, float] = {}
    """For each namespace with ready tasks, how many tasks of other namespaces have started while it waited.

    A task from a namespace with a higher weight counts as less than 1.
    """
    _weights: dict[str, int] = {}
    _limited: set[str] = set()
    """Namespaces with a quota on running tasks. They are not checked, because the quota may make them wait."""
    _paused: set[tuple[str, str]] = set()
    _open: set[tuple[str, str]] = set()

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, SetNamespace):
                self._weights[command.name] = command.weight
                (self._limited.add if command.running else self._limited.discard)(command.name)
                self._skipped.clear()
            elif isinstance(command, SetRollout):
                # A rollout disables this check for the rest of the run: a task may have to wait because the peers that
                # have its handler version are down.
                self._paused.add(("rollout", command.name))
            elif isinstance(command, Pause):
                self._paused.add((command.kind, command.name))
            elif isinstance(command, Resume):
                self._paused.discard((command.kind, command.name))
                self._skipped.clear()
        for event in entry.events:
            if isinstance(event, BreakerEvent):
                if event.kind in ("closed", "reset"):
                    self._open.discard((event.breaker, event.name))
                else:
                    self._open.add((event.breaker, event.name))
                self._skipped.clear()
            elif isinstance(event, TaskEvent):
                self._on_task_event(event)

    def _on_task_event(self, event: TaskEvent) -> None:
        namespace = event.namespace
        ready = self._ready.setdefault(namespace, set())
        ready.discard(event.task)
        if event.kind == "running":
            self._skipped.pop(namespace, None)
            if not self._paused and not self._open:
                self._check_grant(event, namespace)
        elif event.state is State.READY and event.record.options is None:
            ready.add(event.task)
        if not ready:
            self._skipped.pop(namespace, None)

    def _check_grant(self, event: TaskEvent, recipient: str) -> None:
        for namespace, ready in self._ready.items():
            if namespace == recipient or not ready or namespace in self._limited:
                continue
            if namespace not in self._skipped:
                self._skipped[namespace] = 0.0
                self._since[namespace] = self.world.now
            share = min(1.0, self._weights.get(namespace, 1) / self._weights.get(recipient, 1))
            self._skipped[namespace] = skipped = self._skipped[namespace] + share
            limit = MAX_SKIPPED_GRANTS + SLOTS * sum(map(bool, self._ready.values()))
            if skipped > limit and not self._awaits_preferred_peer(namespace):
                raise self.violation(
                    f"namespace {namespace} is starved: it has {len(ready)} ready tasks but was skipped {skipped:.0f} "
                    f"times in a row, most recently when log entry {self.index} started task {event.task} of namespace "
                    f"{recipient}"
                )

    def _awaits_preferred_peer(self, namespace: str) -> bool:
        world = self.world
        max_delay_s = world.settings_of(world.ids[0]).steal_delay_s * (len(world.ids) - 1)
        return bool(world.injected) and world.now - self._since[namespace] <= max_delay_s
