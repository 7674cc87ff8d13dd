"""What a task is.

Law: a `Task` is the one record of a task, the same on every peer, from submission to history. It is changed only by
the state machine (`quorate.consensus.fsm`), in place; everybody else treats it as read-only. Times: `*_stamp` are
hybrid logical clock stamps (`ms << 16 | counter`), `*_ms` of the wall are milliseconds since 1970, `*_elapsed` are
milliseconds of cluster life.
"""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.effects import Effect, SavedCheckpoint
from quorate.scheduling.model.options import HandlerCall, OnPartition, TaskOptions, TaskRuntime
from quorate.scheduling.model.types import (
    TERMINAL_STATES,
    Count,
    HlcTimestamp,
    Instant,
    Ms,
    Priority,
    State,
    TaskError,
    TaskId,
)

__all__ = [
    "TERMINAL_STATES",
    "Attempt",
    "AttemptOutcome",
    "Count",
    "Failed",
    "HlcTimestamp",
    "Instant",
    "Ms",
    "NewTask",
    "Priority",
    "Retry",
    "RetryOverride",
    "Returned",
    "Snoozed",
    "State",
    "Succeeded",
    "Task",
    "TaskError",
    "TaskId",
    "TaskOptions",
    "TaskRuntime",
    "TimelineEvent",
    "total_args_bytes",
]


RetryOverride = Literal["", "fail", "retry"]


class Retry(msgspec.Struct, frozen=True, gc=False, forbid_unknown_fields=True, omit_defaults=True):
    """When an attempt that failed with a handler error is tried again.

    max: retries after handler errors. schedule: delays in seconds, row n before retry n (the last row repeats);
    without one the delay doubles from 1 s to 300 s with jitter. on: errors that are retried, as `Class` or
    `Class:code` (empty: all). preset: `online` or `on-premises`, in place of a schedule (`scheduling.retry.PRESETS`).
    """

    max: Annotated[int, msgspec.Meta(ge=0, le=1_000_000)] = 0
    schedule: tuple[float, ...] = ()
    on: tuple[str, ...] = ()
    preset: str = ""


class NewTask(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """A validated submission, as it stands in a Submit command. `args` is JSON, with every `$result` naming an id."""

    id: TaskId
    handler: str
    args: bytes
    namespace: str = "default"
    queue: str = "default"
    priority: Priority = 0
    key: str = ""
    digest: bytes = b""
    """blake2b-16 of the contents as asked; the same key with another digest is refused (`key_reused`)."""
    held: bool = False
    not_before_ms: Ms = 0
    deadline_ms: Ms = 0
    timeout_ms: Ms = 300_000
    after: tuple[TaskId, ...] = ()
    run_after_failure: bool = False
    """What a failed or cancelled dependency does to this task: False fails it, True lets it run."""
    retry: Retry | None = None
    labels: dict[str, str] | None = None
    principal: str = ""
    trace: str = ""
    """W3C traceparent of the submitter."""
    options: TaskOptions | None = None


class Task(msgspec.Struct, array_like=True, gc=False):
    """The record. Field order is the storage format: append only."""

    id: TaskId
    seq: Count
    """Order of acceptance: strictly rising over the cluster's life; lists and cursors go by it."""
    handler: str
    args: bytes
    namespace: str
    queue: str
    priority: Priority
    key: str
    digest: bytes
    not_before_ms: Ms
    deadline_ms: Ms
    timeout_ms: Ms
    after: tuple[TaskId, ...]
    run_after_failure: bool
    retry: Retry | None
    labels: dict[str, str] | None
    principal: str
    trace: str
    submitted_stamp: HlcTimestamp
    state: State
    reason: str = ""
    attempt: Count = 0
    fence: Count = 0
    peer: str = ""
    incarnation: Count = 0
    failures: Count = 0
    """Attempts of this round that failed with a handler error (what `retry.max` counts)."""
    peer_failures: Count = 0
    """Attempts that ended with the death of a single peer (what `poison_limit` counts)."""
    pending_dependencies: Count = 0
    """Dependencies that have not ended."""
    due_ms: Instant = 0
    """state scheduled: wall ms (`due_by_elapsed` False) or elapsed ms from which it is ready; running: elapsed ms of
    the attempt's limit (0: none)."""
    due_by_elapsed: bool = False
    ready_stamp: HlcTimestamp = 0
    started_stamp: HlcTimestamp = 0
    ended_stamp: HlcTimestamp = 0
    result: bytes | None = None
    """JSON."""
    error: TaskError | None = None
    end_seq: Count = 0
    """Order of ending, strictly rising; 0 while live. History and retention go by it."""
    timeline: bytes = b""
    """The last 64 `Moment`s, each a msgpack array, one after the other, oldest first."""
    event_count: Count = 0
    """Moments so far (more than 64: the oldest were dropped)."""
    options: TaskOptions | None = None
    runtime: TaskRuntime | None = None

    @property
    def current_handler(self) -> str:
        """Of the next or current attempt: the failure handler's, once the task itself has failed."""
        if self.runtime is None:
            return self.handler
        work = self._active_failure_handler
        return self.handler if work is None else work.handler

    @property
    def current_args(self) -> bytes:
        work = self._active_failure_handler
        return self.args if work is None else work.args

    @property
    def _active_failure_handler(self) -> HandlerCall | None:
        if self.runtime is None or not self.runtime.failing or self.options is None:
            return None
        return self.options.on_failure


def total_args_bytes(task: "Task | NewTask") -> int:
    """Of all arguments it brought along: its own, and those of what handles its failure or undoes it."""
    terms = task.options
    if terms is None:
        return len(task.args)
    works = (terms.on_failure, terms.compensate)
    return len(task.args) + sum([len(work.args) for work in works if work is not None])


class TimelineEvent(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """One step on a task's timeline."""

    kind: str
    """As in `lifecycle.MEANINGS`: submitted, ready, running, succeeded, failed, cancelled, retrying, requeued ..."""
    stamp: HlcTimestamp
    attempt: Count = 0
    peer: str = ""
    detail: str = ""


class Attempt(msgspec.Struct, frozen=True):
    """One granted attempt, as handed to the workers."""

    task: TaskId
    handler: str
    args: bytes
    """JSON with `$result` not yet filled in."""
    attempt: Count
    fence: Count
    """0: it was begun on an island, without the log."""
    timeout_ms: Ms
    """0: none."""
    deadline_ms: Ms
    results: dict[TaskId, bytes]
    """JSON results of the tasks named in `after`."""
    namespace: str
    queue: str
    principal: str
    labels: dict[str, str]
    trace: str
    seq: Count = 0
    saved: tuple[SavedCheckpoint, ...] = ()
    """Checkpoints it may begin from, the best first."""
    failure: TaskError | None = None
    """Why the task has failed: this is an attempt of its failure handler. None: of the task itself."""
    group: str = ""
    """The group that what it submits joins; "" for none."""
    mode: str = ""
    """Of that group."""
    config: str = ""
    """The name of the configuration that the task was submitted with; "" for none."""
    checkpoint_interval_ms: Ms = 0
    """0: as the handler declares."""
    schedule: str = ""
    """The recurring task it is an occasion of, as `namespace/name`; "" for none."""
    occasion_ms: Ms = 0
    """0: of none, or one that somebody triggered."""
    priority: int = 0
    """Among those that wait here for a thread."""
    on_partition: OnPartition = "stop"
    """Whether it is to stop when its peer is cut off."""
    version: str = ""
    """Of the handler; "": the oldest that the peer has."""
    trials: tuple[str, ...] = ()
    """The rollouts of which it is given the new; a flag among them is on."""

    @property
    def owner_id(self) -> str:
        """What its locks hang on."""
        return attempt_owner_id(self.task, self.fence)


def attempt_owner_id(task: TaskId, fence: int) -> str:
    """Of an attempt, as a name; no client's session has a dot in its own."""
    return f"{task}.{fence}"


class Succeeded(msgspec.Struct, frozen=True, tag=True):
    """How an attempt ended: with a result (JSON). `staged`: what the handler submitted through its context, not yet
    sent. `effects`: what else it staged, in order."""

    result: bytes
    staged: tuple[NewTask, ...] = ()
    ran_ms: int = 0
    effects: tuple[Effect, ...] = ()


class Failed(msgspec.Struct, frozen=True, tag=True):
    """With a handler error (also a timeout: type `TimeoutError`, or a handler unknown here: type `UnknownHandler`)."""

    error: TaskError
    ran_ms: int = 0
    kinds: tuple[str, ...] = ()
    """Names of the error's class and of the classes it derives from, nearest first."""
    said: RetryOverride = ""
    """What the handler itself wants: nothing said, no retry (`fail`), or one after `delay_ms` (`retry`)."""
    delay_ms: Ms = 0


class Snoozed(msgspec.Struct, frozen=True, tag=True):
    """The handler asked to be run again later; neither a success nor a failure."""

    delay_ms: Ms
    why: str = ""


class Returned(msgspec.Struct, frozen=True, tag=True):
    """It was not run, or stopped because of cancellation, a lost session or a draining peer; it does not count as a
    failure."""

    why: str


AttemptOutcome = Succeeded | Failed | Snoozed | Returned
