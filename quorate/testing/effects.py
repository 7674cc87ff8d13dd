"""Simulated calls from handlers to external systems, and the side effects that they record.

Invariants:
- A call has latency in both directions and executes exactly once, even if the caller dies or freezes while it is in
  flight.
- Effects are recorded in order, each with the attempt that caused it.
"""

import difflib
import inspect
import threading
import warnings
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, NamedTuple, ParamSpec, TypeVar, cast

from quorate.errors import QuorateError
from quorate.netsim.world.world import World
from quorate.node.handlers.context import current_or_none
from quorate.testing.activity import ActivityLog, format_call, format_value, name_fake
from quorate.testing.attempt import VirtualContext
from quorate.testing.crashes import CrashPoints, calling_line
from quorate.testing.lockstep import WrongThreadError

P = ParamSpec("P")
R = TypeVar("R")

LATENCY_S = (0.001, 0.05)
"""Default range of the one-way latency."""
EFFECTS_MAX = 100_000
TYPO_SIMILARITY = 0.75
"""The similarity (difflib ratio) above which an unknown side effect name counts as a misspelling of a recorded one."""


class Effect(NamedTuple):
    """A recorded side effect. If the test itself caused it, `task`, `attempt`, `fence` and `peer` are empty or 0.

    Attributes:
        at: Virtual time in seconds.
        name: Name of the effect.
        data: Values recorded with it.
        task: ID of the task that caused it.
        attempt: Attempt number.
        fence: Fencing token of the attempt.
        peer: Peer that ran the attempt.
    """

    at: float
    name: str
    data: Mapping[str, Any]
    task: str
    attempt: int
    fence: int
    peer: str

    def __repr__(self) -> str:
        data = ", ".join(f"{name}={value!r}" for name, value in self.data.items())
        caller = f" by attempt {self.attempt} on {self.peer}" if self.task else ""
        return f"<{self.at:.3f} {self.name}({data}){caller}>"


Action = Callable[[Effect], object]


class TooManyEffectsError(QuorateError, RuntimeError):
    """A test recorded too many side effects, which usually means that a handler is looping."""


class UnknownEffectError(QuorateError, LookupError):
    """The side effect name passed to `cluster.when` appears to be misspelled."""


class MissingEffectWarning(UserWarning):
    """The side effect named in a `cluster.when` call never occurred, so the action registered for it did not run."""


class _Finished(NamedTuple):
    """The result of an async fake. It becomes a coroutine only if its caller survives to await it."""

    value: object

    async def wait(self) -> object:
        return self.value


def _run_coroutine(coroutine: Coroutine[Any, Any, R], name: str) -> R:
    """Run an async fake to its end without an event loop."""
    try:
        while coroutine.send(None) is None:  # `asyncio.sleep(0)` yields None.
            pass
    except StopIteration as end:
        return cast(R, end.value)
    except RuntimeError as error:
        if "no running event loop" not in str(error):
            raise
    coroutine.close()
    raise TypeError(f"the async fake {name} must not wait for time or I/O; set `cluster.latency` to make it slow")


class ExternalSystems:
    """Simulates calls from handlers to external services, and records their side effects."""

    def __init__(self, world: World, crashes: CrashPoints, activity: ActivityLog) -> None:
        self.effects: list[Effect] = []
        self.latency_s = LATENCY_S
        self._world = world
        self._crashes = crashes
        self._activity = activity
        self._entropy = world.stream("outside")
        self._thread = threading.get_ident()
        self._turn = threading.RLock()
        self._current_caller: VirtualContext | None = None
        """The attempt whose external call is executing."""
        self._actions: dict[str | None, list[Action]] = {}

    def call(self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call `function`, adding simulated network latency if the caller is a handler rather than the test itself."""
        context = self._caller()
        if context is None:
            return function(*args, **kwargs)
        result: Future[R] = Future()
        where = f"the effect {name} at {calling_line()}, in {context.describe()}"

        def arrive() -> None:
            if self._crashes.reach(context.run.peer, f"before {where}"):
                return
            self._current_caller = context
            try:
                result.set_result(function(*args, **kwargs))
            except Exception as error:  # noqa: BLE001 - the caller receives every exception
                result.set_exception(error)
            finally:
                self._current_caller = None
            self._crashes.reach(context.run.peer, f"after {where}")
            self._world.after(self._entropy.between(*self.latency_s), context.run.wake)

        context.run.check_may_act()
        self._activity.note_caller(context)
        self._world.after(self._entropy.between(*self.latency_s), arrive)
        context.notifier.wait_until(result.done, None)
        return result.result()

    def call_fake(self, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Like `call`, but also record a handler's call, with its arguments and its outcome, for the transcript."""
        name = name_fake(function)
        line = calling_line()

        def run() -> R:
            if self._current_caller is None:
                return function(*args, **kwargs)
            call = f"{format_call(name, args, kwargs)} at {line}"
            if self._current_caller.run.is_dead:
                call += ", sent before its peer died,"
            fields = self._activity.record("call", self._current_caller, what=call)
            try:
                result = value = function(*args, **kwargs)
                # The effect of an async fake must take place now, or the crash point after it would precede it.
                if inspect.iscoroutine(result):
                    value = _run_coroutine(result, name)
            except Exception as error:
                fields["what"] = f"{call} raises {format_value(error)}"
                raise
            fields["what"] = f"{call} returns {format_value(value)}"
            return cast(R, _Finished(value)) if inspect.iscoroutine(result) else result

        result = self.call(name, run)
        return cast(R, result.wait()) if isinstance(result, _Finished) else result

    def effect(self, name: str, data: Mapping[str, Any]) -> None:
        """Record a side effect, such as a payment, and run the callbacks that `cluster.when` registered for it."""
        if len(self.effects) >= EFFECTS_MAX:
            raise TooManyEffectsError(f"cannot record {name!r} after {EFFECTS_MAX:,} effects; is a handler looping?")
        caller = self._current_caller
        origin = ("", 0, 0, "") if caller is None else (caller.task, caller.attempt, caller.fence, caller.run.peer)
        effect = Effect(self._world.now, name, dict(data), *origin)
        self.effects.append(effect)
        details = " ".join(f"{field}={value!r}" for field, value in data.items())
        self._activity.record("effect", caller, what=f"{name} {details}".rstrip())
        for action in (*self._actions.pop(name, ()), *self._actions.pop(None, ())):
            action(effect)

    def when(self, name: str | None, action: Action) -> None:
        """Run `action` once, when the next side effect with this name is recorded. None matches any name."""
        self._actions.setdefault(name, []).append(action)

    def unmet(self) -> list[str]:
        """Return the side effect names that the test passed to `cluster.when` but that were never recorded."""
        waiting = {name for name in self._actions if name is not None}
        return sorted(waiting - {effect.name for effect in self.effects})

    def check_actions(self) -> None:
        """Warn about each side effect that was named in a `when` call but never occurred.

        If the name looks like a misspelling of a recorded one, raise `UnknownEffectError` instead.
        """
        recorded = sorted({effect.name for effect in self.effects})
        for name in self.unmet():
            del self._actions[name]  # Each name is reported only once.
            problem = f"cluster.when({name!r}, ...): the effect never occurred"
            if similar := difflib.get_close_matches(name, recorded, n=1, cutoff=TYPO_SIMILARITY):
                raise UnknownEffectError(f"{problem}; did you mean {similar[0]!r}?")
            others = ", ".join(map(repr, recorded)) or "nothing"
            warnings.warn(f"{problem}; recorded effects: {others}", MissingEffectWarning, stacklevel=2)

    def require_test_thread(self, operation: str) -> None:
        """Raise `WrongThreadError` if a handler calls `operation`, which is reserved for the test's own thread."""
        if self._current_caller is None and self._caller() is not None:
            raise WrongThreadError(
                f"{operation} cannot be called inside a handler; call it from the test or through "
                "cluster.call_external(...)"
            )

    def _caller(self) -> VirtualContext | None:
        """Return the calling handler's context, or None on the test's thread."""
        context = self.handler_context()
        if context is None and threading.get_ident() != self._thread:
            raise WrongThreadError(
                "only the test and its handlers may use a simulated cluster; threads that a handler "
                "starts do not run in virtual time, so replace them with fakes"
            )
        return context

    def handler_context(self) -> VirtualContext | None:
        """Return the calling handler's context, or None if the caller is not a handler."""
        context = current_or_none()
        has_turn = isinstance(context, VirtualContext) and context.run.is_current  # A test mode lends it this thread.
        if threading.get_ident() == self._thread and not has_turn:
            return None
        if context is not None and context.workflow is not None and context.workflow.is_in_body:
            raise RuntimeError(
                f"the body of the workflow {context.handler} cannot use a client or an external system, because every "
                "replay would repeat the call; move it into a @quorate.step or a task; "
                "to signal a workflow, use `quorate.current().signal`"
            )
        return context if isinstance(context, VirtualContext) else None

    @contextmanager
    def as_test_thread(self) -> Iterator[None]:
        """Let the calling thread act as the test's thread. Raise `WrongThreadError` if another one is doing so."""
        if not self._turn.acquire(blocking=False):
            raise WrongThreadError(
                "another thread is advancing this simulated cluster; use it from one thread at a time, and not from "
                "threads that a handler starts"
            )
        previous = self._thread
        self._thread = threading.get_ident()
        try:
            yield
        finally:
            self._thread = previous
            self._turn.release()
