"""One result per task, committed by the attempt whose fence it bears.

Laws:
- Between two ends of a task somebody has asked for a fresh round.
- A success bears the fence under which the task was running at that point of the log; of a simulated handler also:
  that attempt really ran to success, and this is what it returned.
- Every peer tells the same end.
"""

from typing import NamedTuple

from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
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
    end_seq: int


class OneResult:
    name = "one_result"
    trigger = CheckTrigger.EVENTS

    def __init__(self, world: World, story: MergedEventLog, record: ClientRecord) -> None:
        self._world = world
        self._event_log = story
        self._record = record
        self._running: dict[TaskId, int] = {}
        self._ended: dict[TaskId, CommittedResult] = {}
        self._succeeded: set[tuple[TaskId, int]] = set()
        self._finishes_read = 0

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, event in self._event_log.tasks:
            if event.kind in ("running", "reconciled"):
                self._running[event.task] = event.fence
                self._ended.pop(event.task, None)  # an end that an island overrules, by the task's own rule
            elif event.kind == "again":
                self._ended.pop(event.task, None)
            elif event.state in TERMINAL_STATES:
                self._check_end(at, event)
            elif event.state is not State.RUNNING and event.kind != "submitted":
                self._running.pop(event.task, None)

    def _check_end(self, at: int, event: TaskEvent) -> None:
        task, record = event.task, event.record
        before = self._ended.get(task)
        if before is not None:
            raise Violation(self.name, f"entry {at} ends {task} as {event.state}; it had ended as {before.state}")
        fence = self._running.pop(task, None)
        self._ended[task] = CommittedResult(str(event.state), event.fence, record.result, record.end_seq)
        if event.state is not State.SUCCEEDED:
            return
        if fence != event.fence:
            raise Violation(self.name, f"entry {at}: {task} succeeded under fence {event.fence}; {fence} was running")
        if event.handler != HANDLER:
            return
        for ran in self._world.finished_attempts[self._finishes_read :]:
            if ran.outcome == "succeeded":
                self._succeeded.add((ran.task, ran.fence))
        self._finishes_read = len(self._world.finished_attempts)
        if record.runtime is not None and record.runtime.island_stamp:
            self._check_offline_result(record)
            return
        if (task, event.fence) not in self._succeeded:
            raise Violation(self.name, f"{task} succeeded under fence {event.fence}, under which nothing succeeded")
        if record.result != result_of(event.fence):
            raise Violation(
                self.name, f"{task} succeeded under fence {event.fence} with the result {record.result!r} of another"
            )

    def _check_offline_result(self, task: Task) -> None:
        """It was run without the log, there perhaps under another id, or went on when its fence was stale; or what has
        come of several such attempts was merged."""
        fences = {fence for ran, fence in self._succeeded if ran == task.id}
        done = self._world.offline_successes
        if task.id in done or task.key in [self._record.outbox_keys.get(other) for other in done]:
            fences.add(0)
        if not fences.issuperset(fences_in(task.result or b"")):
            raise Violation(self.name, f"an island is said to have ended {task.id} with {task.result!r}, of nobody")

    def end(self) -> None:
        for machine in self._world.live():
            assert machine.peer is not None
            for task, said in self._ended.items():
                found = machine.peer.find(task)
                if found is None or found.end_seq != said.end_seq:
                    continue  # another end, or none yet: whether a peer lags is asked by `ReplicasConverge`
                told = CommittedResult(str(found.state), found.fence, found.result, found.end_seq)
                if told != said:
                    raise Violation(self.name, f"{task} ended as {said}; {machine.id} says {told}")
