"""What a handler sees of the attempt it runs: `quorate.current()`.

Law: a context belongs to one attempt and is true for that attempt only. What is submitted through it is collected, not
sent: it comes about with the attempt's success or not at all. The same class serves threads, `async def` handlers and
child processes.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, NamedTuple, Unpack

import msgspec
import structlog

from quorate.consensus.protocol.commands import RejectCheckpoint, SaveCheckpoint
from quorate.consensus.protocol.commands.coordination import PrimitiveKind
from quorate.consensus.protocol.handler_rpc import GetValue
from quorate.consensus.protocol.ports import Clock
from quorate.node.handlers.barriers import build_barrier_arrival, build_latch_arrival
from quorate.node.handlers.checkpoints import CheckpointValidator, latest_valid_checkpoint
from quorate.node.handlers.effects import (
    EffectBuffer,
    StagedHandle,
    StagingSettings,
    TaskRequestBuilder,
    check_identifier,
    check_key,
)
from quorate.node.handlers.locks import AttemptLock, HeldLock, LockOptions, SemaphoreOptions, build_acquire
from quorate.node.handlers.rpc import NullChannel, OperationTimeoutError, RpcChannel, expect_success, expect_value
from quorate.node.handlers.signals import CancellationSignal, Deadline, SignalNotifier
from quorate.node.handlers.work_queue import iter_work_items
from quorate.node.system.clock import THREAD_CLOCK
from quorate.scheduling.model.barrier import BarrierStyle, OnDeath
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.handler import Arguments, Handler
from quorate.scheduling.model.task import Attempt, NewTask, TaskError, TaskId

NULL_CHANNEL = NullChannel()


class NoContextError(RuntimeError):
    """There is no attempt here: the code does not run inside a handler."""


class VersionedValue(NamedTuple):
    """`value` is None, with version 0, where nothing is kept."""

    value: Any
    version: int


class Context:
    """One attempt, from inside. Made by the workers; handlers get theirs from `quorate.current()`.

    cancelled: told when the task was cancelled, the attempt ran out of time or the peer stops (`.reason`); lost: told
    when the peer can no longer vouch that the attempt is still its own, so that outside effects need the fence. Both:
    `if ctx.lost:`, `ctx.lost.wait(1.0)`.
    """

    __slots__ = (
        "_attempt",
        "_buffer",
        "_clock",
        "_deadline",
        "_log",
        "_restore_done",
        "_restored",
        "_results",
        "_saved_at",
        "_settings",
        "args",
        "cancelled",
        "channel",
        "definition",
        "lost",
        "notifier",
        "started_at",
    )

    loop_factory: Callable[[], asyncio.AbstractEventLoop] | None = None
    """Makes the event loop of an `async def` handler; None: asyncio's own."""

    def __init__(self, attempt: Attempt, rules: StagingSettings, clock: Clock = THREAD_CLOCK) -> None:
        self._attempt = attempt
        self._clock = clock
        self._settings = rules
        self._deadline: Deadline | None = None
        self._log: structlog.stdlib.BoundLogger | None = None
        self._results: dict[TaskId, Any] | None = None
        self._buffer: EffectBuffer | None = None
        self._restore_done = False
        self._restored: Any = None
        self._saved_at: float | None = None
        self.channel: RpcChannel = NULL_CHANNEL
        """To the peer; set by the workers."""
        self.definition: Handler | None = None
        """What the handler's author said of it; set when it is called."""
        self.notifier = SignalNotifier()
        self.cancelled = CancellationSignal(self.notifier)
        self.lost = CancellationSignal(self.notifier)
        self.started_at = clock.monotonic()
        self.args: Arguments = {}
        """The arguments as called, results of dependencies filled in."""

    @property
    def task(self) -> TaskId:
        return self._attempt.task

    @property
    def handler(self) -> str:
        return self._attempt.handler

    @property
    def attempt(self) -> int:
        """1 for the first."""
        return self._attempt.attempt

    @property
    def fence(self) -> int | None:
        """Strictly rising per task: whoever is shown a lower one than before may refuse it as stale. None: the attempt
        was begun on an island, where nobody could give it one; every guard refuses that."""
        return self._attempt.fence or None

    @property
    def raw_fence(self) -> int:
        """The same as the cluster counts it, 0 without one."""
        return self._attempt.fence

    @property
    def phase(self) -> str:
        """`main`, or `failure`: the task has failed, and this is an attempt of its failure handler."""
        return "main" if self._attempt.failure is None else "failure"

    @property
    def failure(self) -> TaskError | None:
        """In the failure handler: the error the task has failed with (`type`, `message`, `code`, `traceback`)."""
        return self._attempt.failure

    @property
    def namespace(self) -> str:
        return self._attempt.namespace

    @property
    def queue(self) -> str:
        return self._attempt.queue

    @property
    def principal(self) -> str:
        return self._attempt.principal

    @property
    def labels(self) -> Mapping[str, str]:
        return self._attempt.labels

    @property
    def trace(self) -> str:
        """W3C traceparent of the submitter, "" if there was none."""
        return self._attempt.trace

    def flag(self, name: str) -> bool:
        """Whether that feature is on for this task: a rollout of the kind `flag` says for which (`quorate rollouts`).
        One that nobody has rolled out is off."""
        return name in self._attempt.trials

    @property
    def schedule(self) -> str:
        """The recurring task whose occasion this is, as `namespace/name`; "" if it is none."""
        return self._attempt.schedule

    @property
    def occurrence(self) -> datetime | None:
        """The time of the recurring task that this is for, the same in every attempt and however late it runs: jitter
        and waiting are not in it. In UTC; None for no occasion, or one that somebody triggered."""
        at_ms = self._attempt.occasion_ms
        return datetime.fromtimestamp(at_ms / 1000, UTC) if at_ms else None

    @property
    def deadline(self) -> Deadline:
        if self._deadline is None:
            self._deadline = Deadline(self._attempt, self.started_at, self._clock)
        return self._deadline

    @property
    def results(self) -> Mapping[TaskId, Any]:
        """Results of the tasks named in `after`, by id."""
        if self._results is None:
            self._results = {task: msgspec.json.decode(result) for task, result in self._attempt.results.items()}
        return self._results

    @property
    def log(self) -> "structlog.stdlib.BoundLogger":
        """A structured logger that already says which task, attempt and handler speaks."""
        if self._log is None:
            self._log = structlog.get_logger("quorate.handler").bind(
                task=self.task, attempt=self.attempt, fence=self.fence, handler=self.handler, namespace=self.namespace
            )
        return self._log

    @property
    def elapsed_ms(self) -> int:
        return round((self._clock.monotonic() - self.started_at) * 1000)

    @property
    def stop_reason(self) -> str:
        """The reason, "" as long as the attempt may go on: one that is lost may, if its task says `on_partition:
        finish` or `continue`."""
        return self.cancelled.reason or (self.lost.reason if self._attempt.on_partition == "stop" else "")

    def sleep(self, seconds: float) -> bool:
        """Whether the whole time passed: False, early, when the attempt was cancelled or lost."""
        return not self.notifier.wait_until(lambda: self.stop_reason != "", seconds)

    def submit(self, handler: str | TaskRequestBuilder, /, *args: Any, **kwargs: Any) -> StagedHandle:
        """Submit a task together with this attempt's success: all or nothing.

        handler: a name, or what `@quorate.task` made of a function (`charge`, or `charge.options(priority=5)`). Raises
        `StagingRefused` (a ValueError) naming the field when form or size is wrong.
        """
        return StagedHandle(self._effect_buffer().add(handler, args, kwargs))

    def event(self, name: str, data: Any = None) -> None:
        """Tell something on the task's timeline and in the event stream, together with this attempt's success.

        data: small, and JSON. Raises StagingRefused.
        """
        self._effect_buffer().event(name, data)

    # --- locks

    def lock(self, *names: str, namespace: str | None = None, **terms: Unpack[LockOptions]) -> AttemptLock:
        """`with context.lock("door") as held:` holds it until the block ends, or this attempt. Several names are taken
        together, or none. Raises StagingRefused.
        """
        return self._create_lock("lock", names, namespace, terms)

    def semaphore(self, name: str, *, namespace: str | None = None, **terms: Unpack[SemaphoreOptions]) -> AttemptLock:
        """So many `permits` of the `limit` that all who use it share, and all have to name alike. Else as `lock`."""
        return self._create_lock("semaphore", (name,), namespace, terms)

    def _create_lock(
        self, kind: PrimitiveKind, names: tuple[str, ...], where: str | None, terms: Mapping[str, Any]
    ) -> AttemptLock:
        check_identifier("namespace", namespace := where or self.namespace)
        self._effect_buffer().check_permission("submit", namespace)
        return AttemptLock(self, build_acquire(kind, names, namespace, self._attempt, terms))

    def release(self, held: HeldLock) -> None:
        """Let go together with this attempt's success. If it was taken away before, nothing of this attempt is
        committed and it has failed with `StagedRefused`: what it did was not done under the lock."""
        self._effect_buffer().release(held.stage_release())

    # --- barriers

    def arrive(
        self,
        name: str,
        parties: int,
        *,
        party: str = "",
        timeout: float = 60.0,
        on_death: OnDeath = "break",
        style: BarrierStyle = "again",
        namespace: str | None = None,
    ) -> None:
        """Be at a barrier together with this attempt's success, without waiting there. party: the task, if it is not
        said. Else as `quorate.Client.barrier`. Raises StagingRefused."""
        check_identifier("namespace", where := namespace or self.namespace)
        said = {"parties": parties, "party": party, "timeout": timeout, "on_death": on_death, "style": style}
        self._effect_buffer().arrive(build_barrier_arrival(self._attempt, where, name, said))

    def count_down(self, name: str, count: int, *, party: str = "", namespace: str | None = None) -> None:
        """Count a latch down together with this attempt's success. As `arrive`."""
        check_identifier("namespace", where := namespace or self.namespace)
        self._effect_buffer().arrive(build_latch_arrival(self._attempt, where, name, count, party))

    # --- kept values

    def get(self, key: str, *, namespace: str | None = None) -> VersionedValue:
        """What is kept under `key`, as the cluster has it now; what this attempt has staged is not yet among it.

        Waits for the answer, in `async def` handlers too (`await asyncio.to_thread(context.get, key)` does not hold
        the loop up). Raises StagingRefused for what is no key or not allowed, NoAnswer without a quorum.
        """
        check_key(key)
        check_identifier("namespace", where := namespace or self.namespace)
        self._effect_buffer().check_permission("read", where)
        kept = expect_value(self.channel.call(GetValue(where, key)))
        return VersionedValue(None if kept.value is None else msgspec.json.decode(kept.value), kept.version)

    def put(self, key: str, value: Any, *, expect: int | None = None, namespace: str | None = None) -> None:
        """Keep `value` under `key` together with this attempt's success.

        expect: the version it must have then, as `get` gave it (0: there must be none); if it has another, nothing
        of this attempt is committed and it has failed with `StagedRefused`. Raises StagingRefused.
        """
        self._effect_buffer().put(namespace or self.namespace, key, value, expect)

    def delete(self, key: str, *, expect: int | None = None, namespace: str | None = None) -> None:
        """As `put`: keep nothing under `key`."""
        self._effect_buffer().delete(namespace or self.namespace, key, expect)

    # --- checkpoints

    def checkpoint(self, state: Any, *, final: bool = False) -> int:
        """Save how far the task has come, for the next attempt; the number of the checkpoint.

        Saved at once, whatever becomes of this attempt; or, if `final`, together with its success (then the number is
        0: it has none yet). Raises StagingRefused for what is not JSON or too large, StaleFence if the task is no
        longer this attempt's, NoAnswer without a quorum.
        """
        if final:
            self._effect_buffer().checkpoint(state)
            return 0
        made = self._effect_buffer().build_checkpoint(state)
        (number,) = expect_success(self.channel.call(SaveCheckpoint(self.task, self.raw_fence, made)))
        self._saved_at = self._clock.monotonic()
        return int(number)

    def work_items(self) -> Iterator[Any]:
        """The items of the worker pool that this task belongs to, one after the other, as long as there may be any.

        An item is done when the next is asked for, or when the handler returns; if the attempt ends in any other way
        another worker is given it. Ends early when the attempt is told to stop. Raises NotDone outside a worker pool.
        """
        return iter_work_items(self)

    @property
    def checkpoint_due(self) -> bool:
        """Whether the handler's `checkpoint_interval` has passed since the last one, or since the beginning."""
        every_s = None if self.definition is None else self.definition.checkpoint_interval_s
        if self._attempt.checkpoint_interval_ms:
            every_s = self._attempt.checkpoint_interval_ms / 1000
        if every_s is None:
            return False
        since = self.started_at if self._saved_at is None else self._saved_at
        return self._clock.monotonic() - since >= every_s

    @property
    def restored(self) -> Any:
        """The state to begin from: of the last sound checkpoint; None at the very beginning. As `restore` with the
        check that the handler was declared with."""
        return self._restored if self._restore_done else self.restore(None)

    def restore(self, check: CheckpointValidator | None = None) -> Any:
        """The state of the last checkpoint whose checksum is right and of which `check` says that it is usable; None if
        there is none.

        One that is passed over is never taken again, and stands on the timeline with the reason. What `check` raises
        is raised, and rejects nothing. Raises StaleFence.
        """
        if check is None and self.definition is not None:
            check = self.definition.checkpoint_check
        sound = latest_valid_checkpoint(self._attempt.saved, check, self._reject_checkpoint)
        self._restore_done, self._restored = True, None if sound is None else sound.state
        return self._restored

    def _reject_checkpoint(self, number: int, why: str) -> None:
        try:
            expect_success(self.channel.call(RejectCheckpoint(self.task, self.raw_fence, number, why)))
        except OperationTimeoutError:
            # The record of it is lost, the decision is not: a later attempt looks at it again.
            self.log.warning("checkpoint_rejection_not_recorded", checkpoint=number, why=why)

    # --- for the workers

    def _effect_buffer(self) -> EffectBuffer:
        if self._buffer is None:
            self._buffer = EffectBuffer(self._attempt, self._settings, self.channel.call)
        return self._buffer

    def submit_detached(self, handler: str | TaskRequestBuilder, /, *args: Any, **kwargs: Any) -> StagedHandle:
        """As `submit`, but the task does not join the group that this one belongs to."""
        return StagedHandle(self._effect_buffer().add_detached(handler, args, kwargs))

    @property
    def staged(self) -> tuple[NewTask, ...]:
        return () if self._buffer is None else tuple(self._buffer.tasks)

    @property
    def effects(self) -> tuple[Effect, ...]:
        return () if self._buffer is None else tuple(self._buffer.effects)


_CURRENT: ContextVar[Context] = ContextVar("quorate_context")

set_current = _CURRENT.set
reset_current = _CURRENT.reset


def current() -> Context:
    """The context of the attempt this code runs in.

    Threads that a handler starts by itself do not inherit it: run them with `contextvars.copy_context().run`. Raises
    NoContext.
    """
    context = _CURRENT.get(None)
    if context is None:
        raise NoContextError(
            "quorate.current() was called outside a handler (or in a thread the handler started: pass the context on)"
        )
    return context
