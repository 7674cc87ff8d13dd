"""Deliberate bugs in starting, stopping and passing data to handlers."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.execution import attempts
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.execution.plugins import plan_recovery
from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.fsm import ApplyResult
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.tasks import failures
from quorate.consensus.protocol.commands import Requeue
from quorate.consensus.protocol.events import Event
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.scheduling.model.task import Task
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def forget_stopping_attempts(patch: Patcher) -> None:
    """Free what a revoked attempt holds at once, although its handler may still be running."""
    patch.setattr(transitions, "keep_until_stopped", lambda *_args, **_options: None)


def start_attempt_with_expired_session(patch: Patcher) -> None:
    """Start running an assigned task without checking that the peer's session is still valid."""
    start = AttemptManager._start

    def start_without_lease_check(self: AttemptManager, task: Task, fence: int) -> None:
        trusted = Proctor.trusted
        # Fake only the first session check, so that the invariant checker still sees that the session has expired.
        overrides = iter([True])
        Proctor.trusted = lambda self, now: next(overrides, False) or trusted(self, now)  # type: ignore[method-assign]
        start(self, task, fence)
        Proctor.trusted = trusted  # type: ignore[method-assign]

    patch.setattr(AttemptManager, "_start", start_without_lease_check)


def forget_suspects(patch: Patcher) -> None:
    """Requeue a task that was lost with its worker without recording that it must run isolated."""
    hand_back = failures.hand_back
    patch.setattr(failures, "hand_back", lambda store, task, op: hand_back(store, task, replace(op, group_size=0)))


def count_unstarted_attempts(patch: Patcher) -> None:
    """Requeue a task for which there was no worker as if its handler had run."""
    patch.setattr(
        AttemptManager, "_withdraw", lambda self, task, fence, reason: self._finish(task, fence, (Requeue(reason),))
    )


def start_attempt_twice(patch: Patcher) -> None:
    """Start the handler twice for a single attempt of a task."""
    start = AttemptManager._start

    def twice(self: AttemptManager, task: Task, fence: int) -> None:
        start(self, task, fence)
        if self._held.pop(task.id, None) is not None:
            start(self, task, fence)

    patch.setattr(AttemptManager, "_start", twice)


def skip_handler_cancellation(patch: Patcher) -> None:
    """Do not tell a running handler to stop when its peer loses the right to run the task."""
    follow = AttemptManager.on_events

    def mutated(self: AttemptManager, events: Sequence[Event]) -> None:
        follow(self, [event for event in events if event.kind == "running"])

    patch.setattr(AttemptManager, "on_events", mutated)


def skip_session_loss_signal(patch: Patcher) -> None:
    """Do not signal handlers when the peer's session is lost."""
    patch.setattr(AttemptManager, "on_lease_lost", always(None))


def disable_task_retries(patch: Patcher) -> None:
    """Fail a task on its first error, ignoring its retry policy."""
    patch.setattr(attempts, "plan_recovery", lambda *arguments: replace(plan_recovery(*arguments), action="fail"))


def report_false_divergence(patch: Patcher) -> None:
    """Quarantine a peer although its state matches the other replicas."""
    applied = DivergenceDetector.verify

    def mutated(self: DivergenceDetector, result: ApplyResult) -> bool:
        if self._replica.machine.index == 100 and self._replica.settings.me == "b":
            self.quarantined = "false alarm"
        return applied(self, result)

    patch.setattr(DivergenceDetector, "verify", mutated)
