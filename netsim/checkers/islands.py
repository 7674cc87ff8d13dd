"""Check tasks that run on the minority side of a network partition (an island), and the merging of their results.

Invariants:
- Every task that a peer accepted into its local outbox eventually finishes in the cluster, or its peer reports why it
  cannot.
- A peer starts a task on its own (offline) only after it has been without a quorum for some time. Such an attempt has
  no fencing token.
- An outbox task starts offline only on the peer that accepted it, or as the retry of an attempt that the cluster had
  granted. During one network partition, that peer starts each idempotency key once, apart from retries and restarts.
- A member that cannot reach a quorum notifies its handlers within `NOTIFY_WITHIN_S`.
"""

from collections.abc import Collection
from typing import NamedTuple

from quorate.consensus.protocol.commands import Reconcile, SetResult
from quorate.consensus.protocol.members import majority_of
from quorate.netsim.checkers.core.checker import Checker, LedgerChecker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import StartedAttempt, fences_in
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId

MIN_ISOLATION_S = 2.0
"""Seconds for which a peer must have had no quorum before it may start tasks without the leader."""
NOTIFY_WITHIN_S = 3.0
TOLERANCE_S = 0.5
"""Allowance for clock drift and for the interval between checks."""


class OutboxDelivered(Checker):
    def outstanding(self) -> str:
        for peer in self.world.live_peers():
            if peer.outbox.waiting:
                return f"{peer.outbox.waiting} outbox entries are still pending on peer {peer.id}"
            if peer.island.offline_log.episodes:
                text = f"peer {peer.id} has not uploaded the results that it produced without a quorum"
                return f"{text} (last rejection: {peer.uploader.last_rejection or 'none'})"
        return ""

    def end(self) -> None:
        super().end()
        for peer_id, disk, number, key in self.record.outbox_receipts:
            if disk != self.world.hosts[peer_id].disk.wipes:
                continue  # The only disk that held the entry was wiped.
            peer = self.world.running(peer_id)
            entry = None if peer is None else peer.outbox.entries.get(number)
            if peer is None or entry is None:
                raise self.violation(
                    f"peer {peer_id} stored the submission with key {key!r} in its outbox (number {number}) and then "
                    "lost it"
                )
            if entry.state == "unreadable" and self.world.injected["bit_rot"]:
                continue  # The peer detected and reported the corruption.
            # A restarted peer has only its wall clock to measure an entry's age. If that clock was wrong by more than
            # the retention of keys, the peer must assume that a key has expired, and reports that instead of sending.
            clock = self.world.hosts[peer_id].clock
            if entry.state == "unknown" and clock.offset_range_ms >= peer.machine.limits.history_ms:
                continue
            if entry.state != "delivered":
                raise self.violation(
                    f"outbox entry {number} of peer {peer_id} (key {key!r}) was not delivered to the cluster; it is "
                    f"{entry.state}: {entry.reason}"
                )
            for task in entry.task_ids:
                found = peer.find(task)
                if found is None or found.state not in TERMINAL_STATES or found.key != key:
                    raise self.violation(
                        f"the outbox submission with key {key!r} was delivered as task {task}, but the cluster has no "
                        "finished task with that ID and key"
                    )


class IslandRunsOnce(Checker):
    trigger = CheckTrigger.PERIODIC

    _started: dict[str, set[tuple[int, str]]] = {}
    """For each peer, the boot ID and idempotency key of the tasks that it has started in its current partition."""

    def step(self, host: SimHost) -> None:
        for _, start in self.unread(self.world.offline_attempts):
            self._check(start)
        if not host.live_peer.island.active:
            self._started.pop(host.id, None)

    def _check(self, start: StartedAttempt) -> None:
        peer = self.world.running(start.peer)
        if start.isolated_s < MIN_ISOLATION_S:
            raise self.violation(
                f"peer {start.peer} started task {start.attempt.task} without an assignment from the leader, but it "
                "had not been cut off from the quorum for long enough to do so"
            )
        key = self.record.outbox_keys.get(start.attempt.task)
        if key is None:
            return
        task = start.attempt.task
        owner = self.record.outbox_owners[start.attempt.task]
        if start.peer != owner:
            if self._is_retry_of_claim(start):
                return
            raise self.violation(f"peer {start.peer} started task {task}, which peer {owner} had accepted")
        if peer is None or start.attempt.attempt > 1 or self.world.hosts[owner].boot_id != start.boot_id:
            return
        started = self._started.setdefault(owner, set())
        if (start.boot_id, key) in started:
            raise self.violation(f"peer {owner} started the task with key {key!r} twice in one partition")
        started.add((start.boot_id, key))

    def _is_retry_of_claim(self, start: StartedAttempt) -> bool:
        """Return whether the cluster had granted this process an earlier attempt, which `continue` lets it retry."""
        return any(
            (earlier.peer, earlier.boot_id, earlier.attempt.task) == (start.peer, start.boot_id, start.attempt.task)
            and earlier.attempt.attempt < start.attempt.attempt
            for earlier in self.world.started_attempts
        )


class PartitionDetected(Checker):
    trigger = CheckTrigger.PERIODIC

    _quorum_reachable_at: dict[str, float] = {}
    """The last time at which each peer could reach a quorum."""

    def step(self, host: SimHost) -> None:
        peer = host.peer
        if peer is None or peer.raft.removed or self._reaches_majority(host.id, peer.raft.voters):
            self._quorum_reachable_at[host.id] = self.world.now
            return
        partitioned_s = min(peer.isolated_s, self.world.now - self._quorum_reachable_at.get(host.id, 0.0))
        if partitioned_s > NOTIFY_WITHIN_S + TOLERANCE_S and peer.proctor.trusted(peer.now()):
            raise self.violation(
                f"peer {host.id} has been without a quorum for {partitioned_s:.1f} s, but still considers its session "
                "valid"
            )

    def _reaches_majority(self, me: str, voters: Collection[str]) -> bool:
        reachable = int(me in voters)
        links = self.world.network.links
        for other in self.world.live():
            if other.id != me and other.id in voters:
                reachable += not (links[me, other.id].blocked or links[other.id, me].blocked)
        return reachable >= majority_of(voters)


class CompetingResult(NamedTuple):
    """The outcome of one attempt of a task that may have run on several sides of a network partition.

    It records when and on which peer the attempt ended. `result` is None if the attempt did not succeed.
    """

    stamp: int
    peer: str
    result: bytes | None = None


class ConflictResolutionChecker(LedgerChecker):
    """Checks which result is kept when a task ran on several sides of a network partition.

    Invariant: the outcome depends on the task's conflict policy, and not on the order in which the minority partitions
    (islands) rejoin the cluster.
    - `keep_first` and `keep_latest` choose the earliest or the latest of all successful results.
    - `merge` includes each result exactly once.
    - `keep_majority` chooses the outcome from the majority side, or the earliest minority result if the majority has
      none.
    """

    name = "conflict_resolution"

    _task_by_key: dict[tuple[str, str], TaskId] = {}
    """Maps (namespace, idempotency key) to a task."""
    _majority_results: dict[TaskId, CompetingResult] = {}
    """The task outcomes from the majority side of a network partition."""
    _fences: set[int] = set()
    """The fencing tokens of the attempts that ended on the majority side of a network partition."""
    _offline_results: dict[CompetingResult, tuple[TaskId, tuple[str, str], int]] = {}
    """The successful results that peers produced while they had no quorum.

    Each maps to the task ID that the peer used, the task's (namespace, idempotency key) and the attempt's fencing
    token.
    """

    def read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            for offline in command.results if isinstance(command, Reconcile) else ():
                result = next((op.result for op in offline.ops if isinstance(op, SetResult)), None)
                if result is not None:
                    name = ("", "") if offline.new is None else (offline.new.namespace, offline.new.key)
                    competing = CompetingResult(max(1, offline.ended_stamp), offline.peer, result)
                    self._offline_results[competing] = (offline.task, name, offline.fence)
        for event in entry.tasks:
            task = event.record
            if event.kind == "submitted" and task.key:
                self._task_by_key[task.namespace, task.key] = event.task
            elif event.state in TERMINAL_STATES and _island_stamp(task) == 0:
                self._majority_results[event.task] = CompetingResult(task.ended_stamp, task.peer, task.result)
                self._fences.add(event.fence)

    def end(self) -> None:
        peer = self.world.live()[0].live_peer
        overruled = {conflict.task for conflict in peer.machine.reconciliation.conflicts() if conflict.detail}
        results: dict[TaskId, list[CompetingResult]] = {}
        for competing, (task, name, fence) in self._offline_results.items():
            if not fence or fence not in self._fences:
                results.setdefault(self._task_by_key.get(name, task), []).append(competing)
        for task, offline in results.items():
            found = peer.find(task)
            if found is not None and task not in overruled:
                self._check(found, offline, self._majority_results.get(task))

    def _check(self, task: Task, offline: list[CompetingResult], majority: CompetingResult | None) -> None:
        island = None if task.options is None else task.options.partition
        rule = "keep_majority" if island is None else island.on_conflict
        results = [*offline, majority] if majority is not None and majority.result is not None else offline
        if rule == "merge" and task.state is State.SUCCEEDED:
            expected_fences = sorted([fence for competing in results for fence in fences_in(competing.result or b"")])
            if fences_in(task.result or b"") != expected_fences:
                raise self.violation(
                    f"the merged result of task {task.id} should combine the attempts with the fencing tokens "
                    f"{expected_fences}, but is {task.result!r}"
                )
        elif rule.startswith("keep"):
            expected = max(results) if rule == "keep_latest" else min(results)
            if majority is not None and rule == "keep_majority":
                expected = majority
            actual = _island_stamp(task) or task.ended_stamp, task.peer
            if actual != expected[:2]:
                raise self.violation(
                    f"task {task.id} kept the result {actual}, but its conflict policy {rule} should choose {expected} "
                    f"from {sorted(results)}"
                )


def _island_stamp(task: Task) -> int:
    return 0 if task.runtime is None else task.runtime.island_stamp
