"""Simulated workers. A handler's run time and outcome come from its task's arguments or are random.

Invariant: every started attempt ends exactly once, and never synchronously inside `start`. Its outcome is recorded with
its fencing token.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, Protocol

import msgspec

from quorate.consensus.protocol.commands import Refused, SaveCheckpoint
from quorate.consensus.protocol.handler_rpc import FetchBlob, RpcRequest, RpcResponse
from quorate.conversion.blobs import find_blobs
from quorate.netsim.world.blobs import SimBlobFiles, attach_blob
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.disk import CallLater
from quorate.netsim.world.workflows import ASYNC_WORKFLOW, WORKFLOWS, WorkflowWorkers
from quorate.scheduling.model.effects import Checkpoint, CustomEvent, PutValue, checksum_of
from quorate.scheduling.model.journal import JournalPage, Suspend, WorkflowStatus
from quorate.scheduling.model.task import (
    Attempt,
    AttemptOutcome,
    Failed,
    NewTask,
    Returned,
    Snoozed,
    Stopping,
    Succeeded,
    TaskError,
    TaskId,
    TaskOptions,
)
from quorate.scheduling.model.ulid import derive

HANDLER = "sim.work"
"""The name of the simulated handler. Its result contains its fencing token (see `result_of`)."""
MERGE_HANDLER = "sim.merge"
"""The name of the handler that merges two results into one that lists the fencing tokens of both."""
SLOTS = 8
"""Number of attempts that a peer runs concurrently."""
MERGE_S = 0.2
SLOW_STOP_S = 1.5
SNOOZE_MS = 150
NO_WORKER = Returned("no worker has started in time", has_started=False)
NO_WORKER_SHARE = 0.1
WORKER_WAIT_S = (0.0, 0.3)
WORKER_LOST = "the simulated worker was lost"
VALUE_LOST = "ValueLostError"
FETCH_AGAIN_S = 0.05
ERROR = TaskError("SimulatedError", "injected by scenario")
REMOVED = TaskError("UnknownHandler", "injected by scenario")


class StartedAttempt(NamedTuple):
    """An attempt that a peer passed to a worker."""

    peer: str
    boot_id: int
    attempt: Attempt
    lease_valid: bool
    """Whether the peer's session was valid when the attempt started.

    It is recorded at that moment because the session may expire before the checkers run.
    """
    isolated_s: float
    """How long the peer had been without a quorum at that moment, or 0 if the cluster granted the attempt."""


class FinishedAttempt(NamedTuple):
    """A task attempt whose simulated handler ended, as opposed to one that was lost when its peer crashed."""

    at: float
    peer: str
    boot_id: int
    task: TaskId
    attempt: int
    fence: int
    outcome: str


class HandlerBehavior(msgspec.Struct, frozen=True, omit_defaults=True):
    """The task arguments that control the simulated handler.

    Attributes:
        run_s: Run time of each attempt.
        failures: Number of attempts that fail after the snoozes.
        snoozes: Number of initial attempts that postpone the task (snooze).
        saves: Number of checkpoints that each attempt saves.
        stages: Number of child tasks to commit together with the result.
        invalid: Whether to also stage a task that the cluster will reject.
        loses_worker: Whether each attempt is lost with its worker until the task runs isolated.
        target: The namespace of the staged tasks and key, if it is not the task's own.
        generations: Number of further generations, in which the child tasks stage tasks in the same way.
        stalls: Number of initial attempts that find the handler changed or removed by a deploy.
        recalls: See `HandlerScript.recalls`.
    """

    run_s: float
    failures: int
    snoozes: int = 0
    saves: int = 0
    stages: int = 0
    invalid: bool = False
    loses_worker: bool = False
    target: str = ""
    generations: int = 0
    stalls: int = 0
    recalls: int = 0

    def encode(self) -> bytes:
        return msgspec.json.encode(self)


def result_of(fence: int) -> bytes:
    """Return the result of a successful attempt.

    It contains the fencing token, so checkers can identify the attempt.
    """
    return b'{"fence":%d}' % fence


def is_result_of(result: bytes | None, fence: int) -> bool:
    """Return whether this is the result of an attempt, with or without a blob."""
    return result == result_of(fence) or (result or b"").startswith(result_of(fence)[:-1] + b',"data":')


def fences_in(result: bytes) -> list[int]:
    """Return the sorted fencing tokens of the attempts that contributed to a result.

    Attempts that started without a quorum have the token 0.
    """
    decoded = msgspec.json.decode(result)
    return decoded["of"] if "of" in decoded else [decoded["fence"]]


def value_key(task: TaskId) -> str:
    """Return the key in the key-value store that a simulated task writes when it succeeds."""
    return f"of {task}"


CUSTOM_EVENT = "staged"


def _outcome_of(attempt: Attempt, behavior: HandlerBehavior) -> tuple[str, AttemptOutcome]:
    """Return the outcome of a scripted attempt, with its label in the trace."""
    if behavior.loses_worker and attempt.group_size != 1 and attempt.fence:
        return "lost", Returned(WORKER_LOST, group_size=1)
    if attempt.attempt <= behavior.stalls:
        changed = Suspend(WorkflowStatus(0), None, "injected by scenario", "diverged")
        return "stalled", changed if attempt.attempt % 2 else Failed(REMOVED)
    if attempt.attempt <= behavior.snoozes:
        return "snoozed", Snoozed(SNOOZE_MS)
    if attempt.attempt <= behavior.snoozes + behavior.failures:
        return "failed", Failed(ERROR)
    if behavior.recalls:
        return "succeeded", Succeeded(result_of(attempt.fence), _recall(attempt, behavior.recalls))
    return "succeeded", _success_with_effects(attempt, behavior) if behavior.stages else Succeeded(
        result_of(attempt.fence)
    )


def _recall(attempt: Attempt, number: int) -> tuple[NewTask, ...]:
    key = f"recalled {number}"
    (first, second, third) = (derive(attempt.task, n) for n in range(3))
    namespace = attempt.namespace
    debounced = TaskOptions(unique_key=key, debounce_ms=100)
    return (
        NewTask(first, HANDLER, _QUICK, namespace=namespace, key=key),
        NewTask(second, HANDLER, _QUICK, namespace=namespace, after=(first,), run_after_failure=True),
        NewTask(third, HANDLER, HandlerBehavior(0.01, number % 2).encode(), namespace=namespace, options=debounced),
    )


def _success_with_effects(attempt: Attempt, behavior: HandlerBehavior) -> Succeeded:
    """Build a successful outcome that also commits child tasks, a key-value write and a custom event."""
    namespace = behavior.target or attempt.namespace
    args = _QUICK
    if behavior.generations:
        args = HandlerBehavior(0.01, 0, stages=behavior.stages, generations=behavior.generations - 1).encode()
    tasks = [NewTask(derive(attempt.task, n), HANDLER, args, namespace=namespace) for n in range(behavior.stages)]
    if behavior.invalid:
        unknown = derive(attempt.task, behavior.stages)
        tasks.append(NewTask(derive(attempt.task, behavior.stages + 1), HANDLER, _QUICK, after=(unknown,)))
    # A checker expects `value_key` to exist at the end, whereas the keys in a target namespace are deleted again.
    put = PutValue(namespace, attempt.task if behavior.target else value_key(attempt.task), result_of(attempt.fence))
    return Succeeded(result_of(attempt.fence), tuple(tasks), effects=(put, CustomEvent(CUSTOM_EVENT)))


class WorkObserver(Protocol):
    """Observes simulated handlers and forwards their requests to the peer."""

    def on_start(self, attempt: Attempt) -> None: ...

    def on_unstarted(self, attempt: Attempt) -> None: ...

    def on_stopping(self, attempt: Attempt, report: Stopping) -> None: ...

    def on_finish(self, attempt: Attempt, label: str, outcome: AttemptOutcome) -> None: ...

    def call_peer(self, request: RpcRequest, reply: Callable[[RpcResponse], None]) -> None:
        """Send a request from a running attempt to its peer."""


@dataclass(eq=False)
class SimWorkers:
    """Implements the worker interface for one peer.

    Attributes:
        workflows: The workers that run scripted workflows, if the scenario has any.
        files: The peer's blobs, if the handlers use large values.
        run_s: The range of run times for tasks that do not specify one.
        are_slow: See `Conditions.slow_workers`.
        running: The running attempts that have not been asked to stop, by task and fencing token.
    """

    schedule: CallLater
    rng: SeededEntropy
    observer: WorkObserver
    workflows: WorkflowWorkers | None
    files: SimBlobFiles | None
    run_s: tuple[float, float]
    are_slow: bool = False
    failure_rate: float = 0.1
    short_slots: int = 0
    lease_losses: int = 0
    running: dict[tuple[TaskId, int], Attempt] = field(default_factory=dict)

    def start(self, attempt: Attempt) -> None:
        if self.are_slow and attempt.fence and self.rng.with_probability(NO_WORKER_SHARE):
            self.schedule(self.rng.between(*WORKER_WAIT_S), self.observer.on_unstarted, attempt)
            return
        if attempt.handler in WORKFLOWS and b'"loses_worker":true' in attempt.args and attempt.group_size != 1:
            # An async workflow stands for a suspect that is found by bisection.
            is_in_group = attempt.handler == ASYNC_WORKFLOW and not attempt.group_size
            lost = Returned(WORKER_LOST, group_size=2 if is_in_group else 1)
            self.observer.on_start(attempt)
            self.schedule(0.0, self._report, attempt, "lost", lost)
            return
        self.running[(attempt.task, attempt.fence)] = attempt
        if self.workflows is not None and attempt.handler in WORKFLOWS:
            self.workflows.start(attempt)
            return
        self.observer.on_start(attempt)
        self._run_when_readable(attempt)

    def _run_when_readable(self, attempt: Attempt, response: RpcResponse | None = None) -> None:
        """Ask the peer for each large input that it lacks, and then run the handler."""
        if (attempt.task, attempt.fence) not in self.running:
            return
        inputs = [attempt.args, *attempt.results.values(), *[saved.state for saved in attempt.checkpoints]]
        files = self.files
        missing = [blob for blob in find_blobs(b"".join(inputs)) if blob not in files.flushed] if files else []
        if not missing:
            self._run(attempt)
        elif isinstance(response, Refused) and response.reason in ("blob_lost", "unknown_blob"):
            self.finish(attempt, "failed", Failed(TaskError(VALUE_LOST, response.detail)))
        else:
            retry = partial(self.schedule, FETCH_AGAIN_S, self._run_when_readable, attempt)
            self.schedule(0.0, self.observer.call_peer, FetchBlob(missing[0]), retry)

    def enlarge(self, attempt: Attempt, value: bytes) -> bytes:
        """Add a blob to an output of an attempt, if its task has large arguments."""
        if self.files is None or not find_blobs(attempt.args):
            return value
        return attach_blob(value, self.files, attempt.namespace, f"{attempt.task} {value!r}")

    def _run(self, attempt: Attempt) -> None:
        if attempt.handler == MERGE_HANDLER:
            fences = sorted(fence for result in attempt.results.values() for fence in fences_in(result))
            self.schedule(MERGE_S, self.finish, attempt, "succeeded", Succeeded(msgspec.json.encode({"of": fences})))
        elif attempt.args.startswith(b'{"run_s"'):
            self._run_script(attempt, _BEHAVIOR_DECODER.decode(attempt.args))
        else:
            run_s = self.rng.between(*self.run_s)
            fails = self.rng.with_probability(self.failure_rate)
            self._run_script(attempt, HandlerBehavior(run_s, attempt.attempt if fails else 0))

    def _run_script(self, attempt: Attempt, behavior: HandlerBehavior) -> None:
        for n in range(behavior.saves):
            self.schedule(behavior.run_s * (n + 1) / (behavior.saves + 1), self._save, attempt, n)
        self.schedule(behavior.run_s, self.finish, attempt, *_outcome_of(attempt, behavior))

    def _save(self, attempt: Attempt, nth: int) -> None:
        if (attempt.task, attempt.fence) in self.running:
            state = self.enlarge(attempt, b'{"fence":%d,"n":%d}' % (attempt.fence, nth))
            request = SaveCheckpoint(attempt.task, attempt.fence, Checkpoint(state, checksum_of(state)))
            self.observer.call_peer(request, lambda _reply: None)  # A checker examines the next attempt.

    def finish(self, attempt: Attempt, label: str, outcome: AttemptOutcome) -> None:
        if self.running.pop((attempt.task, attempt.fence), None) is not None:
            self._report(attempt, label, outcome)

    def _report(self, attempt: Attempt, label: str, outcome: AttemptOutcome) -> None:
        if isinstance(outcome, Succeeded):
            outcome = msgspec.structs.replace(outcome, result=self.enlarge(attempt, outcome.result))
        self.observer.on_finish(attempt, label, outcome)

    def cancel(self, task: TaskId, fence: int) -> None:
        attempt = self.running.pop((task, fence), None)
        if self.workflows is not None:
            self.workflows.cancel(task, fence)
        if attempt is not None and attempt.handler not in WORKFLOWS:
            # Every other handler is slow to stop. The choice uses no randomness, so that it shifts no other event.
            if fence % 2:
                self.schedule(0.0, self.observer.on_stopping, attempt, Stopping(f"the stack of attempt {fence}"))
            self.schedule(fence % 2 * SLOW_STOP_S, self._report, attempt, "cancelled", Returned("cancelled"))

    def deliver(self, task: TaskId, fence: int, page: JournalPage) -> None:
        if self.workflows is not None:
            self.workflows.deliver(task, fence, page)

    def evict(self, task: TaskId) -> None:
        if self.workflows is not None:
            self.workflows.evict(task)

    def slots_for(self, _handler: str) -> int:
        """Return how many attempts the peer may run at once. Simulated workers do not prefetch additional tasks."""
        return SLOTS

    def short_slots_for(self, _handler: str) -> int:
        return self.short_slots

    def notify_lease_lost(self) -> None:
        """Record that the peer has reported the loss of its session to its workers.

        Simulated handlers deliberately keep running, to test that fencing tokens alone keep their stale results out.
        """
        self.lease_losses += 1
        if self.workflows is not None:
            self.workflows.notify_lease_lost()


_BEHAVIOR_DECODER = msgspec.json.Decoder(HandlerBehavior)
_QUICK = HandlerBehavior(0.01, 0).encode()
