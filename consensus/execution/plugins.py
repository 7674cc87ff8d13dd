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
from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.records.schedules import ScheduleRecord
from quorate.consensus.protocol.commands import (
    Command,
    IdempotentCommand,
    PlannedRecovery,
    SetPriority,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.options import DEFAULT_OPTIONS, PrecomputedRecovery, StateMachineFailure
from quorate.scheduling.model.rollout import select_variant
from quorate.scheduling.model.task import Failed, NewTask, Task, TaskError, TaskId, has_failure_handler
from quorate.scheduling.policy.priority import PriorityInputs, PriorityPolicy, evaluate_policy
from quorate.scheduling.policy.recovery import (
    ACTIONS,
    BUILT_IN,
    DELAY_MAX_MS,
    PRECOMPUTED_ACTIONS,
    DefaultRecovery,
    FailureContext,
    FailureType,
    RecoveryAction,
    RecoveryDecision,
    RecoveryStrategy,
    classify,
)

STRATEGY_NAME_CHARS = 100
DEFAULT_RECOVERY = DefaultRecovery()


ERROR_TYPES: Final[Mapping[StateMachineFailure, str]] = {
    "peer_lost": "PeerLost",
    "poison": "PeerLost",
    "dependency": "DependencyFailed",
    "deadline": "TotalTimeout",
}

Strategies = Mapping[str, RecoveryStrategy]


def plan_recovery(strategies: Strategies, machine: StateMachine, task: Task, outcome: Failed) -> PlannedRecovery:
    """Classify a failed attempt, and ask the strategy for that failure type what to do next."""
    context = _describe_failure(task, classify(outcome.error), outcome, machine.dependent_count(task.id))
    strategy = strategies.get(context.failure)
    decision, name = (None, BUILT_IN) if strategy is None else call_strategy(strategy, context)
    decision = decision or DEFAULT_RECOVERY.decide(context)
    recovery_ms = _recovery_ms(decision, context)
    is_retriable = outcome.retry_override != "fail"
    return PlannedRecovery(context.failure, decision.action, name, decision.delay_ms, recovery_ms, is_retriable)


def precompute_recovery(strategies: Strategies, machine: StateMachine, task: NewTask) -> NewTask:
    """Store in a task's options what the recovery plugins decide for failures that have not happened yet.

    The state machine itself detects lost peers, failed dependencies and total timeouts, and it cannot call plugins. The
    peer that receives the submission therefore asks the plugins about these failures in advance.
    """
    failures = [failure for failure in PRECOMPUTED_ACTIONS if failure in strategies]
    if not failures:
        return task
    run_ms = machine.expected_ms(task.handler)
    decisions = [
        _precompute(strategies[failure], task, failure, run_ms) for failure in failures if _can_occur(task, failure)
    ]
    return replace(task, options=replace(task.options or DEFAULT_OPTIONS, precomputed_recovery=tuple(decisions)))


def _can_occur(task: NewTask, failure: StateMachineFailure) -> bool:
    if failure == "dependency":
        return bool(task.after) and not task.run_after_failure
    if failure == "deadline":
        return task.options is not None and bool(task.options.total_timeout_ms)
    return True


def _precompute(
    strategy: RecoveryStrategy, task: NewTask, failure: StateMachineFailure, run_ms: int
) -> PrecomputedRecovery:
    context = _describe_failure(task, failure, Failed(TaskError(ERROR_TYPES[failure], ""), ran_ms=run_ms), 0)
    decision, name = call_strategy(strategy, context, PRECOMPUTED_ACTIONS[failure])
    if decision is None:
        return PrecomputedRecovery(failure, "", name)
    return PrecomputedRecovery(failure, decision.action, name, decision.delay_ms, _recovery_ms(decision, context))


def _describe_failure(task: Task | NewTask, failure: FailureType, outcome: Failed, dependents: int) -> FailureContext:
    """Describe the failure of an attempt, or a hypothetical failure of a task that is being submitted."""
    return FailureContext(
        failure=failure,
        task=task.id,
        handler=task.current_handler if isinstance(task, Task) else task.handler,
        namespace=task.namespace,
        attempt=task.attempt if isinstance(task, Task) else 0,
        failures=task.failures + 1 if isinstance(task, Task) else 0,
        error=outcome.error,
        retry_override=outcome.retry_override,
        delay_ms=outcome.delay_ms,
        retry=task.retry,
        has_failure_handler=has_failure_handler(task),
        in_failure_handler=isinstance(task, Task) and task.is_in_failure_handler,
        dependents=dependents,
        ran_ms=outcome.ran_ms,
    )


def _recovery_ms(decision: RecoveryDecision, context: FailureContext) -> int:
    """Return the plugin's estimate or, for a retry without one, the delay plus the duration of the attempt."""
    return decision.recovery_ms or (decision.delay_ms + max(0, context.ran_ms) if decision.action == "retry" else 0)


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
    return replace(decision, delay_ms=max(0, decision.delay_ms)), name


def _is_valid_decision(decision: Any, actions: Sequence[RecoveryAction]) -> bool:
    if not isinstance(decision, RecoveryDecision) or decision.action not in actions:
        return False
    times: tuple[Any, ...] = (decision.delay_ms, decision.recovery_ms)
    return all(isinstance(ms, int) and ms <= DELAY_MAX_MS for ms in times) and decision.recovery_ms >= 0


class TaskAnnotator:
    """Adds the decisions of this peer's recovery and priority plugins to tasks and commands."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._settings = replica.settings

    def annotate(self, tasks: Sequence[NewTask]) -> tuple[NewTask, ...]:
        if not (self._settings.recoveries or self._settings.policy is not None or self._replica.machine.rollouts):
            return tuple(tasks)
        now_ms = self._replica.scheduling_ms()
        return tuple([self._annotate_task(task, now_ms) for task in tasks])

    def _annotate_task(self, task: NewTask, now_ms: int) -> NewTask:
        task = precompute_recovery(self._settings.recoveries, self._replica.machine, task)
        if (offset_ms := self._priority_offset_ms(task, task.priority, now_ms)) is None:
            return task
        return replace(task, options=replace(task.options or DEFAULT_OPTIONS, priority_offset_ms=offset_ms))

    def annotate_command(self, command: Command) -> Command:
        """Annotate a `SetSchedule`, `TriggerSchedule` or `SetPriority` command. Return any other unchanged."""
        machine = self._replica.machine
        if isinstance(command, IdempotentCommand):
            inner = read_command(command.command)
            if isinstance(inner, TriggerSchedule):
                return replace(command, command=pack(self.annotate_command(inner)))
        if isinstance(command, SetSchedule):
            template = precompute_recovery(self._settings.recoveries, machine, command.spec.task)
            return replace(command, spec=replace(command.spec, task=template))
        if isinstance(command, TriggerSchedule) and (
            schedule := machine.schedules.get(command.namespace, command.name)
        ):
            offset_ms = self.offset_for_occurrence(schedule, command.task, self._replica.scheduling_ms())
            return replace(command, priority_offset_ms=offset_ms)
        if isinstance(command, SetPriority) and (task := machine.tasks.get(command.task)):
            offset_ms = self._priority_offset_ms(task, command.priority, self._replica.scheduling_ms())
            return command if offset_ms is None else SetPriority(command.task, command.priority, offset_ms)
        return command

    def offset_for_occurrence(self, schedule: ScheduleRecord, created: TaskId, now_ms: int) -> int | None:
        """Return the priority offset of a schedule's next task, or None if the built-in priority policy applies."""
        spec = schedule.spec
        deadline_ms = now_ms + spec.deadline_after_ms if spec.deadline_after_ms else 0
        task = replace(spec.task, id=created, namespace=schedule.namespace, deadline_ms=deadline_ms)
        return self._priority_offset_ms(task, task.priority, now_ms)

    def _priority_offset_ms(self, task: NewTask | Task, priority: int, now_ms: int) -> int | None:
        """Return how far the priority plugin moves a task forward in its queue, or None for the built-in policy."""
        if (policy := self._policy_for(task)) is None:
            return None
        if isinstance(task, Task):
            handler = task.current_handler
            failures = task.failures
            deadline_ms = task.deadline_ms
        else:
            handler = task.handler
            failures = 0
            deadline_ms = now_ms + task.deadline_in_ms if task.deadline_in_ms else task.deadline_ms
        run_ms = self._replica.machine.expected_ms(handler)
        inputs = PriorityInputs(
            handler, task.namespace, task.queue, priority, now_ms, deadline_ms, run_ms=run_ms, failures=failures
        )
        try:
            return evaluate_policy(policy, inputs)
        # A faulty plugin must not cause a submission to be rejected.
        except Exception:  # noqa: BLE001
            return None

    def _policy_for(self, task: NewTask | Task) -> PriorityPolicy | None:
        for rollout in self._replica.machine.rollouts.values():
            if rollout.kind == "policy" and select_variant(rollout, task, "") == rollout.new:
                return self._settings.policies.get(rollout.new, self._settings.policy)
        return self._settings.policy
