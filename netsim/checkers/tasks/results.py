"""Check that each task has one result, committed by the attempt that holds the current fencing token.

Invariants:
- A task ends a second time only after a manual retry.
- A success carries the fencing token of the running attempt. For simulated handlers, that attempt really succeeded and
  returned this result.
- All peers report the same outcome.
"""

from typing import NamedTuple

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER, fences_in, result_of
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task, TaskId


class CommittedResult(NamedTuple):
    state: str
    fence: int
    result: bytes | None
    ended_stamp: int


class OneResult(Checker):
    name = "one_result"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, event_log: MergedEventLog, record: ClientRecord) -> None:
        self._world = world
        self._event_log = event_log
        self._record = record
        self._running: dict[TaskId, int] = {}
        self._ended: dict[TaskId, CommittedResult] = {}
        self._succeeded: set[tuple[TaskId, int]] = set()
        self._finishes_read = 0

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, event in self._event_log.tasks:
            if event.kind in ("running", "reconciled"):
                self._running[event.task] = event.fence
                self._ended.pop(event.task, None)  # The conflict policy may let an offline result replace the outcome.
            elif event.kind == "retried":
                self._ended.pop(event.task, None)
            elif event.state in TERMINAL_STATES:
                self._check_end(index, event)
            elif event.state is not State.RUNNING and event.kind != "submitted":
                self._running.pop(event.task, None)

    def _check_end(self, index: int, event: TaskEvent) -> None:
        task, record = event.task, event.record
        before = self._ended.get(task)
        if before is not None:
            raise Violation(
                self.name,
                (f"log entry {index} ends task {task} as {event.state}, but it had already ended as {before.state}"),
            )
        fence = self._running.pop(task, None)
        self._ended[task] = CommittedResult(str(event.state), event.fence, record.result, record.ended_stamp)
        if event.state is not State.SUCCEEDED:
            return
        if fence != event.fence:
            raise Violation(
                self.name,
                (
                    f"log entry {index}: task {task} succeeded with fencing token {event.fence}, but the "
                    f"running attempt has fencing token {fence}"
                ),
            )
        if event.handler != HANDLER:
            return
        for finished in self._world.finished_attempts[self._finishes_read :]:
            if finished.outcome == "succeeded":
                self._succeeded.add((finished.task, finished.fence))
        self._finishes_read = len(self._world.finished_attempts)
        if record.runtime is not None and record.runtime.island_stamp:
            self._check_offline_result(record)
            return
        if (task, event.fence) not in self._succeeded:
            raise Violation(
                self.name,
                (
                    f"task {task} succeeded with fencing token {event.fence}, but no handler call with "
                    "that fencing token ever returned successfully"
                ),
            )
        if record.result != result_of(event.fence):
            raise Violation(
                self.name,
                (
                    f"task {task} succeeded with fencing token {event.fence}, but its result "
                    f"{record.result!r} comes from another attempt"
                ),
            )

    def _check_offline_result(self, task: Task) -> None:
        """Check a result that a peer produced while a network partition separated it from the quorum.

        The check only requires that some attempt really produced the result. It cannot require the current fencing
        token, because the task may have run under another ID or with a stale token, or several results may have been
        merged.
        """
        fences = {fence for task_id, fence in self._succeeded if task_id == task.id}
        done = self._world.offline_successes
        if task.id in done or task.key in [self._record.outbox_keys.get(other) for other in done]:
            fences.add(0)
        if not fences.issuperset(fences_in(task.result or b"")):
            raise Violation(
                self.name,
                (
                    f"task {task.id} has the result {task.result!r} that was supposedly computed during a "
                    "network partition, but no attempt produced that result"
                ),
            )

    def end(self) -> None:
        for host in self._world.live():
            assert host.peer is not None
            for task, expected in self._ended.items():
                found = host.peer.find(task)
                if found is None or found.ended_stamp != expected.ended_stamp:
                    continue  # The peer lags behind, which `ReplicasConverge` checks.
                actual = CommittedResult(str(found.state), found.fence, found.result, found.ended_stamp)
                if actual != expected:
                    raise Violation(self.name, f"task {task} ended as {expected}, but peer {host.id} reports {actual}")
