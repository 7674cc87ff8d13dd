"""Check that tasks start in the order of their dependencies, promptly, and without starvation."""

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
