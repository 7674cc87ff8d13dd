"""Track attempts that keep running after their peer loses the quorum (`on_partition: finish` or `continue`).

Invariants:

- Their handlers are notified of the lost lease at the same time as all other handlers.
- A successful result is stored locally and uploaded after the network partition heals. An attempt without a result is
  requeued or failed under its fencing token as usual.
"""

from collections.abc import Mapping
from typing import Protocol

from quorate.consensus.execution.attempts import on_partition
from quorate.consensus.fsm import StateMachine
from quorate.consensus.islands.runner import NO_FENCE, OfflineJob
from quorate.consensus.protocol.commands import SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import OfflineResult
from quorate.consensus.protocol.ports import PeerId
from quorate.scheduling.model.options import OnPartition
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, HlcTimestamp, Succeeded, Task, TaskId
from quorate.scheduling.policy.retry import next_retry_ms

AttemptKey = tuple[TaskId, int]
"""A task ID and the fencing token of its attempt."""


class ContinuationHost(Protocol):
    """The services that an attempt needs from its peer to keep running after the peer has lost the quorum."""

    @property
    def active(self) -> bool: ...

    @property
    def machine(self) -> StateMachine: ...

    def now(self) -> float: ...

    def stamp(self) -> HlcTimestamp: ...

    def enqueue(self, job: OfflineJob) -> None:
        """Queue a job to run on this peer."""

    def record_result(self, result: OfflineResult) -> None: ...


class ContinuedAttempts:
    def __init__(self, me: PeerId, island: ContinuationHost) -> None:
        self._me = me
        self._island = island
        self.running: dict[AttemptKey, OnPartition] = {}
        """The `on_partition` mode of each attempt that outlived its lease."""

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """Start tracking this peer's attempts whose `on_partition` option lets them run on without a lease."""
        tasks = self._island.machine.tasks
        for task, fence in held.items():
            record = tasks.get(task)
            if record is not None and record.fence == fence and on_partition(record) != "stop":
                self.running[task, fence] = on_partition(record)

    def on_work_done(self, task: TaskId, fence: int, outcome: AttemptOutcome) -> bool:
        """Handle the end of an attempt that outlived its lease: store its result, or retry the task locally.

        Return False if neither applies, in which case the caller reports the outcome as usual.
        """
        mode = self.running.pop((task, fence), None)
        if mode is None:
            return False
        record = self._island.machine.tasks.get(task)
        if isinstance(outcome, Succeeded):
            now = self._island.stamp()
            started = now if record is None else record.started_stamp
            staged = (StageTasks(outcome.staged),) if outcome.staged else ()
            ops = (*staged, *outcome.effects, SetResult(outcome.result))
            self._island.record_result(OfflineResult(task, None, fence, self._me, 1, started, now, ops))
            return True
        if isinstance(outcome, Failed) and mode == "continue" and record is not None and self._island.active:
            return self._retry_offline(record, fence, outcome)
        return False

    def _retry_offline(self, record: Task, fence: int, failed: Failed) -> bool:
        """Schedule a local retry, which has no fencing token, if the task's retry policy allows one."""
        failures = record.failures + 1
        delay_ms = next_retry_ms(record.retry, record.id, failures, failed.error)
        if delay_ms is None or failed.retry_override == "fail" or record.current_handler != record.handler:
            return False
        attempt = Attempt(
            task=record.id,
            handler=record.handler,
            args=record.args,
            attempt=record.attempt,
            fence=NO_FENCE,
            timeout_ms=record.timeout_ms,
            deadline_ms=record.deadline_ms,
            results=self._island.machine.results_for(record),
            namespace=record.namespace,
            queue=record.queue,
            principal=record.principal,
            labels=record.labels or {},
            trace=record.trace,
            checkpoints=self._island.machine.kv.resume_candidates(record.id),
            on_partition="continue",
            lineage=record.lineage,
        )
        not_before = self._island.now() + delay_ms / 1000
        job = OfflineJob(attempt, record.retry, None, fence, 1, failures, record.started_stamp, not_before)
        self._island.enqueue(job)
        return True
