"""What the log had granted before the cut, and its terms let go on (`on_partition: finish`, `continue`).

Laws:
- Its handler was told that the session is lost, at the same moment as all others.
- Its result is a deed, whatever fence it has: the log decides when it hears of it. What did not come to a result is
  given back, or ends, under the fence, as ever.
"""

from collections.abc import Callable, Mapping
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
"""A task and the fence of its attempt."""


class ContinuationHost(Protocol):
    @property
    def active(self) -> bool: ...

    @property
    def machine(self) -> StateMachine: ...

    def now(self) -> float: ...

    def stamp(self) -> HlcTimestamp: ...

    def enqueue(self, order: OfflineJob) -> None:
        """To be run here."""

    def record_result(self, deed: OfflineResult, durable: Callable[[], None]) -> None: ...


class ContinuedAttempts:
    def __init__(self, me: PeerId, island: ContinuationHost) -> None:
        self._me = me
        self._island = island
        self.running: dict[AttemptKey, OnPartition] = {}
        """Attempts that run on."""

    def on_lease_lost(self, held: Mapping[TaskId, int]) -> None:
        """The session of these attempts is trusted no more."""
        tasks = self._island.machine.tasks
        for task, fence in held.items():
            record = tasks.get(task)
            if record is not None and record.fence == fence and on_partition(record) != "stop":
                self.running[task, fence] = on_partition(record)

    def on_work_done(self, task: TaskId, fence: int, ending: AttemptOutcome) -> bool:
        """Whether it is seen to here."""
        mode = self.running.pop((task, fence), None)
        if mode is None:
            return False
        record = self._island.machine.tasks.get(task)
        if isinstance(ending, Succeeded):
            now = self._island.stamp()
            began = now if record is None else record.started_stamp
            staged = (StageTasks(ending.staged),) if ending.staged else ()
            ops = (*staged, *ending.effects, SetResult(ending.result))
            self._island.record_result(OfflineResult(task, None, fence, self._me, 1, began, now, ops), _noop)
            return True
        if isinstance(ending, Failed) and mode == "continue" and record is not None and self._island.active:
            return self._retry_offline(record, fence, ending)
        return False

    def _retry_offline(self, record: Task, fence: int, failed: Failed) -> bool:
        """By its own retry rule, without a fence."""
        failures = record.failures + 1
        delay_ms = next_retry_ms(record.retry, record.id, failures, failed.error, failed.kinds)
        if delay_ms is None or failed.said == "fail" or record.current_handler != record.handler:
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
            saved=self._island.machine.kv.resume_candidates(record.id),
            on_partition="continue",
        )
        at = self._island.now() + delay_ms / 1000
        order = OfflineJob(self._me, attempt, record.retry, None, fence, 1, failures, record.started_stamp, at)
        self._island.enqueue(order)
        return True


def _noop() -> None:
    """Nobody waits for it."""
