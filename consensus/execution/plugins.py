"""Assess a failed attempt of this peer and plan what follows: the strategies' one caller.

Law: a strategy may be anybody's code. What it raises, and what it decides against the rules, is the built-in rule's
turn, and the plan says so; it can neither stop the peer nor reach the state other than as data.

Recovery strategies for what no single peer finds: a lost peer, a dependency that failed, time that ran out.

Law: nobody is there to be asked when it happens, or every peer at once is. So the peer that takes a task in asks
beforehand, and what is decided stands in the task's terms: `apply` asks nobody, and peers with different strategies
have equal states.

A policy of one's own decides the head starts of the tasks that this peer takes in.

Law: what it decides stands in the submission as data; `apply` asks no policy, so peers with different ones have equal
states. A policy may be anybody's code: where it raises, or decides nothing sensible, the built-in rule holds.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.protocol.commands import Command, PlannedRecovery, SetPriority, SetSchedule, TriggerSchedule
from quorate.scheduling.model.options import PrecomputedRecovery, StateMachineFailure
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import Failed, NewTask, Task, TaskError, TaskId, TaskOptions
from quorate.scheduling.policy.priority import PriorityInputs, PriorityPolicy, evaluate_policy
from quorate.scheduling.policy.recovery import (
    ACTIONS,
    BUILT_IN,
    DELAY_MAX_MS,
    PRECOMPUTED_ACTIONS,
    DefaultRecovery,
    FailureContext,
    RecoveryAction,
    RecoveryDecision,
    RecoveryStrategy,
    classify,
)

STRATEGY_NAME_CHARS = 100
DEFAULT_RECOVERY = DefaultRecovery()


class RecoveryPlanner:
    def __init__(self, strategies: Mapping[str, RecoveryStrategy]) -> None:
        """By failure type; those for what no peer finds are asked beforehand (`foreseeing.py`)."""
        self._strategies = strategies

    def plan(self, machine: StateMachine, task: Task, ending: Failed) -> PlannedRecovery:
        case = self._describe_failure(machine, task, ending)
        strategy = self._strategies.get(case.failure)
        if strategy is None:
            return _to_plan(case, DEFAULT_RECOVERY.decide(case), BUILT_IN)
        decision, name = call_strategy(strategy, case)
        return _to_plan(case, decision or DEFAULT_RECOVERY.decide(case), name)

    def _describe_failure(self, machine: StateMachine, task: Task, ending: Failed) -> FailureContext:
        handling = task.runtime is not None and task.runtime.failing
        return FailureContext(
            failure=classify(ending.error, ending.kinds),
            task=task.id,
            handler=task.current_handler,
            namespace=task.namespace,
            attempt=task.attempt,
            failures=task.failures + 1,
            error=ending.error,
            kinds=ending.kinds,
            retry_override=ending.said,
            delay_ms=ending.delay_ms,
            retry=task.retry,
            has_failure_handler=task.options is not None and task.options.on_failure is not None,
            in_failure_handler=handling,
            dependents=machine.dependant_count(task.id),
            ran_ms=ending.ran_ms,
        )


def call_strategy(
    strategy: RecoveryStrategy, case: FailureContext, actions: Sequence[RecoveryAction] = ACTIONS
) -> tuple[RecoveryDecision | None, str]:
    """What it decides and its name; or None, and in its place why the built-in rule holds."""
    try:
        name = str(getattr(strategy, "name", type(strategy).__name__))[:STRATEGY_NAME_CHARS]
        decision = strategy.decide(case)
    # Anybody's code, which may raise anything; neither a failed attempt nor a submission must suffer for it.
    except Exception as error:  # noqa: BLE001
        return None, f"{BUILT_IN} ({type(error).__name__[:STRATEGY_NAME_CHARS]})"
    if not _is_valid_decision(decision, actions):
        return None, f"{BUILT_IN} (no decision of {name})"[:STRATEGY_NAME_CHARS]
    return decision, name


def _is_valid_decision(decision: Any, actions: Sequence[RecoveryAction]) -> bool:
    if not isinstance(decision, RecoveryDecision) or decision.action not in actions:
        return False
    times: tuple[Any, ...] = (decision.delay_ms, decision.recovery_ms)
    return all(isinstance(ms, int) and 0 <= ms <= DELAY_MAX_MS for ms in times)


def _to_plan(case: FailureContext, decision: RecoveryDecision, strategy: str) -> PlannedRecovery:
    recovery_ms = decision.recovery_ms
    if not recovery_ms and decision.action == "retry":
        recovery_ms = decision.delay_ms + max(0, case.ran_ms)
    return PlannedRecovery(
        case.failure, decision.action, strategy, decision.delay_ms, recovery_ms, case.retry_override != "fail"
    )


DEFAULT_OPTIONS: Final = TaskOptions()
ERROR_TYPES: Final[Mapping[StateMachineFailure, str]] = {
    "peer_lost": "PeerLost",
    "poison": "PeerLost",
    "dependency": "DependencyFailed",
    "deadline": "TotalTimeout",
}


class RecoveryPrecomputer:
    def __init__(self, strategies: Mapping[str, RecoveryStrategy]) -> None:
        """By failure type; those for what peers find are asked by them."""
        self._strategies = {failure: strategies[failure] for failure in PRECOMPUTED_ACTIONS if failure in strategies}

    def annotate(self, tasks: Sequence[NewTask], machine: StateMachine) -> tuple[NewTask, ...]:
        """The tasks, each with what is to be done if it fails so."""
        if not self._strategies:
            return tuple(tasks)
        return tuple([self._annotate_task(task, machine) for task in tasks])

    def annotate_command(self, command: Command, machine: StateMachine) -> Command:
        """A schedule with what holds for each task it creates; other commands as they are."""
        if not self._strategies or not isinstance(command, SetSchedule):
            return command
        return replace(command, spec=replace(command.spec, task=self._annotate_task(command.spec.task, machine)))

    def _annotate_task(self, task: NewTask, machine: StateMachine) -> NewTask:
        terms = task.options or DEFAULT_OPTIONS
        run_ms = machine.expected_ms(task.handler)
        foreseen = [
            _precompute(strategy, failure, _hypothetical_failure(task, failure, run_ms))
            for failure, strategy in self._strategies.items()
            if _can_occur(task, failure)
        ]
        return replace(task, options=replace(terms, foreseen=tuple(foreseen)))


def _can_occur(task: NewTask, failure: StateMachineFailure) -> bool:
    if failure == "dependency":
        return bool(task.after) and not task.run_after_failure
    if failure == "deadline":
        return task.options is not None and bool(task.options.total_timeout_ms)
    return True


def _hypothetical_failure(task: NewTask, failure: StateMachineFailure, run_ms: int) -> FailureContext:
    return FailureContext(
        failure=failure,
        task=task.id,
        handler=task.handler,
        namespace=task.namespace,
        attempt=0,
        failures=0,
        error=TaskError(ERROR_TYPES[failure], ""),
        kinds=(ERROR_TYPES[failure],),
        retry_override="",
        delay_ms=0,
        retry=task.retry,
        has_failure_handler=task.options is not None and task.options.on_failure is not None,
        in_failure_handler=False,
        dependents=0,
        ran_ms=run_ms,
    )


def _precompute(strategy: RecoveryStrategy, failure: StateMachineFailure, case: FailureContext) -> PrecomputedRecovery:
    decision, name = call_strategy(strategy, case, PRECOMPUTED_ACTIONS[failure])
    if decision is None:
        return PrecomputedRecovery(failure, "", name)
    recovery_ms = decision.recovery_ms
    if not recovery_ms and decision.action == "retry":
        recovery_ms = decision.delay_ms + case.ran_ms
    return PrecomputedRecovery(failure, decision.action, name, decision.delay_ms, recovery_ms)


PLAIN = TaskOptions()


class PriorityOffsets:
    """policy: None for the built-in rule. policies: others by name, which a rollout may give to some tasks."""

    def __init__(self, policy: PriorityPolicy | None, policies: Mapping[str, PriorityPolicy]) -> None:
        self._policy = policy
        self._policies = policies

    def annotate(self, tasks: Sequence[NewTask], machine: StateMachine, now_ms: int) -> tuple[NewTask, ...]:
        """The tasks, each with what the policy has decided for it."""
        if self._policy is None and not machine.rollouts:
            return tuple(tasks)
        return tuple([self._annotate_task(task, machine, now_ms) for task in tasks])

    def for_occurrence(
        self, schedule: ScheduleRecord, created: TaskId, machine: StateMachine, now_ms: int
    ) -> int | None:
        """For the task that an occasion is about to create; None: the built-in rule."""
        asked = schedule.spec
        deadline_ms = now_ms + asked.deadline_after_ms if asked.deadline_after_ms else 0
        task = replace(asked.task, id=created, namespace=schedule.namespace, deadline_ms=deadline_ms)
        return self._offset_for(task, machine, now_ms)

    def annotate_command(self, command: Command, machine: StateMachine, now_ms: int) -> Command:
        """Another priority for a task, or a task that a schedule creates now, as the policy sees it then; other
        commands as they are."""
        if isinstance(command, TriggerSchedule):
            schedule = machine.schedules.get(command.namespace, command.name)
            if schedule is None:
                return command
            return replace(command, head_start_ms=self.for_occurrence(schedule, command.task, machine, now_ms))
        if not isinstance(command, SetPriority):
            return command
        task = machine.tasks.get(command.task)
        policy = None if task is None else self._policy_for(task, machine)
        if task is None or policy is None:
            return command
        facts = PriorityInputs(
            task.current_handler,
            task.namespace,
            task.queue,
            command.priority,
            now_ms,
            task.deadline_ms,
            run_ms=machine.expected_ms(task.current_handler),
            failures=task.failures,
        )
        return SetPriority(command.task, command.priority, _evaluate_safely(policy, facts))

    def _annotate_task(self, task: NewTask, machine: StateMachine, now_ms: int) -> NewTask:
        head_start_ms = self._offset_for(task, machine, now_ms)
        if head_start_ms is None:
            return task
        return replace(task, options=replace(task.options or PLAIN, head_start_ms=head_start_ms))

    def _offset_for(self, task: NewTask, machine: StateMachine, now_ms: int) -> int | None:
        policy = self._policy_for(task, machine)
        if policy is None:
            return None
        facts = PriorityInputs(
            task.handler,
            task.namespace,
            task.queue,
            task.priority,
            now_ms,
            task.deadline_ms,
            run_ms=machine.expected_ms(task.handler),
        )
        return _evaluate_safely(policy, facts)

    def _policy_for(self, task: NewTask | Task, machine: StateMachine) -> PriorityPolicy | None:
        for rollout in machine.rollouts.values():
            if rollout.kind == "policy" and select_variant(rollout, task, "") == rollout.new:
                return self._policies.get(rollout.new, self._policy)
        return self._policy


def _evaluate_safely(policy: PriorityPolicy, facts: PriorityInputs) -> int | None:
    try:
        return evaluate_policy(policy, facts)
    # Anybody's code, which may raise anything; a submission must not be refused for it.
    except Exception:  # noqa: BLE001
        return None
