"""The event loop of an async workflow body, and the guard against I/O in any body.

Invariant: the order of callbacks depends only on the journal. The loop has no I/O, its time is the workflow's clock,
and its futures hash by creation order, so that sets of them iterate alike in every replay.
"""

import asyncio
import contextlib
import contextvars
import dis
import functools
import itertools
import logging
import math
import sys
import threading
import traceback
import warnings
import weakref
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Generator, Iterable, Mapping
from random import Random
from types import FrameType
from typing import Any, NamedTuple, NoReturn, cast

from quorate.node.handlers.context import current_or_none
from quorate.node.workflows.branches import Branch, Branches
from quorate.node.workflows.deadlocks import WaitWatch, track_primitives
from quorate.node.workflows.source_lines import find_package, is_application
from quorate.node.workflows.unwinding import Unwind, release_frames
from quorate.scheduling.workflows.calls import Call
from quorate.scheduling.workflows.compensations import SagaCompensation
from quorate.scheduling.workflows.replay import Replay
from quorate.scheduling.workflows.rewind import SagaBlock

CLOSE_ROUNDS = 100
"""How often `close` cancels the branches that keep waiting, before it closes their coroutines."""
_NETWORK_EVENTS = frozenset({"socket.getaddrinfo", "socket.connect", "http.client.send", "smtplib.send"})
_IO_EVENTS = _NETWORK_EVENTS | {"subprocess.Popen", "os.system", "quorate.client", "quorate.django.query"}
_IO_ADVICE = "because every replay would repeat it; move it into a @quorate.step or a task"


class PendingCompensation(NamedTuple):
    """What a saga needs to undo a call."""

    compensation: SagaCompensation
    request: Mapping[str, Any]
    variables: contextvars.Context
    """The request and the context variables are those of the undone call."""


class OpenSaga(NamedTuple):
    """A saga block that the code has not left yet."""

    started: list[Any]
    """The calls and the asyncio tasks that must end before the saga compensates."""
    block: SagaBlock
    compensations: dict[Call, PendingCompensation]
    generators: dict[str, Random]
    """The random generators that the block has used so far, by kind."""
    line: str


SAGAS = contextvars.ContextVar[tuple[OpenSaga, ...]]("quorate_sagas", default=())
"""The sagas around the running code, outermost first. A branch inherits those of its creator."""
LAST_SAGA = contextvars.ContextVar[str]("quorate_last_saga", default="")
"""Names the saga that the running branch, or its creator, has last entered or left. See `Sagas.enter`."""
LAST_MESSAGE = contextvars.ContextVar[str]("quorate_last_message", default="")
"""The name of the signal or update that the running branch, or its creator, has last read outside any saga."""

log = logging.getLogger("quorate.worker")


class _Future(asyncio.Future[Any]):
    """A future that has the same hash in every replay, and tells its branch when a wait begins or is cancelled."""

    def __init__(self, loop: asyncio.AbstractEventLoop, branches: Branches, number: int) -> None:
        self._branches = branches
        self._number = number
        super().__init__(loop=loop)

    def __hash__(self) -> int:
        return self._number

    def __await__(self) -> Generator[Any, None, Any]:
        branch = self._branches.refresh_running_branch()
        try:
            return (yield from super().__await__())
        except asyncio.CancelledError as error:
            loop = cast("_Loop", self.get_loop())
            # `close` cancels the branches only to remove them from memory. They get `Unwind` instead, because code
            # reacts to a `CancelledError`: a `TaskGroup`, for example, would raise its members' errors in its place.
            if loop.is_closing:
                raise Unwind from None
            loop.hold_if_shared_wait_timed_out(self)  # A hold raises `Unwind`.
            if branch is not None:
                branch.on_cancelled(error)
            raise


class _Loop:
    """The methods of an event loop that asyncio's tasks, timeouts and synchronization primitives use."""

    def __init__(
        self, replay: Replay, start_timer: Callable[[int], Call], workflow: object, hold: Callable[[str], NoReturn]
    ) -> None:
        self.waits = WaitWatch(workflow)
        self._hold = hold
        """Holds the workflow as deadlocked, with the given reason, by raising `Unwind`."""
        self.workflow = workflow
        """The body, for `quorate.as_completed`, which has no other way to find it from a list of coroutines."""
        self.ready: deque[asyncio.Handle] = deque()
        self._loop: Any = self
        """This object, typed as `Any` so that it can be passed where asyncio expects a complete event loop."""
        self.branches = Branches(self._loop, replay)
        self._replay = replay
        self._start_timer = start_timer
        self._numbers = itertools.count()
        """Numbers the futures and branches. The number is their hash, which is thus the same in every replay."""
        self._timers: dict[int, Call] = {}
        """The durable timer of each `TimerHandle`, by the `id` of the handle."""
        self._endless_timers: set[int] = set()
        """The waits such as `sleep(math.inf)`, which only a cancellation is meant to end."""
        self._thread: int | None = None
        """The ID of the thread that is running the loop, or None while the loop has no thread."""
        self._generators: weakref.WeakKeyDictionary[AsyncGenerator[Any, Any], None] = weakref.WeakKeyDictionary()
        """The async generators that have started, in that order."""
        self.is_closing = False
        """Whether `close` has begun. From then on, a cancelled wait raises `Unwind`."""
        self._thread_hooks: Any = ()
        """The hooks for async generators that the current thread had before it ran this loop."""

    def enter_thread(self) -> None:
        """Become the running loop of the calling thread, and install this loop's hooks for async generators.

        The loop leaves its thread whenever the replay has to wait, and may continue on another thread.
        """
        self._thread = threading.get_ident()
        self._thread_hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self.track_generator, self.finalize_generator)
        asyncio._set_running_loop(self._loop)

    def leave_thread(self) -> None:
        self._thread = None
        asyncio._set_running_loop(None)
        sys.set_asyncgen_hooks(*self._thread_hooks)

    def time(self) -> float:
        return self._replay.timers.now_ms / 1000

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> asyncio.Handle:
        """Queue a callback, and detect a caller whose action a replay would not repeat.

        asyncio calls this whenever a future of the body completes. If one of the workflow's own steps has caused that,
        for example by setting an `asyncio.Event` of the body, the step gets an error. If code outside the workflow has,
        the interference is noted, and the driver holds the workflow.
        """
        caller = current_or_none()
        # Only the context of a step has an `origin`, which is the context of its workflow.
        is_own_step = caller is not None and caller.origin is not None and caller.origin.workflow is self.workflow
        is_outsider = not is_own_step and threading.get_ident() != self._thread
        if is_outsider and args and asyncio.isfuture(args[0]):  # A future passes itself to its callbacks when it ends.
            self.waits.on_interference(args[0])
        handle = asyncio.Handle(callback, args, self._loop, context)
        self.ready.append(handle)
        if is_own_step:
            reject_step()  # The callback is queued first, because its task could otherwise never end.
        return handle

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        return self.call_at(self.time() + delay, callback, *args, context=context)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Any:
        """Schedule a callback with a durable timer. `when` is a time on the workflow's clock, in seconds."""
        handle = asyncio.TimerHandle(when, callback, args, self._loop, context)
        if when == math.inf:  # It needs no timer, but is noted so that the wait is not taken for a deadlock.
            self._endless_timers.add(id(handle))
            return handle
        timer = self._start_timer(round(when * 1000))
        self._timers[id(handle)] = timer
        timer.on_fire(lambda: self.ready.append(handle))
        return handle

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Cancel the durable timer for `TimerHandle.cancel`, except during `close`, which must record nothing."""
        self._endless_timers.discard(id(handle))
        if (timer := self._timers.pop(id(handle), None)) is not None and not self.is_closing:
            self._replay.calls.cancel(timer)

    def create_future(self) -> asyncio.Future[Any]:
        future = _Future(self._loop, self.branches, next(self._numbers))
        self.waits.on_future(future, sys._getframe(1))
        return future

    def hold_if_shared_wait_timed_out(self, future: asyncio.Future[Any]) -> None:
        """Hold the workflow if a timeout has ended a wait for an asyncio primitive that the whole process shares.

        `future` is the future of the cancelled wait. Another workflow may have held the primitive, such as a global
        semaphore, so a replay could acquire it before the timeout and take another path.
        """
        # A wait that is cancelled right after a timer counts as timed out, unless the whole workflow is cancelled.
        is_timeout = self._replay.has_just_fired_timer and not self._replay.cancellation.has_fired
        if is_timeout and (shared_wait := self.waits.describe_if_shared(future)):
            self._hold(shared_wait)

    def describe_deadlock(self, *, is_idle: bool) -> str:
        """Describe a wait that no journal entry can end, or return "" if there is none.

        A wait for a lock, event or queue that the body has not created always counts. Any other wait counts only with
        `is_idle`, which says that the workflow has no call, timer or signal left to wait for.
        """
        if shared := self.waits.describe_shared():
            return shared
        if not is_idle or self._endless_timers:  # `sleep(math.inf)` deliberately waits for a cancellation.
            return ""
        return self.waits.describe_idle(self.branches.unfinished)

    def create_task(self, coro: Any, *, name: str | None = None, context: Any = None, **_: Any) -> Branch:
        """Start a branch. If its creator is cleaning up, the branch joins that cleanup, which protects it."""
        creator = self.branches.refresh_running_branch()
        branch = self._start_branch(coro, name, context)
        if creator is not None:
            creator.add(branch)
        return branch

    def _start_branch(self, coroutine: Any, name: str | None = None, context: Any = None) -> Branch:
        """Create a branch, and register it with the loop and with the open sagas, which end it if they fail."""
        # The default name uses this loop's counter. That of asyncio covers the whole process, so replays would differ.
        number = next(self._numbers)
        branch = Branch(self.branches, number, coroutine, loop=self, name=name or f"Task-{number}", context=context)
        self.branches.unfinished[branch] = None
        branch.add_done_callback(self.branches.on_done, context=contextvars.Context())
        for saga in SAGAS.get():
            saga.started.append(branch)
        return branch

    def track_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        self._generators[generator] = None

    def close_generators(self) -> bool:
        """Start to close the open async generators, as `asyncio.run` does. Return whether there were any."""
        started: list[Any] = list(self._generators)
        self._generators.clear()
        # A generator without a frame has finished. A running one is in use by a branch, so `aclose` would fail.
        suspended = [each for each in started if each.ag_frame is not None and not each.ag_running]
        for generator in suspended:
            self.finalize_generator(generator)
        return bool(suspended)

    def finalize_generator(self, generator: AsyncGenerator[Any, Any]) -> None:
        """Close an async generator in a new branch. Python also calls this hook when it frees an unfinished one."""
        if not self.is_closing:
            branch = self._start_branch(generator.aclose())
            branch.is_stopped = True  # Closing a generator is a cleanup, which an ending must not cancel.

    def get_task_factory(self) -> NoReturn:
        # Only anyio calls this. It cancels tasks in the order of memory addresses, which differs between replays.
        raise RuntimeError(
            "a workflow cannot use the task groups of anyio; use `asyncio.TaskGroup`, "
            "or call the library that uses them, such as Pydantic AI, in a step"
        )

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.is_closing and isinstance(error := context.get("exception"), Exception):
            log.error("%s", context["message"], exc_info=error)

    def close(self, run: Callable[[asyncio.Handle], None]) -> None:
        """Unwind the remaining tasks now. The garbage collector would run their cleanup outside the workflow.

        `run` executes one callback. A task may catch its cancellation and wait again, so this takes several rounds.
        """
        self.is_closing = True
        unwound: dict[Branch, None] = {}
        for _ in range(CLOSE_ROUNDS):
            if not self.branches.unfinished and not self.ready:
                break
            unwound |= self.branches.unfinished
            for task in list(self.branches.unfinished):
                task.cancel()
            for _ in range(len(self.ready)):
                if not (handle := self.ready.popleft()).cancelled():
                    run(handle)
        for task in self.branches.unfinished:  # These have survived every round.
            with contextlib.suppress(BaseException):
                task.get_coro().close()
        # An error keeps its frames alive, and with them any open generator, whose cleanup must also run now.
        for task in unwound:  # Reading each error also keeps asyncio from logging it.
            try:
                task.result()
            except BaseException as error:  # noqa: BLE001 - nothing waits for the task any more
                release_frames(error)


def _reject(_loop: object, method: str, *_args: object, **_kwargs: object) -> NoReturn:
    raise RuntimeError(f"a workflow cannot use threads or I/O (the event loop's `{method}`), {_IO_ADVICE}")


_REJECTED = {name: functools.partialmethod(_reject, name) for name in vars(asyncio.AbstractEventLoop) if name[0] != "_"}


class WorkflowLoop(_Loop, type("_Rejecting", (asyncio.AbstractEventLoop,), _REJECTED)):  # type: ignore[misc]
    """An event loop whose other methods raise an error."""


def reject_step() -> None:
    """Raise an error if the caller is an inline step, which can reach its workflow through a closure."""
    # Only the context of an inline step has an `origin`, which is the context of its workflow.
    if (context := current_or_none()) is not None and context.origin is not None:
        raise RuntimeError(
            f"step {context.handler} cannot use the handles, sagas, context or asyncio objects of its workflow, "
            "because a replay does not run the step again; pass it arguments, and act on its result in the body"
        )


def _create_set(items: Iterable[Any] = ()) -> Collection[Any]:
    """Return a list if `asyncio.as_completed` is the caller in a workflow, and otherwise a set.

    This function replaces the name `set` in `asyncio.tasks`. With a list, `as_completed` starts its coroutines in the
    given order, which is the same in every replay.
    """
    # Only `as_completed` and `wait` pass items. `wait` needs a real set, and its futures have stable hashes.
    if items and isinstance(asyncio._get_running_loop(), WorkflowLoop) and sys._getframe(1).f_code.co_name != "wait":
        return list(items)
    return set(items)


def _reject_io(event: str, _arguments: object, io_events: frozenset[str] = _IO_EVENTS) -> None:
    """Raise an error if a body causes an audit event for I/O. Log handlers and imports may still perform I/O."""
    # `io_events` is a parameter because Python clears this module's globals at exit, while the hook is still installed.
    if event not in io_events:
        return
    context = current_or_none()
    if context is None or context.workflow is None:
        return
    calling_packages = {find_package(frame) for frame, _ in traceback.walk_stack(sys._getframe())}
    if context.workflow.is_in_body and calling_packages.isdisjoint({"logging", "structlog", "importlib"}):
        advice = "; to signal a workflow, use `quorate.current().signal`" if event == "quorate.client" else ""
        raise RuntimeError(f"a workflow cannot perform I/O ({event}), {_IO_ADVICE}{advice}")


def _is_discarding_call(frame: FrameType) -> bool:
    """Return whether the application's frame is discarding the value of a call, as the statement `f()` does.

    In bytecode, that is a call instruction followed by `POP_TOP`, at which the frame is now. Code that frees a
    coroutine in another way, for example by dropping a list, may have left it unused on purpose.
    """
    names = [each.opname for each in dis.get_instructions(frame.f_code) if each.offset <= frame.f_lasti]
    is_call = len(names) > 1 and names[-2].startswith("CALL")
    return is_call and names[-1] == "POP_TOP" and is_application(frame)


def _report_unawaited(warn: Callable[[Any], None], coroutine: Any) -> None:
    """Replace Python's `warn` about a coroutine that was never awaited, so that the running body learns of it too."""
    if (context := current_or_none()) is not None and (body := context.workflow) is not None and body.is_in_body:
        body.on_unawaited(coroutine, is_statement=_is_discarding_call(sys._getframe(1)))
    # `warn` would name this function as the place of the mistake, so the warning is issued for the caller instead. If
    # Python has tracked the coroutine's creation (`cr_origin`), `warn` is better, because it shows that traceback.
    if coroutine.cr_origin is None:
        message = f"coroutine '{coroutine.__qualname__}' was never awaited"
        warnings.warn(message, RuntimeWarning, stacklevel=2, source=coroutine)
    else:
        warn(coroutine)


@functools.cache
def install_guards() -> None:
    """Patch Python to guard a body against I/O and common asyncio hazards. Other code is not affected."""
    sys.addaudithook(_reject_io)
    # This lets `WaitWatch` detect a body that waits for an asyncio lock, event or queue that other code has created.
    track_primitives()
    # `asyncio.as_completed` puts its coroutines into a set, and would start them in the order of their addresses.
    vars(asyncio.tasks)["set"] = _create_set
    # Python only warns of a missing `await`, after which a workflow would skip a sleep or a part of its work.
    if (warn := vars(warnings).get("_warn_unawaited_coroutine")) is not None:
        vars(warnings)["_warn_unawaited_coroutine"] = functools.partial(_report_unawaited, warn)
