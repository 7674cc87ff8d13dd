"""Task options, handler scripts and operation parameters for scenarios.

All types are plain data with defaults, so a scenario can be printed, parsed strictly and shrunk field by field. The
loader enforces the ranges in the annotations.
"""

from typing import Annotated, Literal

import msgspec
from msgspec import Meta

from quorate.scheduling.model.options import DeadlineAction, OnConflict, OnPartition
from quorate.scheduling.model.schedules import CatchUp, Overlap

RATE_BOUND = 0.05
"""The maximum relative clock drift that simulated peers assume. Quorate's guarantees do not cover larger drift."""
Seconds = Annotated[float, Meta(ge=0.0, le=3_600.0)]
Lifetime = Annotated[float, Meta(ge=0.1, le=3_600.0)]
NonNegative = Annotated[int, Meta(ge=0, le=10_000)]
Positive = Annotated[int, Meta(ge=1, le=10_000)]
ClockRateFactor = Annotated[float, Meta(ge=1.0 - RATE_BOUND, le=1.0 + RATE_BOUND)]
Thousandths = Annotated[int, Meta(ge=0)]
Percent = Annotated[int, Meta(ge=0, le=100)]
Priority = Annotated[int, Meta(ge=-100, le=100)]


class StrictSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True, kw_only=True):
    """Base class for immutable scenario data that rejects unknown fields and omits defaults when encoded."""


class TaskOptionsSpec(StrictSpec, frozen=True):
    """The options of a simulated task. A limit or timeout of 0 is disabled.

    Attributes:
        throttle: Throttle key.
        concurrency: Maximum number of running tasks with that throttle key.
        per_second: Maximum number of starts per second with that throttle key.
        requires: Resource requirements, in thousandths.
        regions: Regions in which the task may run. Empty means any region.
        deadline_s: Deadline, relative to the time of the operation.
        total_timeout_s: Total timeout, relative to the acceptance of the task.
        expires_s: Time within which the task must start, relative to its acceptance.
        expires_at_s: The same limit as a fixed time, relative to the time of the operation.
        failure_handler: Whether the task has a failure handler.
        failure_handler_failures: Number of attempts of the failure handler that fail.
    """

    queue: str = "default"
    throttle: str = ""
    concurrency: NonNegative = 0
    per_second: NonNegative = 0
    requires: dict[str, Thousandths] = {}
    regions: tuple[str, ...] = ()
    deadline_s: Seconds = 0.0
    at_deadline: DeadlineAction = "nothing"
    total_timeout_s: Seconds = 0.0
    expires_s: Seconds = 0.0
    expires_at_s: Seconds = 0.0
    failure_handler: bool = False
    failure_handler_failures: NonNegative = 0


class HandlerScript(StrictSpec, frozen=True):
    """The side effects of a simulated handler.

    Attributes:
        checkpoints: Number of checkpoints that each attempt saves.
        snoozes: Number of attempts that postpone the task (snooze) instead of finishing.
        staged_tasks: Number of tasks that are committed with the result, along with a key-value write.
        stage_invalid: Whether to also stage a task that the cluster will reject.
        loses_worker: Whether attempts are lost with their shared worker until the task runs isolated.
        generations: Number of further generations, in which the staged tasks stage tasks themselves.
        recalls: If positive, the handler stages a task with the idempotency key that all handlers with this number
            use, a task that depends on it, and a debounced one. This needs lookups in the history.
    """

    checkpoints: NonNegative = 0
    snoozes: NonNegative = 0
    staged_tasks: NonNegative = 0
    stage_invalid: bool = False
    loses_worker: bool = False
    generations: NonNegative = 0
    recalls: NonNegative = 0


class ScheduleParams(StrictSpec, frozen=True, tag="schedule"):
    """A schedule that creates a task every `every_s` seconds in a dedicated namespace.

    With `runs`, the task is a workflow that abandons its children when it is cancelled, or a saga that compensates.
    """

    every_s: Positive = 1
    overlap: Overlap = "allow"
    catch_up: CatchUp = "all"
    window_s: NonNegative = 300
    runs: Literal["task", "workflow", "saga"] = "task"
    run_s: Seconds = 0.01
    failures: NonNegative = 0


class NamespaceParams(StrictSpec, frozen=True, tag="namespace"):
    """The weight and quotas of a namespace. A quota of 0 is unlimited."""

    weight: Positive = 1
    live: NonNegative = 0
    running: NonNegative = 0
    rate: NonNegative = 0


class KvParams(StrictSpec, frozen=True, tag="kv"):
    """A key-value write. A `value` of None deletes the key. `compare` makes the write a compare-and-set."""

    value: int | None = None
    compare: bool = False


class PriorityParams(StrictSpec, frozen=True, tag="priority"):
    priority: Priority = 0


Intervention = Literal["cancel", "force", "retry", "release", "prioritize", "signal", "purge"]


class InterventionParams(StrictSpec, frozen=True, tag="intervention"):
    """What an operator does to a recent task of any kind. `force` cancels it by force, and `choice` is for `retry`."""

    action: Intervention = "cancel"
    choice: Literal["failure", "start"] | None = None


class RolloutParams(StrictSpec, frozen=True, tag="rollout"):
    """A rollout of handler version 2 to a percentage of tasks.

    The cluster rolls back automatically once version 2 has failed `failures` times and fails more often than version 1.
    Setting `failures` to 0 disables automatic rollback.
    """

    percent: Percent = 50
    failures: NonNegative = 0


class SessionParams(StrictSpec, frozen=True):
    """The behavior of a client that keeps a session.

    Attributes:
        clock_rate: Speed of the client's clock relative to simulation time.
        freeze_s: How long the client freezes after it acquires a lock or arrives at a barrier.
        crashes: Whether the client crashes at that point.
    """

    ttl_s: Lifetime = 2.0
    clock_rate: ClockRateFactor = 1.0
    freeze_s: Seconds = 0.0
    crashes: bool = False


class LockParams(SessionParams, frozen=True, tag="lock"):
    """A client that acquires a lock or similar primitive and writes to the resource that it protects.

    Attributes:
        also: Further locks to acquire atomically with the first.
        permits: Number of semaphore permits to acquire, out of `limit`.
        delay_s: Lock delay after the holder's session expires.
        max_hold_s: Time after which a token ring passes the token on.
        for_s: How long the client holds the lock.
        times: Number of consecutive acquisitions within one session.
        is_revoked: Whether an operator forces a release as soon as the client has the lock.
    """

    kind: Literal["lock", "semaphore", "election", "membership", "ring"] = "lock"
    also: tuple[str, ...] = ()
    shared: bool = False
    permits: Positive = 1
    limit: Positive = 3
    priority: Priority = 0
    wait_s: Seconds = 600.0
    delay_s: Seconds = 0.0
    max_hold_s: Seconds = 1.0
    for_s: Seconds = 0.1
    times: Positive = 1
    is_revoked: bool = False


class BarrierParams(SessionParams, frozen=True, tag="barrier"):
    """Parameters of a simulated client that waits at a barrier for `parties` clients, `rounds` times in a row.

    If `inside_s` is positive, the barrier is a double barrier: the clients enter together, work for `inside_s` seconds
    and then wait for each other again before leaving.
    """

    party: str = "p1"
    parties: Positive = 2
    rounds: Positive = 1
    timeout_s: Seconds = 5.0
    on_death: Literal["break", "shrink"] = "break"
    inside_s: Seconds = 0.0


class VoteParams(StrictSpec, frozen=True, tag="vote"):
    """Parameters of a simulated client that takes part in a vote among `voters` clients, named v0, v1 and so on.

    Every client sends an identical request to create the vote, and then casts its own ballot.

    Attributes:
        veto: Whether the first voter has a veto.
        crashes: Whether this client crashes before it casts its ballot.
    """

    voter: NonNegative = 0
    voters: Positive = 3
    choice: Literal["yes", "no", "abstain"] = "yes"
    rule: Literal["majority", "weighted", "unanimous"] = "majority"
    veto: bool = False
    timeout_s: Seconds = 3.0
    crashes: bool = False


class CounterParams(StrictSpec, frozen=True, tag="counter"):
    """A counter increment. If `twice` is set, the same request goes to two peers at once."""

    twice: bool = False


class OutboxParams(StrictSpec, frozen=True, tag="outbox"):
    """Parameters of a task that is submitted to a peer's outbox, which stores it until a quorum is reachable.

    Attributes:
        run_offline: Whether the task may run in a minority partition.
        on_conflict: Which result wins if the task also ran elsewhere.
        on_partition: What happens to a running attempt when its peer loses the quorum.
    """

    run_s: Seconds = 0.1
    failures: NonNegative = 0
    run_offline: bool = True
    on_conflict: OnConflict = "keep_majority"
    on_partition: OnPartition = "stop"


class UniqueParams(StrictSpec, frozen=True, tag="unique"):
    """A submission with a unique key.

    Attributes:
        fails: Whether the first attempt fails. The client then retries the task manually.
        repeat_after_s: Time from the acknowledgement until the client repeats the request.
    """

    unique_key: Annotated[str, Meta(min_length=1, max_length=200)] = "u"
    delay_s: Seconds = 0.0
    debounce_s: Seconds = 0.0
    debounce_max_s: Seconds = 0.0
    run_s: Seconds = 0.1
    fails: bool = False
    repeat_after_s: Seconds = 1.0


class DeployParams(StrictSpec, frozen=True, tag="deploy"):
    """New code for one peer, which declares a schedule in the given version. Version 0 removes the schedule."""

    peer: str = "a"
    version: NonNegative = 1


class BackupParams(StrictSpec, frozen=True, tag="backup"):
    """A download of a backup. Its reader stalls for `stall_s` at the start, and needs about `chunk_s` per chunk."""

    stall_s: Seconds = 0.0
    chunk_s: Seconds = 0.0


WorkflowAction = Literal[
    "step", "stage", "child", "spawn", "parallel", "nested", "sleep", "signal", "race", "restart", "fail", "hang",
    "long_sleep", "deadlock", "serve", "handle", "send", "raise", "nested_raise", "lose_response",
    "ignore",
]  # fmt: skip
WorkflowStop = Literal["", "cancel", "force", "deadline", "total_timeout", "retry", "revive"]


class WorkflowRetry(StrictSpec, frozen=True):
    """A request to retry a workflow, which the client sends whether or not the cluster can accept it.

    Attributes:
        after_s: The time since the submission or, with `failures`, since that failure.
        failures: How many failures of the workflow the client waits for.
        choice: Where the workflow continues.
        request: A `bulk` request is sent twice at once, and again after the next failure. A `call` is one for each
            failed child instead of the workflow.
    """

    after_s: Seconds = 0.0
    failures: NonNegative = 1
    choice: Literal["failure", "start"] | None = None
    request: Literal["single", "bulk", "call"] = "single"


class WorkflowParams(StrictSpec, frozen=True, tag="workflow"):
    """A scripted workflow, and what its client does to it. A time of 0 is disabled.

    Attributes:
        actions: What the workflow does, in order. `stage` is a step that submits a task, and `spawn` submits a child
            without waiting for it. `parallel` runs steps and children together. A `race` is between a child, a signal
            and a timer. `fail` calls a child that fails until it is retried manually. `hang` waits for descendants that
            end only if cancelled, and a `long_sleep` ends only if it is cancelled itself.
            `serve` answers the next update, if one arrives within `run_s`. `handle` runs one step when that update has
            arrived, and another one between reading and answering it.
            `send` finds the workflow by its own key, and then signals a new child three times, of which it reads two.
            `raise` is a step that always raises an exception, and `nested_raise` calls a child workflow with one.
            `lose_response` is a step that takes effect and then raises an exception. It has no compensation.
            At an even index, it receives a part of the previous step's result, and the client accepts a change in it.
            `ignore` submits a child that fails at once, and never reads its outcome.
        throttle: The key of a throttle that lets one workflow run at a time. The action `deadlock` calls a child with
            the same key, and catches the error.
        is_async: Whether the workflow is an `async def` function.
        is_saga: Whether the workflow compensates its calls after a failure or a cancellation. The steps of `parallel`
            have no compensations.
        needs_operator: Whether its last compensation fails once, so that the client has to make the workflow ready.
        run_s: The duration of each step, child and sleep.
        signals: The number of signals that the client sends. It must cover the `signal` and `race` actions.
        stop: How the workflow is stopped `stop_s` after its submission. With `retry`, it is retried if it has failed.
            With `revive`, it fails at its total timeout, and is then retried and cancelled.
        stop_at: The index of an action. If set, the time until a `cancel` or `force` counts from its start instead.
        change_s: The time after the submission at which incompatible code is deployed for two seconds.
        loses_worker: Whether each attempt is lost with its shared worker, unless it runs isolated.
        priority: The priority of the workflow, which its calls inherit.
        repeats_keys: Whether the client repeats its requests once their keys have left the replicated state.
        reports_error: Whether the workflow runs a step after its error, so that a retry needs a choice.
        retries: Further requests to retry the workflow, which have no idempotency key.
    """

    actions: tuple[WorkflowAction, ...] = ("step", "child")
    is_async: bool = False
    is_saga: bool = False
    throttle: str = ""
    needs_operator: bool = False
    run_s: Seconds = 0.05
    signals: NonNegative = 0
    stop: WorkflowStop = ""
    stop_s: Seconds = 1.0
    stop_at: NonNegative | None = None
    change_s: Seconds = 0.0
    loses_worker: bool = False
    priority: Priority = 0
    repeats_keys: bool = False
    reports_error: bool = False
    retries: tuple[WorkflowRetry, ...] = ()


OperationParams = (
    ScheduleParams | NamespaceParams | KvParams | PriorityParams | RolloutParams
    | LockParams | BarrierParams | VoteParams | CounterParams | OutboxParams
    | UniqueParams | DeployParams | WorkflowParams | BackupParams | InterventionParams
)  # fmt: skip
"""The type of `Operation.params`."""
