"""Sagas are undone in order, whole, and only where there is something to undo.

Laws:
- What may have happened is undone in the reverse of the order in which the steps ended, one compensation after the
  other, each after every step has ended; and what cannot have happened is not undone.
- No step begins once a compensation has. Behind a compensation that has failed nothing goes on, until a person says so.
- A saga that is done has only steps that succeeded; one that is undone owes nothing any more.

All of it is read from the story: which group a task belongs to, and how it is undone, stands in its terms.
"""

from quorate.consensus.protocol.events import GroupEvent, TaskEvent
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TERMINAL_STATES, State, TaskId

NAME = "saga_end"
COMPENSATION = "compensation"
INDETERMINATE_ERRORS = ("TimeoutError", "TotalTimeout", "StagedRefused", "ProcessDied")
"""Errors that are not the handler's own word."""
LOST = ("requeued", "quarantined")
"""How an attempt ends of which nobody knows how far it came; `retrying` after an unsure error is another way."""
INDETERMINATE_EVENTS = ("snoozed", "handed_back", "failing", "parked")
"""After these it is left open whether something has happened."""


class SagaStepModel:
    """`owes`: `yes`, `no`, or `maybe`; "" while it lives."""

    def __init__(self, task: TaskId, has_undo: bool) -> None:
        self.task = task
        self.has_compensation = has_undo
        self.started = self.running = self.lost = self.unclear = self.compensated = False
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
            self.unclear = True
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
        return "maybe" if self.unclear or (error is not None and error.type in INDETERMINATE_ERRORS) else "no"


class SagaModel:
    """One group, as far as the story has come. Nothing is said of it until it shows that it is a saga."""

    def __init__(self, group: TaskId) -> None:
        self.group = group
        self.is_saga = False
        self.phase = "running"
        self.steps: dict[TaskId, SagaStepModel] = {}
        self.ended: list[SagaStepModel] = []
        """In the order of their ends."""
        self.compensating: tuple[TaskId, SagaStepModel] | None = None
        """The compensation that lives, and its step."""
        self.stuck: SagaStepModel | None = None
        """A step whose compensation failed."""
        self.needs_operator = False
        """For a person, from the moment when that compensation failed until the saga says so."""
        self.has_compensated = False

    # --- events, each with the entry it stands in

    def on_group_event(self, at: int, event: GroupEvent) -> None:
        if event.kind == "undoing":
            self.is_saga = True
        if not self.is_saga:
            return
        match event.kind:
            case "parked":
                self._require(self.needs_operator, at, "is parked, and no compensation of it has failed")
                self.needs_operator = False
            case "resumed":
                self._require(self.phase == "parked", at, "is resumed, and was not parked")
            case "reopened":
                self._require(False, at, "was undone and is run again")
            case "ended":
                self._check_end(at, event)
        self.phase = event.phase

    def on_step_event(self, at: int, event: TaskEvent) -> None:
        terms = event.record.options
        assert terms is not None
        if event.kind == "submitted":
            self.is_saga = self.is_saga or terms.compensate is not None
            self._require(not self.has_compensated, at, f"is given the step {event.task} while it is undone")
            self.steps[event.task] = SagaStepModel(event.task, terms.compensate is not None)
            return
        step = self.steps.get(event.task)
        if step is None:
            return
        if event.kind == "running":
            self._require(not self.has_compensated, at, f"begins {event.task} after a compensation")
        step.apply(event)
        if event.state in TERMINAL_STATES:
            self.ended.append(step)

    def on_compensation_event(self, at: int, event: TaskEvent, undoes: TaskId) -> None:
        if event.kind == "submitted":
            self._start_compensation(at, event.task, undoes)
        elif self.compensating is not None and event.task == self.compensating[0] and event.state in TERMINAL_STATES:
            _, step = self.compensating
            self.compensating = None
            if event.state is State.SUCCEEDED:
                step.compensated = True
            else:
                self.stuck, self.needs_operator = step, True

    def _start_compensation(self, at: int, task: TaskId, undoes: TaskId) -> None:
        self.is_saga = self.has_compensated = True
        step = self.steps.get(undoes)
        self._require(step is not None, at, f"has a compensation {task} of {undoes or 'no step'}, which is no step")
        assert step is not None
        self._require(self.phase == "undoing", at, f"undoes {undoes} while it is {self.phase}")
        self._require(not self.needs_operator, at, f"undoes {undoes}, and the compensation before has failed")
        self._require(self.compensating is None, at, f"undoes {undoes} while another compensation lives")
        live = next((one.task for one in self.steps.values() if not one.final_state), "")
        self._require(not live, at, f"undoes {undoes} while {live} lives")
        self._resolve_manually(step)
        self._require(not step.compensated, at, f"undoes {undoes} a second time")
        self._require(step.needs_compensation != "no", at, f"undoes {undoes}, of which nothing can have happened")
        for later in self.ended[self.ended.index(step) + 1 :]:
            self._require(
                later.compensated or later.needs_compensation != "yes", at, f"undoes {undoes} before {later.task}"
            )
        self.compensating = (task, step)

    def _resolve_manually(self, next_step: SagaStepModel | None) -> None:
        """Going on with another step than the one it was parked on: a person has undone that."""
        if self.stuck is not None and self.stuck is not next_step:
            self.stuck.compensated = True
        self.stuck = None

    def _check_end(self, at: int, event: GroupEvent) -> None:
        self._require(event.outcome in ("done", "undone"), at, f"has ended as {event.outcome or 'nothing'}")
        live = next((one.task for one in self.steps.values() if not one.final_state), "")
        self._require(not live, at, f"has ended while {live} lives")
        self._require(self.compensating is None, at, "has ended while a compensation lives")
        waits = self.needs_operator or self.phase == "parked"
        self._require(not waits, at, "has ended, and a compensation of it has failed")
        self._resolve_manually(None)
        if event.outcome == "done":
            bad = next((one.task for one in self.ended if one.final_state != "succeeded"), "")
            self._require(not bad and not self.has_compensated, at, f"is done, and {bad or 'something'} was not")
            return
        owed = next((one.task for one in self.ended if one.needs_compensation == "yes" and not one.compensated), "")
        self._require(not owed, at, f"is undone, and {owed} was not")

    def _require(self, condition: bool, at: int, text: str) -> None:
        if self.is_saga and not condition:
            raise Violation(NAME, f"entry {at}: saga {self.group} {text}")


class SagaCompensation:
    name = NAME
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog) -> None:
        self._event_log = story
        self._sagas: dict[TaskId, SagaModel] = {}
        self._refs: dict[tuple[TaskId, str], TaskId] = {}
        """Steps by group and name: a compensation says by its name what it undoes."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the story is of all
        for at, _, event in self._event_log.new:
            if isinstance(event, GroupEvent):
                if event.kind == "submitted":
                    self._sagas[event.group] = SagaModel(event.group)
                elif event.group in self._sagas:
                    self._sagas[event.group].on_group_event(at, event)
            elif isinstance(event, TaskEvent) and event.record.options is not None and event.record.options.group:
                self._on_member_event(at, event)

    def _on_member_event(self, at: int, event: TaskEvent) -> None:
        terms = event.record.options
        assert terms is not None
        group = TaskId(terms.group)
        saga = self._sagas.get(group)
        if saga is None:
            return
        if terms.stage == COMPENSATION:
            saga.on_compensation_event(at, event, self._refs.get((group, terms.ref), TaskId("")))
            return
        if event.kind == "submitted":
            self._refs[group, f"undo-{terms.ref}"] = event.task
        saga.on_step_event(at, event)

    def end(self) -> None:
        """Every event has been judged; that every saga ends is another promise."""
