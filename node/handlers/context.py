"""The handler context returned by `quorate.current()`, and the choice of the checkpoint that an attempt resumes from.

The same class serves regular and `async def` handlers.

Invariants:
- A context belongs to one attempt. Effects staged through it commit atomically with that attempt's result, or not at
  all.
- A checkpoint is used only if its checksum matches and the user's validator, if any, accepts it. Otherwise it is
  rejected and the previous one is tried. A validator that raises fails the attempt without rejecting the checkpoint.
"""

import asyncio
import contextvars
import copy
import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime
from numbers import Real
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, ParamSpec, Unpack, overload
from uuid import UUID

import msgspec

from quorate.consensus.protocol.commands import RejectCheckpoint, SaveCheckpoint
from quorate.consensus.protocol.handler_rpc import GetValue, ValueReply
from quorate.consensus.protocol.ports import Clock
from quorate.consensus.protocol.telemetry import MAX_PROGRESS, MAX_PROGRESS_MESSAGE_CHARS, Progress
from quorate.conversion.blobs import BlobId, find_blobs
from quorate.conversion.durations import Duration, to_seconds
from quorate.conversion.text import shorten
from quorate.conversion.untyped import decode_untyped
from quorate.errors import QuorateError
from quorate.node.handlers.effects import (
    EffectBuffer,
    StagedHandle,
    StagingSettings,
    TaskRequestBuilder,
    build_barrier_arrival,
    build_request,
    check_key,
    encode_json,
)
from quorate.node.handlers.locks import AttemptLock, HeldLock, LockOptions, SemaphoreOptions, build_attempt_acquire
from quorate.node.handlers.rpc import NullLink, OperationTimeoutError, RpcLink, expect_success, to_error
from quorate.node.handlers.signals import LEASE_POLL_S, CancellationSignal, Deadline, SignalNotifier
from quorate.node.handlers.values import NO_FILES, TRANSFER_TRIES, ValueFiles, ValueLostError, ValueStore
from quorate.node.system.clock import BOOT_CLOCK, THREAD_CLOCK
from quorate.node.system.logs import get_structured_logger
from quorate.scheduling.model.effects import DeleteValue, Effect, PutValue, checksum_of
from quorate.scheduling.model.handler import Arguments, Handler, SignalDefinition
from quorate.scheduling.model.hlc import to_datetime, wall_ms_of
from quorate.scheduling.model.hooks import Hooks
from quorate.scheduling.model.limits import BarrierStyle, OnDeath, PrimitiveKind
from quorate.scheduling.model.task import Attempt, NewTask, TaskError, TaskId, decode_timeline
from quorate.scheduling.model.types import TRACEPARENT_PATTERN, trace_log_fields

if TYPE_CHECKING:
    from concurrent.futures import Future

    import structlog

    from quorate.node.handlers.ports import AttemptRecorder, WorkflowBody


CheckpointValidator = Callable[[Any], bool]


P = ParamSpec("P")


class NoContextError(QuorateError, RuntimeError):
    """An operation needs the context of a running attempt, but the caller has none."""


class VersionedValue(NamedTuple):
    """An entry read from the key-value store.

    Attributes:
        value: The decoded value, or None if the key does not exist.
        version: The entry's version, or 0 if the key does not exist.
    """

    value: Any
    version: int


class TimelineEntry(NamedTuple):
    """An event in a task's timeline.

    Attributes:
        kind: Event type, such as "submitted", "running" or "retrying".
        at: When the event occurred, on the cluster's clock.
        attempt: Number of the latest attempt at that time, or 0 before the first.
        peer: ID of the peer involved in the event, or "".
        detail: Additional information, such as the type of an error.
    """

    kind: str
    at: datetime
    attempt: int
    peer: str
    detail: str


class Context:
    """Information about the running attempt, and its access to the cluster.

    A handler gets its context from `quorate.current()`.

    Methods that *stage* an effect, such as `submit` and `put`, only record it. Staged effects commit atomically with
    the handler's result and are discarded if the attempt does not succeed.

    Every parameter that takes seconds also accepts a `timedelta`.

    Attributes:
        task: The task ID.
        key: The idempotency key of the task's submission, or "" if there is none. For a transactional submission
            without the `key` option, it is the `id` of the handle that the caller received.
        handler: The handler name.
        attempt: The attempt number, starting at 1.
        fence: The attempt's fencing token, which is higher than that of any earlier attempt of the task. It is None if
            the attempt started on a peer without a quorum, and the helpers in `quorate.guards` then reject its writes.
        phase: The phase of the task: "failure" inside its `on_failure` handler, otherwise "main".
        namespace: The task's namespace.
        queue: The task's queue.
        principal: The name of the principal that submitted the task.
        labels: The task's labels.
        parent: The ID of the task that created this task, or None if a client or a schedule did.
        root: The ID of this task's ancestor that has no parent itself, or None if this task has no parent.
        schedule: The schedule that created this task, as `namespace/name`, or "" if there is none.
        args: The handler's arguments, with the results of dependencies filled in, converted to the annotated types.
        call_id: An idempotency key for this piece of work: the stable ID of an inline step, or else the task ID.
        undoes: In a compensation that a saga runs, the `call_id` of the call that it undoes. Otherwise, it is None.
        cancelled: Signal that is set when the task is cancelled, the attempt times out or the peer shuts down.
        lost: Signal that is set when the peer's lease expires. Another peer may then be running the task, so external
            writes need the fencing token.
        is_in_test_mode: Whether the attempt runs in a test mode, and so shares the connections of the test.
    """

    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None
    """Event loop factory for `async def` handlers. None selects the asyncio default."""
    peer_clock: Clock = BOOT_CLOCK
    """The host clock that the peer uses, to which `Attempt.clock_offset_ms` refers."""

    link: RpcLink = NullLink()
    """Internal RPC link to the peer, set by the worker pool."""
    blob_files: ValueFiles = NO_FILES
    """Internal access to the peer's blobs, set by the worker pool."""
    recorder: "AttemptRecorder | None" = None
    """Internal destination of log lines and progress, set by the worker pool."""
    definition: Handler | None = None
    """The handler's `@quorate.task` definition, set just before the handler is called."""
    find_handler: Callable[[str, str], Handler | None] | None = None
    """Looks up a handler of this worker by name and version. It is set before the handler is called."""
    hooks = Hooks()
    """The worker's hooks, set before the handler is called."""
    workflow: "WorkflowBody | None" = None
    """Internal runtime of the workflow whose body has this context."""
    origin: "Context | None" = None
    """Internal link from the context of an inline step to that of its workflow."""
    calls_in_pools: "dict[Future[Any], bool] | None" = None
    """Internal record of the unfinished calls of an inline step in thread pools, and whether it has cancelled each."""
    has_lease: Callable[[], bool] | None = None
    """Internal check of the peer's lease, which unlike `lost` reflects a renewal. Without it, a loss is final."""
    unreadable_blobs: Mapping[BlobId, ValueLostError] | None = None
    """Internal record of the blobs for which an async attempt has already waited in vain."""
    is_in_test_mode = False
    is_dry_run = False
    """Internal mark of an attempt that only checks new code, whose failures are therefore not reported."""
    _deadline: Deadline | None = None
    _log: "structlog.stdlib.BoundLogger | None" = None
    _results: dict[TaskId, Any] | None = None
    _buffer: EffectBuffer | None = None
    _restored: Any = msgspec.UNSET
    _saved_at: float | None = None

    def __init__(self, attempt: Attempt, settings: StagingSettings, clock: Clock = THREAD_CLOCK) -> None:
        self.settings = settings
        """Internal limits and defaults from the cluster file."""
        self.staging_pid: int | None = os.getpid()
        """Internal ID of the process that may stage effects, or None once the handler has returned."""
        self.task = self.call_id = attempt.task
        self.undoes: str | None = attempt.undoes or None
        self.key = attempt.key
        self.handler = attempt.handler
        self.phase = "main" if attempt.failure is None else "failure"
        self.namespace = attempt.namespace
        self.queue = attempt.queue
        self.principal = attempt.principal
        self.labels: Mapping[str, str] = attempt.labels
        self.parent: str | None = None if attempt.lineage is None else attempt.lineage.parent
        self.root: str | None = None if attempt.lineage is None else attempt.lineage.root
        self.schedule = attempt.schedule
        self.args: Arguments = {}
        self._clock = clock
        self.begin_attempt(attempt)

    def begin_attempt(self, attempt: Attempt) -> None:
        """Set what differs between attempts. A cached workflow keeps its context for several. For internal use."""
        self.assignment = attempt
        """Internal description of the attempt, as the peer has sent it."""
        self.attempt = attempt.attempt
        self.fence: int | None = attempt.fence or None
        self.raw_fence = attempt.fence
        """The fencing token as it is stored in Raft log commands, where 0 means that the attempt has no token."""
        self.notifier = SignalNotifier()
        self.cancelled = CancellationSignal(self.notifier)
        self.lost = CancellationSignal(self.notifier)
        self.started_at = self._clock.monotonic()
        self._deadline = self._log = None

    def for_step(
        self, call_id: TaskId, handler: str, args: bytes, number: int, timeout_ms: int, *, has_retry_left: bool
    ) -> "Context":
        """Create the context of an inline step, which shares only this one's log. For internal use."""
        step = copy.copy(self)
        step.assignment = msgspec.structs.replace(
            self.assignment,
            handler=handler,
            args=args,
            attempt=number,
            timeout_ms=timeout_ms,
            results={},
            checkpoints=(),
            has_recorded_arguments=True,
            has_retry_left=has_retry_left,
        )
        step.call_id = call_id
        step.handler = handler
        step.attempt = number
        step.origin = self
        step.workflow = None
        step._log = None
        step._results = None
        step.notifier = self.notifier.create_sibling()
        step.calls_in_pools = {}
        step.cancelled = self.cancelled.create_sibling(step.notifier)
        step.lost = self.lost.create_sibling(step.notifier)
        return step

    def start_clock(self) -> None:
        """Begin to count the timeout of an inline step. For internal use."""
        self.started_at = self._clock.monotonic()
        self._deadline = None

    @property
    def failure(self) -> TaskError | None:
        """The error that made the task fail, if this is its `on_failure` handler. In any other handler, None."""
        error = self.assignment.failure
        return None if error is None else error.with_message(error.text)

    @property
    def trace(self) -> str:
        """The attempt's W3C `traceparent`, or "" if there is none. Log records and staged tasks inherit it.

        It is the submitter's value until tracing middleware assigns that of the attempt's own span. Assigning an
        invalid value raises `ValueError`.
        """
        return self.assignment.trace

    @trace.setter
    def trace(self, traceparent: str) -> None:
        if traceparent and not re.fullmatch(TRACEPARENT_PATTERN, traceparent):
            raise ValueError(f"trace: got {traceparent!r:.100}, expected a W3C traceparent")
        self.assignment = msgspec.structs.replace(self.assignment, trace=traceparent)
        self._log = None
        if self._buffer is not None:
            self._buffer.trace = traceparent

    @property
    def timeline(self) -> list[TimelineEntry]:
        """The task's last 64 events up to the start of this attempt, oldest first.

        It is empty if the attempt started on a peer without a quorum.
        """
        events = decode_timeline(self.assignment.timeline, self.assignment.event_count)
        return [
            TimelineEntry(kind, to_datetime(wall_ms_of(stamp)), attempt, peer, str(detail))
            for kind, stamp, attempt, peer, detail in map(msgspec.structs.astuple, events)
        ]

    def flag(self, name: str) -> bool:
        """Check whether a feature flag is enabled for this task.

        Args:
            name: Name of a rollout of kind "flag".

        Returns:
            True if the rollout includes this task. An unknown flag is disabled.
        """
        return name in self.assignment.rollouts

    @property
    def occurrence(self) -> datetime | None:
        """The scheduled time of this run in UTC, or None if the task was submitted or triggered manually.

        The value excludes jitter and queueing delay and is the same for every attempt.
        """
        at_ms = self.assignment.occurrence_ms
        return datetime.fromtimestamp(at_ms / 1000, UTC) if at_ms else None

    def now(self) -> datetime:
        """Get the cluster's current time, which is the clock that `not_before`, deadlines and schedules follow.

        The time continues from the timestamp that the leader gave to the start of this attempt, so a wrong clock on
        this host does not affect it. In the pytest fixture, it is the simulated time.

        In the body of a workflow, it is the time of the latest event that the workflow has seen, in every replay.

        Returns:
            A timezone-aware time in UTC with millisecond precision. It never decreases during an attempt.
        """
        if self.workflow is None:
            return to_datetime(self.cluster_time_ms())
        self.workflow.replay.note_variable_read()
        return to_datetime(self.workflow.replay.timers.now_ms)

    @property
    def random(self) -> Random:
        """A random number generator. In the body of a workflow, it returns the same values in every replay."""
        return self._find_generator("random")

    def uuid(self) -> UUID:
        """Create a version 4 UUID. In the body of a workflow, it is the same in every replay."""
        return UUID(int=self._find_generator("uuid").getrandbits(128), version=4)

    def _find_generator(self, kind: Literal["random", "uuid"]) -> Random:
        # A step can reach this context through a closure, but does not run in a replay.
        is_step = (caller := current_or_none()) is not None and caller.origin is not None
        return SystemRandom() if self.workflow is None or is_step else self.workflow.find_generator(kind)

    @property
    def journal_used(self) -> float:
        """The fraction of its journal's limit that a workflow has used so far, without unread signals. Otherwise 0."""
        return 0.0 if self.workflow is None else self.workflow.replay.measure_use()

    @property
    def is_replaying(self) -> bool:
        """Whether the body of a workflow is repeating code that has already run. Its log output is then dropped."""
        return self.workflow is not None and self.workflow.is_replaying

    def cluster_time_ms(self) -> int:
        """Internal form of `now`, in Unix milliseconds. It also advances in the body of a workflow."""
        clock = self.peer_clock
        offset_ms = self.assignment.clock_offset_ms
        return clock.wall_ms() if offset_ms is None else offset_ms + int(clock.monotonic() * 1000)

    @property
    def deadline(self) -> Deadline:
        """The time by which this attempt, or this try of an inline step, must finish."""
        if self._deadline is None:
            self._deadline = Deadline(self.assignment, self.started_at, self._clock, self.cluster_time_ms())
        return self._deadline

    @property
    def results(self) -> Mapping[TaskId, Any]:
        """The results of the tasks listed in `after`, keyed by task ID. An annotated result has its JSON form."""
        if self._results is None:
            load = self.open_values().load if self.workflow is None else self.workflow.load
            self._results = {task: decode_untyped(load(result)) for task, result in self.assignment.results.items()}
        return self._results

    @property
    def log(self) -> "structlog.stdlib.BoundLogger":
        """A structlog logger bound to the task ID, attempt, fencing token, handler, namespace and trace.

        In the body of a workflow, which can keep a logger for many attempts, it omits the attempt and the token.
        """
        if self._log is None:
            of_attempt = ("attempt", "fence") if self.workflow is None else ()
            fields = {name: getattr(self, name) for name in ("task", *of_attempt, "handler", "namespace")}
            self._log = get_structured_logger("quorate.handler").bind(**fields, **trace_log_fields(self.trace))
        return self._log

    def progress(self, done: float, total: float | None = None, message: str = "") -> None:
        """Report the progress of this attempt. Any peer can show the latest value while the attempt runs.

        The call never blocks and is cheap enough for every iteration of a loop. The value is not stored or replicated.
        Use `checkpoint` for state that a later attempt needs.

        Args:
            done: Amount of work that is complete, in any unit.
            total: Total amount of work in the same unit, if it is known.
            message: Description of the current step. It is shortened to 200 characters.

        Raises:
            ValueError: `done` or `total` is not a number from 0 to 2**53.
        """
        amounts = _to_amount("done", done), None if total is None else _to_amount("total", total)
        text = str(message) if self.recorder is None or self.recorder.is_attributable() else ""
        text = shorten(text, MAX_PROGRESS_MESSAGE_CHARS).encode(errors="replace").decode()
        if self.workflow is not None:
            self.workflow.report_progress(*amounts, text)
        if self.recorder is not None and not self.is_replaying:
            self.recorder.record_progress(Progress(*amounts, text, self.cluster_time_ms()))

    @property
    def elapsed_ms(self) -> int:
        """Milliseconds since the attempt started."""
        return round((self._clock.monotonic() - self.started_at) * 1000)

    @property
    def stop_reason(self) -> str:
        """The reason why the handler should stop, or "" if it may continue.

        It is "lost" if it is read while the peer has no lease, for example during a network partition, and the task's
        `on_partition` option is "stop". Once the handler has read a reason, the value never becomes empty again.
        """
        self.notifier.is_watched = True
        if self.awaits_lease:
            self.notifier.has_given_up = True
        return self.find_stop_reason()

    def find_stop_reason(self) -> str:
        """Internal form of `stop_reason`, which allows an expired lease its grace period and has no side effects."""
        is_lost = self.awaits_lease if self.has_lease is None else self.notifier.has_given_up
        return self.cancelled.reason or ("lost" if is_lost else "")

    def peek_stop_reason(self) -> str:
        """Return `stop_reason` without telling the handler. Nothing may start while it is set. For internal use."""
        return self.find_stop_reason() or ("lost" if self.awaits_lease else "")

    @property
    def awaits_lease(self) -> bool:
        """Whether the attempt must start nothing new until its peer's lease is renewed. For internal use."""
        return self._is_lease_expired() and self.assignment.on_partition == "stop"

    def _is_lease_expired(self) -> bool:
        return self.lost.reason != "" and (self.has_lease is None or not self.has_lease())

    def give_up_if_lost(self) -> None:
        """Stop the attempt if an expired lease may be why its handler has raised an exception. For internal use."""
        may_have_seen_loss = self.notifier.is_watched and self.lost.reason != ""
        if self.awaits_lease or (may_have_seen_loss and self.assignment.on_partition == "stop"):
            self.notifier.has_given_up = True

    def sleep(self, seconds: Duration) -> bool:
        """Sleep, but wake up early if the handler should stop.

        This call blocks. In an `async def` handler, use `asyncio.sleep`, which is cancelled instead.

        If the peer has no lease when the time is over, the call lasts until the lease is renewed or the attempt is
        stopped, which takes at most three seconds.

        Args:
            seconds: Time to sleep.

        Returns:
            True if the full time elapsed, or False if `stop_reason` is set.
        """
        if self.workflow is not None:
            self.workflow.sleep(seconds)
            return True
        self.notifier.is_watched = True
        wait_s = to_seconds(seconds)
        while not self.notifier.wait_until(lambda: self.find_stop_reason() != "", wait_s):
            if not self.awaits_lease:
                return True
            wait_s = LEASE_POLL_S
        return False

    @overload
    def submit(self, handler: TaskRequestBuilder[P], /, *args: P.args, **kwargs: P.kwargs) -> StagedHandle: ...
    @overload
    def submit(self, handler: str, /, *args: Any, **kwargs: Any) -> StagedHandle: ...
    def submit(self, handler: str | TaskRequestBuilder[...], /, *args: Any, **kwargs: Any) -> Any:
        """Stage a new task. In the body of a workflow, submit a child, as `f.submit` does.

        Args:
            handler: A handler name or a `@quorate.task` function, optionally with options, as in
                `charge.options(priority=5)`.
            *args: Positional arguments for the handler.
            **kwargs: Keyword arguments for the handler.

        Returns:
            A handle with the new task's ID, which other staged tasks accept as an argument or in `after`.

        Raises:
            ConversionError: The arguments do not match the decorated function's signature or annotations.
            InvalidEffectError: The task is invalid, is not permitted or exceeds a limit. In the last case, the attempt
                fails without a retry, even if the handler catches the error.
        """
        if self.workflow is not None:
            return self.workflow.prepare(build_request(handler, args, kwargs))()
        return StagedHandle(self._effect_buffer().add_request(build_request(handler, args, kwargs)))

    def event(self, name: str, data: Any = None) -> None:
        """Stage a custom event for the task's timeline and the event stream.

        Args:
            name: Event name.
            data: Plain JSON payload of at most 1 KiB.

        Raises:
            InvalidEffectError: An argument is invalid, or the attempt has already staged 16 events.
        """
        self._effect_buffer().event(name, data)

    # --- Locks ---

    def lock(self, *names: str, namespace: str | None = None, **options: Unpack[LockOptions]) -> AttemptLock:
        """Create a distributed lock that this attempt owns.

        Use it as `with context.lock("ledger") as held:`, or with `async with` in an async handler. The lock is released
        when the block or the attempt ends.

        Args:
            *names: Lock names. Several locks are acquired atomically.
            namespace: Namespace of the locks. Defaults to the task's namespace.
            **options: See `LockOptions`.

        Returns:
            A context manager that acquires the lock.

        Raises:
            InvalidEffectError: An argument is invalid, or the namespace is not permitted.
        """
        return self._create_lock("lock", names, namespace, options)

    def semaphore(self, name: str, *, namespace: str | None = None, **options: Unpack[SemaphoreOptions]) -> AttemptLock:
        """Create a distributed semaphore whose permits this attempt owns.

        Args:
            name: Semaphore name.
            namespace: Namespace of the semaphore. Defaults to the task's namespace.
            **options: See `SemaphoreOptions`. `limit` is required.

        Returns:
            A context manager that acquires the permits.

        Raises:
            InvalidEffectError: An argument is invalid, or the namespace is not permitted.
        """
        return self._create_lock("semaphore", (name,), namespace, options)

    def _create_lock(
        self, kind: PrimitiveKind, names: tuple[str, ...], scope: str | None, options: Mapping[str, Any]
    ) -> AttemptLock:
        self._effect_buffer().check_permission("submit", namespace := scope or self.namespace)
        return AttemptLock(self, build_attempt_acquire(kind, names, namespace, self.assignment, options))

    def release(self, held: HeldLock) -> None:
        """Stage the release of a lock, so that the result commits only if the lock is still held.

        If the lock was revoked in the meantime, the attempt fails and none of its effects commit.

        Args:
            held: The lock or semaphore to release.

        Raises:
            InvalidEffectError: The attempt has staged too many effects.
        """
        buffer = self._effect_buffer()
        for release in held.stage_release():
            buffer.stage(release, "locks", len(release.name))

    # --- Barriers ---

    def arrive(
        self,
        name: str,
        parties: int,
        *,
        party: str = "",
        timeout: Duration = 60.0,
        on_death: OnDeath = "break",
        style: BarrierStyle = "cyclic",
        namespace: str | None = None,
    ) -> None:
        """Stage an arrival at a barrier. The handler does not wait for the other parties.

        Args:
            name: Barrier name.
            parties: Number of parties that must arrive.
            party: Name of this party. Defaults to the task ID.
            timeout: Seconds that the barrier waits for all parties.
            on_death: What the barrier does if a waiting party fails. See `Client.barrier`.
            style: Barrier style. See `Client.barrier`. "double" is not supported here.
            namespace: Namespace of the barrier. Defaults to the task's namespace.

        Raises:
            InvalidEffectError: An argument is invalid, or the namespace is not permitted.
        """
        buffer = self._effect_buffer()
        buffer.check_permission("submit", scope := namespace or self.namespace)
        arrival = build_barrier_arrival(
            scope, name, parties=parties, party=party or self.task, timeout=timeout, on_death=on_death, style=style
        )
        buffer.stage(arrival, "barriers", len(name))

    # --- Key-value store ---

    def get(self, key: str, *, namespace: str | None = None) -> VersionedValue:
        """Read a key from the key-value store. Writes staged by this attempt are not visible.

        This call blocks. In an `async def` handler, use `await asyncio.to_thread(context.get, key)`.

        Args:
            key: Key to read.
            namespace: Namespace of the key. Defaults to the task's namespace.

        Returns:
            The value and its version, or `(None, 0)` if the key does not exist.

        Raises:
            InvalidEffectError: The key is invalid, or the namespace is not permitted.
            OperationTimeoutError: No quorum responded in time.
        """
        check_key(key)
        self._effect_buffer().check_permission("read", scope := namespace or self.namespace)
        if not isinstance(entry := self.link.call(GetValue(scope, key)), ValueReply):
            raise to_error(entry)
        return VersionedValue(None if entry.value is None else msgspec.json.decode(entry.value), entry.version)

    def put(self, key: str, value: Any, *, expect: int | None = None, namespace: str | None = None) -> None:
        """Stage a write to the key-value store.

        Args:
            key: Key to write.
            value: Plain JSON value.
            expect: Version that the key must have at commit time, or 0 if it must not exist. On a mismatch, the attempt
                fails and none of its effects commit.
            namespace: Namespace of the key. Defaults to the task's namespace.

        Raises:
            InvalidEffectError: An argument is invalid or too large, or the namespace is not permitted.
        """
        encoded = encode_json("value", value, self.settings.limits.kv_value_bytes)
        self._effect_buffer().write(PutValue(namespace or self.namespace, key, encoded, expect))

    def delete(self, key: str, *, expect: int | None = None, namespace: str | None = None) -> None:
        """Stage the deletion of a key from the key-value store.

        Args:
            key: Key to delete.
            expect: Version that the key must have at commit time, as in `put`.
            namespace: Namespace of the key. Defaults to the task's namespace.

        Raises:
            InvalidEffectError: An argument is invalid, or the namespace is not permitted.
        """
        self._effect_buffer().write(DeleteValue(namespace or self.namespace, key, expect))

    # --- Checkpoints ---

    def checkpoint(self, state: Any, *, final: bool = False) -> int:
        """Save the task's progress so that a later attempt can resume from it.

        This call blocks until a majority has the state. In an `async def` handler, use
        `await asyncio.to_thread(context.checkpoint, state)`.

        Args:
            state: Any value that an unannotated parameter accepts, such as JSON data, a UUID or a datetime.
            final: Stage the checkpoint with the result. By default, it is saved immediately and survives a failure of
                this attempt.

        Returns:
            The checkpoint number, or 0 if `final` is true.

        Raises:
            InvalidEffectError: The state is too large or has an unsupported type. Unless `final` is true, this is also
                raised if the attempt has staged a task, a key-value write or an arrival, which a failure would discard.
            StaleFenceError: This attempt no longer owns the task.
            OperationTimeoutError: No quorum responded in time.
        """
        if self.origin is not None:
            raise NoContextError("an inline step cannot save checkpoints; make it a task")
        if not final:
            self._effect_buffer().check_resumable()
        checkpoint = self._effect_buffer().build_checkpoint(state)
        if final:
            self._effect_buffer().stage(checkpoint, "state", len(checkpoint.state))
            return 0
        (number,) = self._save_checkpoint(SaveCheckpoint(self.task, self.raw_fence, checkpoint))
        self._saved_at = self._clock.monotonic()
        return int(number)

    def _save_checkpoint(self, request: SaveCheckpoint) -> Sequence[str]:
        # Copying a large state over a slow link can outlast several requests.
        tries_left = TRANSFER_TRIES if find_blobs(request.checkpoint.state) else 1
        while True:
            tries_left -= 1
            try:
                return expect_success(self.link.call(request))
            except OperationTimeoutError:
                if not tries_left or self.find_stop_reason() or self._is_lease_expired():
                    raise

    @property
    def checkpoint_due(self) -> bool:
        """Whether `checkpoint_interval` has elapsed since the last checkpoint or the start of the attempt."""
        interval_s = None if self.definition is None else self.definition.checkpoint_interval_s
        if self.assignment.checkpoint_interval_ms:
            interval_s = self.assignment.checkpoint_interval_ms / 1000
        since = self.started_at if self._saved_at is None else self._saved_at
        return interval_s is not None and self._clock.monotonic() - since >= interval_s

    @property
    def restored(self) -> Any:
        """The state of the latest valid checkpoint, or None. The first access calls `restore()`."""
        return self.restore(None) if self._restored is msgspec.UNSET else self._restored

    def restore(self, check: CheckpointValidator | None = None) -> Any:
        """Load the latest checkpoint that has a correct checksum and passes validation.

        A skipped checkpoint is rejected permanently, and the task's timeline records the reason.

        Args:
            check: Function that returns whether a state is usable. Defaults to the handler's `checkpoint_check`. If it
                raises, the exception propagates and the checkpoint is not rejected.

        Returns:
            The saved state, or None if there is no valid checkpoint.

        Raises:
            StaleFenceError: This attempt no longer owns the task.
        """
        if check is None and self.definition is not None:
            check = self.definition.checkpoint_check
        self._restored = self._read_checkpoint(check)
        return self._restored

    def _read_checkpoint(self, check: CheckpointValidator | None) -> Any:
        """Return the state of the newest valid checkpoint, or None, and reject the newer ones."""
        for checkpoint in self.assignment.checkpoints:
            try:
                if checksum_of(checkpoint.state) != checkpoint.checksum:
                    self._reject_checkpoint(checkpoint.number, "checksum")
                    continue
                state = decode_untyped(self.open_values().load(checkpoint.state))
            except ValueLostError as error:
                if not error.is_final:
                    raise
                self._reject_checkpoint(checkpoint.number, "checksum")
                continue
            if check is None or check(state):
                return state
            self._reject_checkpoint(checkpoint.number, f"rejected by {getattr(check, '__qualname__', 'the validator')}")
        return None

    def _reject_checkpoint(self, number: int, reason: str) -> None:
        try:
            expect_success(self.link.call(RejectCheckpoint(self.task, self.raw_fence, number, reason)))
        except OperationTimeoutError:
            # This is safe to ignore: a later attempt validates the checkpoint again.
            self.log.warning("checkpoint_rejection_not_recorded", checkpoint=number, reason=reason)

    # --- Staged effects ---

    def open_values(self) -> ValueStore:
        """Return the store that reads and writes this attempt's values. For internal use."""
        return ValueStore(self.blob_files, self.namespace, self.link.call, self.find_stop_reason, self.unreadable_blobs)

    def create_buffer(self) -> EffectBuffer:
        """Create an empty buffer, whose task IDs derive from `call_id`. For internal use."""
        attempt = msgspec.structs.replace(self.assignment, task=self.call_id)
        # The effects of a step commit in one write to the journal, and those from an island in one upload.
        allows_batches = self.origin is None and self.workflow is None and attempt.on_partition == "stop"
        return EffectBuffer(attempt, self.settings, self.hooks.submit_middleware, self.open_values(), allows_batches)

    def _release_effects(self) -> None:
        """Drop the buffer, whose reference cycles would keep the values of an ended attempt."""
        if (buffer := self._buffer) is not None:
            buffer.exceeded = None
            self._buffer = None

    def _inherit_fields(self, request: Mapping[str, Any]) -> dict[str, Any]:
        """Give a task that is not staged this attempt's namespace and trace, and check that it may be submitted."""
        buffer = self._effect_buffer()
        inherited = {"namespace": self.namespace, **({"traceparent": buffer.trace} if buffer.trace else {}), **request}
        buffer.check_permission("submit", inherited["namespace"])
        buffer.check_independent(inherited)
        return inherited

    def _effect_buffer(self) -> EffectBuffer:
        if self.workflow is not None:
            raise NoContextError(
                "the body of a workflow cannot use locks, barriers, checkpoints, events or the key-value store, "
                "because a replay would repeat the operation; move it into a @quorate.step or a task"
            )
        if self.staging_pid is None:
            raise NoContextError(
                f"the handler of task {self.task} has already returned, so nothing more can commit with its result; "
                "wait for the threads and asyncio tasks that the handler starts, or let them use a `quorate.Client`"
            )
        if self.staging_pid != os.getpid():
            raise NoContextError(
                f"a process that task {self.task} forked cannot stage tasks or other effects; do that in the handler"
            )
        if self._buffer is not None:
            return self._buffer
        buffer = self.create_buffer()
        # Another thread of the handler may have created its own meanwhile. This line cannot switch threads.
        self._buffer = self._buffer or buffer  # type: ignore[redundant-expr]
        return self._buffer

    @overload
    def submit_detached(self, handler: TaskRequestBuilder[P], /, *args: P.args, **kwargs: P.kwargs) -> StagedHandle: ...
    @overload
    def submit_detached(self, handler: str, /, *args: Any, **kwargs: Any) -> StagedHandle: ...
    def submit_detached(self, handler: str | TaskRequestBuilder[...], /, *args: Any, **kwargs: Any) -> StagedHandle:
        """Like `submit`, but a workflow neither receives the task's outcome nor cancels it."""
        if self.workflow is None:
            return self.submit(handler, *args, **kwargs)
        handle: StagedHandle = self.workflow.prepare(build_request(handler, args, kwargs), is_detached=True)()
        return handle

    def signal(self, task: str, signal: SignalDefinition | str, value: Any = None) -> Any:
        """In the body of a workflow, send a signal to any workflow of the same shard, exactly once.

        Args:
            task: The ID of the workflow, such as `parent`.
            signal: A `quorate.Signal`, or its name.
            value: The value that the workflow receives.

        Returns:
            None once the signal is stored. An async workflow gets a coroutine, which it must await.

        Raises:
            NotFoundError: The task does not exist.
            ConflictError: The task has ended or is not a workflow.
            RequestRejectedError: The value is too large, a permission is missing, or the task is in another shard.
            NoContextError: The caller is a task or a step.
        """
        if self.workflow is None:
            raise NoContextError(
                "only the body of a workflow can signal through its context; in a task or a step, use "
                "`client.signal(task, signal, value, key=quorate.current().call_id)`"
            )
        return self.workflow.open_handle(task).signal(signal, value)

    @property
    def staged(self) -> tuple[NewTask, ...]:
        """The tasks that the handler has submitted so far. They are created when its result is committed."""
        return () if self._buffer is None else tuple(self._buffer.tasks)

    @property
    def exceeded_limit(self) -> Exception | None:
        """The error of the first staged effect that was rejected for a limit, or None. For internal use."""
        return None if self._buffer is None else self._buffer.exceeded

    @property
    def effects(self) -> tuple[Effect, ...]:
        """The side effects other than new tasks, such as key-value writes, that commit with the handler's result."""
        return () if self._buffer is None else tuple(self._buffer.effects)


def _to_amount(name: str, value: object) -> float:
    if not isinstance(value, Real) or not 0 <= (amount := float(value)) <= MAX_PROGRESS:
        raise ValueError(f"invalid progress: got {name}={value!r:.40}, expected a number from 0 to 2**53")
    return amount


_CURRENT: ContextVar[Context] = ContextVar("quorate_context")

set_current = _CURRENT.set
reset_current = _CURRENT.reset


def current_in(variables: contextvars.Context) -> Context | None:
    """Get the context of the attempt that a callback or an asyncio task with these variables works for."""
    return variables.get(_CURRENT)


def current_or_none() -> Context | None:
    """Get the context of the running attempt, or None outside a handler."""
    return _CURRENT.get(None)


def current() -> Context:
    """Get the context of the running attempt.

    Threads started by a handler do not inherit the context. Pass it to them, or run them with
    `contextvars.copy_context().run`.

    Returns:
        The attempt's context.

    Raises:
        NoContextError: The caller is not running inside a handler.
    """
    context = _CURRENT.get(None)
    if context is None:
        raise NoContextError(
            "quorate.current() was called outside a handler; if you called a task directly, use "
            "`f.submit(...).result()`, and if a handler started this thread, pass the context to it"
        )
    return context
