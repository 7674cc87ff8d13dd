"""Check that sagas compensate the right steps in the right order.

Invariants:
- Steps that may have had a side effect are compensated one at a time, in reverse order of completion, after all steps
  have ended. Other steps are not compensated.
- No step starts after compensation has begun.
- After a compensation fails, the saga waits for an operator.
- A successful saga has only successful steps. A compensated saga has no step left to compensate.

The checker uses only events. Each task event includes the task's options, which identify its saga and its compensation.
"""

from quorate.consensus.protocol.events import GroupEvent, TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.checkers.tasks.attempts import LOST
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.group import COMPENSATION_STAGE
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

NAME = "saga_compensation"
INDETERMINATE_ERRORS = ("TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied")
"""Errors, such as timeouts, after which it is unknown whether a saga step performed its side effects."""
INDETERMINATE_EVENTS = ("snoozed", "handed_back", "failing", "parked")
"""Event kinds after which it is unknown whether a saga step had side effects, so compensating it is optional."""


class SagaStepModel:
    """One saga step. `needs_compensation` is `yes`, `no` or `maybe`, or empty until the step ends."""

    def __init__(self, task: TaskId, has_compensation: bool) -> None:
        self.task = task
        self.has_compensation = has_compensation
        self.started = self.running = self.lost = self.indeterminate = self.compensated = False
        self.needs_compensation = ""
        self.final_state = ""

    def apply(self, event: TaskEvent) -> None:
        if event.state in TERMINAL_STATES:
            self.final_state, self.needs_compensation = str(event.state), self._needs_compensation(event)
        elif event.kind == "running":
            self.started = True
        elif event.kind in LOST:
            self.lost = True
        elif event.kind in INDETERMINATE_EVENTS:
            self.indeterminate = True
        elif event.kind == "retrying":
            self.lost = self.lost or event.detail in INDETERMINATE_ERRORS
        self.running = event.state is State.RUNNING

    def _needs_compensation(self, event: TaskEvent) -> str:
        error = event.record.error
        if not self.has_compensation or not self.started:
            return "no"
        if event.state is State.SUCCEEDED or self.lost or (self.running and event.state is State.CANCELLED):
            return "yes"
        if self.running and error is not None and error.type in INDETERMINATE_ERRORS:
            return "yes"
        return "maybe" if self.indeterminate or (error is not None and error.type in INDETERMINATE_ERRORS) else "no"


class SagaModel:
    """The expected state of a task group that may be a saga.

    The checker tracks every group, but applies the saga rules only once an event shows that the group is a saga.
    """

    def __init__(self, group: TaskId) -> None:
        self.group = group
        self.is_saga = False
        self.phase = "running"
        self.steps: dict[TaskId, SagaStepModel] = {}
        self.ended: list[SagaStepModel] = []
        """Steps in order of completion."""
        self.compensating: tuple[TaskId, SagaStepModel] | None = None
        """The unfinished compensation task and the step that it compensates."""
        self.stuck: SagaStepModel | None = None
        """The step whose compensation failed."""
        self.needs_operator = False
        """True from the failure of a compensation until the saga reports that it is waiting for an operator."""
        self.has_compensated = False

    # --- Event handlers

    def on_group_event(self, index: int, event: GroupEvent) -> None:
        if event.kind == "compensating":
            self.is_saga = True
        if not self.is_saga:
            return
        match event.kind:
            case "parked":
                self._require(
                    self.needs_operator,
                    index,
                    "the saga stopped to wait for an operator although no compensation failed",
                )
                self.needs_operator = False
            case "resumed":
                self._require(
                    self.phase == "parked", index, "the saga was resumed although it was not waiting for an operator"
                )
            case "reopened":
                self._require(
                    False, index, "the saga was reopened although its steps were already undone or being undone"
                )
            case "ended":
                self._check_end(index, event)
        self.phase = event.phase

    def on_step_event(self, index: int, event: TaskEvent) -> None:
        options = event.record.options
        assert options is not None
        if event.kind == "submitted":
            self.is_saga = self.is_saga or options.compensate is not None
            self._require(
                not self.has_compensated, index, f"step {event.task} was added to the saga after compensation began"
            )
            self.steps[event.task] = SagaStepModel(event.task, options.compensate is not None)
            return
        step = self.steps.get(event.task)
        if step is None:
            return
        if event.kind == "running":
            self._require(
                not self.has_compensated, index, f"the saga started step {event.task} after compensation began"
            )
        step.apply(event)
        if event.state in TERMINAL_STATES:
            self.ended.append(step)

    def on_compensation_event(self, index: int, event: TaskEvent, target: TaskId) -> None:
        if event.kind == "submitted":
            self._start_compensation(index, event.task, target)
        elif self.compensating is not None and event.task == self.compensating[0] and event.state in TERMINAL_STATES:
            _, step = self.compensating
            self.compensating = None
            if event.state is State.SUCCEEDED:
                step.compensated = True
            else:
                self.stuck, self.needs_operator = step, True

    def _start_compensation(self, index: int, task: TaskId, target: TaskId) -> None:
        self.is_saga = self.has_compensated = True
        step = self.steps.get(target)
        self._require(step is not None, index, f"compensation task {task} refers to an unknown saga step ({target!r})")
        assert step is not None
        self._require(
            self.phase == "compensating",
            index,
            f"the saga compensates step {target} while its phase is {self.phase} instead of 'compensating'",
        )
        self._require(
            not self.needs_operator,
            index,
            f"the saga compensates step {target} although the previous compensation failed",
        )
        self._require(
            self.compensating is None,
            index,
            f"the saga compensates step {target} while another compensation is in progress",
        )
        live = next((other.task for other in self.steps.values() if not other.final_state), "")
        self._require(not live, index, f"the saga compensates step {target} before step {live} has ended")
        self._resolve_manually(step)
        self._require(not step.compensated, index, f"the saga compensates step {target} a second time")
        self._require(
            step.needs_compensation != "no",
            index,
            f"the saga compensates step {target}, which has no side effects to undo",
        )
        for later in self.ended[self.ended.index(step) + 1 :]:
            self._require(
                later.compensated or later.needs_compensation != "yes",
                index,
                (
                    f"the saga compensates step {target} before step {later.task}, which finished later and "
                    "must be undone first"
                ),
            )
        self.compensating = (task, step)

    def _resolve_manually(self, next_step: SagaStepModel | None) -> None:
        """Mark a step whose compensation failed as compensated, unless the saga is about to retry that step.

        A saga can only move past a failed compensation after an operator has resolved it manually.
        """
        if self.stuck is not None and self.stuck is not next_step:
            self.stuck.compensated = True
        self.stuck = None

    def _check_end(self, index: int, event: GroupEvent) -> None:
        self._require(
            event.outcome in ("done", "compensated"),
            index,
            f"the saga ended with the invalid outcome {event.outcome!r}",
        )
        live = next((other.task for other in self.steps.values() if not other.final_state), "")
        self._require(not live, index, f"the saga ended while its step {live} was unfinished")
        self._require(self.compensating is None, index, "the saga ended while a compensation was in progress")
        is_parked = self.needs_operator or self.phase == "parked"
        self._require(not is_parked, index, "the saga ended although a failed compensation was unresolved")
        self._resolve_manually(None)
        if event.outcome == "done":
            unsuccessful = next((other.task for other in self.ended if other.final_state != "succeeded"), "")
            self._require(
                not unsuccessful and not self.has_compensated,
                index,
                f"the saga succeeded although {unsuccessful or 'a step'} failed or was compensated",
            )
            return
        uncompensated = next(
            (other.task for other in self.ended if other.needs_compensation == "yes" and not other.compensated), ""
        )
        self._require(not uncompensated, index, f"the saga ended without compensating step {uncompensated}")

    def _require(self, condition: bool, index: int, text: str) -> None:
        if self.is_saga and not condition:
            raise Violation(NAME, f"log entry {index}, saga {self.group}: {text}")


class SagaCompensation:
    name = NAME
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._sagas: dict[TaskId, SagaModel] = {}
        self._refs: dict[tuple[TaskId, str], TaskId] = {}
        """Maps (group ID, name of a compensation task within the group) to the saga step that the task undoes."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                if event.kind == "submitted":
                    self._sagas[event.group] = SagaModel(event.group)
                elif event.group in self._sagas:
                    self._sagas[event.group].on_group_event(index, event)
            elif isinstance(event, TaskEvent) and event.record.options is not None and event.record.options.group:
                self._on_member_event(index, event)

    def _on_member_event(self, index: int, event: TaskEvent) -> None:
        options = event.record.options
        assert options is not None
        group = TaskId(options.group)
        saga = self._sagas.get(group)
        if saga is None:
            return
        if options.stage == COMPENSATION_STAGE:
            saga.on_compensation_event(index, event, self._refs.get((group, options.ref), TaskId("")))
            return
        if event.kind == "submitted":
            self._refs[group, f"undo-{options.ref}"] = event.task
        saga.on_step_event(index, event)

    def end(self) -> None:
        """Do nothing. This checker has nothing left to verify when the simulation ends."""
