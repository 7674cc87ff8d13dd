"""Call recovery and priority plugins outside the state machine, and put their decisions into commands.

Invariants:

- Applying a log entry never calls a plugin, so peers with different plugins still have equal states.
- A plugin cannot stop the peer. If it raises or returns an invalid decision, the built-in rule applies, and for a
  recovery plugin this fallback is recorded with the task.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.protocol.commands import Command, PlannedRecovery, SetPriority, SetSchedule, TriggerSchedule
from quorate.consensus.replica.replica import Replica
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
    """Classifies a failed attempt and asks the strategy for that failure type what to do next."""

    def __init__(self, strategies: Mapping[str, RecoveryStrategy]) -> None:
        self._strategies = strategies

    def plan(self, machine: StateMachine, task: Task, outcome: Failed) -> PlannedRecovery:
        context = self._describe_failure(machine, task, outcome)
        strategy = self._strategies.get(context.failure)
        if strategy is None:
            return _to_plan(context, DEFAULT_RECOVERY.decide(context), BUILT_IN)
        decision, name = call_strategy(strategy, context)
        return _to_plan(context, decision or DEFAULT_RECOVERY.decide(context), name)

    def _describe_failure(self, machine: StateMachine, task: Task, outcome: Failed) -> FailureContext:
        in_failure_handler = task.runtime is not None and task.runtime.failing
        return FailureContext(
            failure=classify(outcome.error),
            task=task.id,
            handler=task.current_handler,
            namespace=task.namespace,
            attempt=task.attempt,
            failures=task.failures + 1,
            error=outcome.error,
            retry_override=outcome.retry_override,
            delay_ms=outcome.delay_ms,
            retry=task.retry,
            has_failure_handler=task.options is not None and task.options.on_failure is not None,
            in_failure_handler=in_failure_handler,
            dependents=machine.dependent_count(task.id),
            ran_ms=outcome.ran_ms,
        )


def call_strategy(
    strategy: RecoveryStrategy, context: FailureContext, actions: Sequence[RecoveryAction] = ACTIONS
) -> tuple[RecoveryDecision | None, str]:
    """Ask a recovery strategy how to handle a failure, and return (decision, strategy name).

    If the strategy gives no usable decision, return None and a label that says why the built-in rule applies.
    """
    try:
        name = str(getattr(strategy, "name", type(strategy).__name__))[:STRATEGY_NAME_CHARS]
        decision = strategy.decide(context)
    # A faulty plugin must not break a completion or a submission.
    except Exception as error:  # noqa: BLE001
        return None, f"{BUILT_IN} ({type(error).__name__[:STRATEGY_NAME_CHARS]})"
    if not _is_valid_decision(decision, actions):
        return None, f"{BUILT_IN} (invalid decision from {name})"[:STRATEGY_NAME_CHARS]
    return decision, name


def _is_valid_decision(decision: Any, actions: Sequence[RecoveryAction]) -> bool:
    if not isinstance(decision, RecoveryDecision) or decision.action not in actions:
        return False
    times: tuple[Any, ...] = (decision.delay_ms, decision.recovery_ms)
    return all(isinstance(ms, int) and 0 <= ms <= DELAY_MAX_MS for ms in times)


def _to_plan(context: FailureContext, decision: RecoveryDecision, strategy: str) -> PlannedRecovery:
    recovery_ms = decision.recovery_ms
    if not recovery_ms and decision.action == "retry":
        recovery_ms = decision.delay_ms + max(0, context.ran_ms)
    return PlannedRecovery(
        context.failure, decision.action, strategy, decision.delay_ms, recovery_ms, context.retry_override != "fail"
    )


DEFAULT_OPTIONS: Final = TaskOptions()
ERROR_TYPES: Final[Mapping[StateMachineFailure, str]] = {
    "peer_lost": "PeerLost",
    "poison": "PeerLost",
    "dependency": "DependencyFailed",
    "deadline": "TotalTimeout",
}


class RecoveryPrecomputer:
    """Precomputes recovery decisions when a task is submitted.

    The state machine itself detects lost peers, failed dependencies and total timeouts, and it cannot call plugins. The
    peer that receives the submission therefore asks the plugins about these failures in advance and stores the
    decisions in the task's options.
    """

    def __init__(self, strategies: Mapping[str, RecoveryStrategy]) -> None:
        self._strategies = {failure: strategies[failure] for failure in PRECOMPUTED_ACTIONS if failure in strategies}

    def annotate(self, tasks: Sequence[NewTask], machine: StateMachine) -> tuple[NewTask, ...]:
        """Return the tasks with the recovery plugins' decisions for possible future failures added to their options."""
        if not self._strategies:
            return tuple(tasks)
        return tuple([self._annotate_task(task, machine) for task in tasks])

    def annotate_command(self, command: Command, machine: StateMachine) -> Command:
        """Add the recovery plugins' decisions to the task template of a `SetSchedule` command.

        Any other command is returned unchanged.
        """
        if not self._strategies or not isinstance(command, SetSchedule):
            return command
        return replace(command, spec=replace(command.spec, task=self._annotate_task(command.spec.task, machine)))

    def _annotate_task(self, task: NewTask, machine: StateMachine) -> NewTask:
        options = task.options or DEFAULT_OPTIONS
        run_ms = machine.expected_ms(task.handler)
        decisions = [
            _precompute(strategy, failure, _hypothetical_failure(task, failure, run_ms))
            for failure, strategy in self._strategies.items()
            if _can_occur(task, failure)
        ]
        return replace(task, options=replace(options, precomputed_recovery=tuple(decisions)))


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
        retry_override="",
        delay_ms=0,
        retry=task.retry,
        has_failure_handler=task.options is not None and task.options.on_failure is not None,
        in_failure_handler=False,
        dependents=0,
        ran_ms=run_ms,
    )


def _precompute(
    strategy: RecoveryStrategy, failure: StateMachineFailure, context: FailureContext
) -> PrecomputedRecovery:
    decision, name = call_strategy(strategy, context, PRECOMPUTED_ACTIONS[failure])
    if decision is None:
        return PrecomputedRecovery(failure, "", name)
    recovery_ms = decision.recovery_ms
    if not recovery_ms and decision.action == "retry":
        recovery_ms = decision.delay_ms + context.ran_ms
    return PrecomputedRecovery(failure, decision.action, name, decision.delay_ms, recovery_ms)


class PriorityOffsets:
    """Applies a priority policy plugin to the tasks that this peer accepts.

    Args:
        policy: The default policy, or None for the built-in one.
        policies: The installed policies by name, for use by rollouts.
    """

    def __init__(self, policy: PriorityPolicy | None, policies: Mapping[str, PriorityPolicy]) -> None:
        self._policy = policy
        self._policies = policies

    def annotate(self, tasks: Sequence[NewTask], machine: StateMachine, now_ms: int) -> tuple[NewTask, ...]:
        """Return the tasks with the priority plugin's decision on how far each one moves forward in its queue."""
        if self._policy is None and not machine.rollouts:
            return tuple(tasks)
        return tuple([self._annotate_task(task, machine, now_ms) for task in tasks])

    def for_occurrence(
        self, schedule: ScheduleRecord, created: TaskId, machine: StateMachine, now_ms: int
    ) -> int | None:
        """Return the priority offset of a schedule's next task, or None if the built-in priority policy applies."""
        spec = schedule.spec
        deadline_ms = now_ms + spec.deadline_after_ms if spec.deadline_after_ms else 0
        task = replace(spec.task, id=created, namespace=schedule.namespace, deadline_ms=deadline_ms)
        return self._offset_for(task, machine, now_ms)

    def annotate_command(self, command: Command, machine: StateMachine, now_ms: int) -> Command:
        """Add the priority offset to a `SetPriority` or `TriggerSchedule` command. Return other commands unchanged."""
        if isinstance(command, TriggerSchedule):
            schedule = machine.schedules.get(command.namespace, command.name)
            if schedule is None:
                return command
            return replace(command, priority_offset_ms=self.for_occurrence(schedule, command.task, machine, now_ms))
        if not isinstance(command, SetPriority):
            return command
        task = machine.tasks.get(command.task)
        policy = None if task is None else self._policy_for(task, machine)
        if task is None or policy is None:
            return command
        inputs = PriorityInputs(
            task.current_handler,
            task.namespace,
            task.queue,
            command.priority,
            now_ms,
            task.deadline_ms,
            run_ms=machine.expected_ms(task.current_handler),
            failures=task.failures,
        )
        return SetPriority(command.task, command.priority, _evaluate_safely(policy, inputs))

    def _annotate_task(self, task: NewTask, machine: StateMachine, now_ms: int) -> NewTask:
        offset_ms = self._offset_for(task, machine, now_ms)
        if offset_ms is None:
            return task
        return replace(task, options=replace(task.options or DEFAULT_OPTIONS, priority_offset_ms=offset_ms))

    def _offset_for(self, task: NewTask, machine: StateMachine, now_ms: int) -> int | None:
        policy = self._policy_for(task, machine)
        if policy is None:
            return None
        inputs = PriorityInputs(
            task.handler,
            task.namespace,
            task.queue,
            task.priority,
            now_ms,
            now_ms + task.deadline_in_ms if task.deadline_in_ms else task.deadline_ms,
            run_ms=machine.expected_ms(task.handler),
        )
        return _evaluate_safely(policy, inputs)

    def _policy_for(self, task: NewTask | Task, machine: StateMachine) -> PriorityPolicy | None:
        for rollout in machine.rollouts.values():
            if rollout.kind == "policy" and select_variant(rollout, task, "") == rollout.new:
                return self._policies.get(rollout.new, self._policy)
        return self._policy


def _evaluate_safely(policy: PriorityPolicy, inputs: PriorityInputs) -> int | None:
    try:
        return evaluate_policy(policy, inputs)
    # A faulty plugin must not cause a submission to be rejected.
    except Exception:  # noqa: BLE001
        return None


class TaskAnnotator:
    """Adds the decisions of this peer's recovery and priority plugins to tasks and commands."""

    def __init__(self, replica: Replica) -> None:
        settings = replica.settings
        self._replica = replica
        self._recovery = RecoveryPrecomputer(settings.recoveries)
        self.priority_offsets = PriorityOffsets(settings.policy, settings.policies)

    def annotate(self, tasks: Sequence[NewTask]) -> tuple[NewTask, ...]:
        machine, now_ms = self._replica.machine, self._replica.scheduling_ms()
        return self.priority_offsets.annotate(self._recovery.annotate(tasks, machine), machine, now_ms)

    def annotate_command(self, command: Command) -> Command:
        machine, now_ms = self._replica.machine, self._replica.scheduling_ms()
        command = self._recovery.annotate_command(command, machine)
        return self.priority_offsets.annotate_command(command, machine, now_ms)
