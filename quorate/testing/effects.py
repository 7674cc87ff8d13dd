"""What handlers do to the world outside the cluster, as a test sees it.

Laws:
- A call travels there, happens once, at one moment, and its answer travels back. Whoever sent it may die or be frozen
  meanwhile: what is on its way still happens.
- Whatever happened is an `Effect`, in order, with the attempt that asked for it.
"""

import difflib
import threading
import warnings
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from typing import Any, NamedTuple, ParamSpec, TypeVar

from quorate.netsim.world.world import World
from quorate.node.handlers.context import NoContextError, current
from quorate.testing.attempt import VirtualContext
from quorate.testing.lockstep import WrongThreadError

P = ParamSpec("P")
R = TypeVar("R")

LATENCY_S = (0.001, 0.05)
"""Of each way."""
EFFECTS_MAX = 100_000
TYPO_SIMILARITY = 0.75
"""How much two names have in common of which one is taken for the other misspelt (difflib's ratio)."""


class Effect(NamedTuple):
    """at: virtual seconds. facts: as given. task, attempt, fence, peer: who did it; "" and 0 for the test itself."""

    at: float
    name: str
    data: Mapping[str, Any]
    task: str
    attempt: int
    fence: int
    peer: str

    def __repr__(self) -> str:
        facts = ", ".join(f"{name}={value!r}" for name, value in self.data.items())
        by = f" by attempt {self.attempt} on {self.peer}" if self.task else ""
        return f"<{self.at:.3f} {self.name}({facts}){by}>"


Action = Callable[[Effect], object]


class TooManyEffectsError(RuntimeError):
    """A handler that repeats itself without end."""


class UnknownEffectError(LookupError):
    """An action waits for an effect of a name that nothing has, but for a little: it is misspelt."""


class MissingEffectWarning(UserWarning):
    """An action waited for an effect that did not happen in this run: what it was to try out was not tried."""


class ExternalSystems:
    """record: told of each effect, at its moment."""

    def __init__(self, world: World, record: Callable[[Effect], None]) -> None:
        self.effects: list[Effect] = []
        self.latency_s = LATENCY_S
        self._world = world
        self._record = record
        self._entropy = world.stream("outside")
        self._thread = threading.get_ident()
        self._current_caller: VirtualContext | None = None
        """For whom something happens at this moment."""
        self._actions: dict[str | None, list[Action]] = {}

    def call(self, do: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """`do(...)` at the moment the call arrives; raises what it raises. From the test itself: here and now. Raises
        WrongThread."""
        context = self._caller()
        if context is None:
            return do(*args, **kwargs)
        answer: Future[R] = Future()

        def arrive() -> None:
            with self._on_behalf_of(context):
                try:
                    answer.set_result(do(*args, **kwargs))
                # Whatever it raises is the caller's.
                except Exception as error:  # noqa: BLE001
                    answer.set_exception(error)
            self._world.after(self._one_way_latency_s(), context.wake)

        context.check_may_act()
        self._world.after(self._one_way_latency_s(), arrive)
        context.notifier.wait_until(answer.done, None)
        return answer.result()

    def effect(self, name: str, facts: Mapping[str, Any]) -> None:
        """Happens now, for whoever acts. Raises TooManyEffects."""
        if len(self.effects) >= EFFECTS_MAX:
            raise TooManyEffectsError(
                f"{EFFECTS_MAX:,} effects were recorded, the last is {name!r}: does a handler repeat?"
            )
        by = self._current_caller
        who = ("", 0, 0, "") if by is None else (by.task, by.attempt, by.fence, by.peer)
        effect = Effect(self._world.now, name, dict(facts), *who)
        self.effects.append(effect)
        self._record(effect)
        for action in (*self._actions.pop(name, ()), *self._actions.pop(None, ())):
            action(effect)

    def when(self, name: str | None, action: Action) -> None:
        """At the next effect of that name (None: of any), in the moment it has happened, once."""
        self._actions.setdefault(name, []).append(action)

    def unmet(self) -> list[str]:
        """What actions wait for and no effect of this run was called."""
        waiting = {name for name in self._actions if name is not None}
        return sorted(waiting - {effect.name for effect in self.effects})

    def check_actions(self) -> None:
        """No action waits for a name that no effect of this run had. Raises UnknownEffect where one is called nearly
        so, warns NeverHappened where none is.
        """
        happened = sorted({effect.name for effect in self.effects})
        waiting = self.unmet()
        for name in waiting:
            del self._actions[name]  # told once
        for name in waiting:
            near = difflib.get_close_matches(name, happened, n=1, cutoff=TYPO_SIMILARITY)
            if near:
                raise UnknownEffectError(
                    f"cluster.when({name!r}, ...): there was no such effect, but {near[0]!r} was; is it misspelt?"
                )
            others = ", ".join(map(repr, happened)) or "nothing"
            warnings.warn(
                f"cluster.when({name!r}, ...): there was no such effect in this run; what happened was: {others}",
                MissingEffectWarning,
                stacklevel=2,
            )

    def require_test_thread(self, what: str) -> None:
        """Raises WrongThread unless the test itself calls, or something outside acts."""
        if self._current_caller is None and self._caller() is not None:
            raise WrongThreadError(
                f"{what} was called inside a handler, where time cannot pass twice; it can be reached by"
                " cluster.outside(...), which does it from outside"
            )

    def _caller(self) -> VirtualContext | None:
        """Whose code calls: a handler, or (None) the test, or what acts outside."""
        if threading.get_ident() == self._thread:
            return None
        try:
            context = current()
        except NoContextError:
            context = None
        if not isinstance(context, VirtualContext):
            raise WrongThreadError(
                "a simulated cluster is used by the test and by its handlers; this thread is neither (one that a"
                " handler started runs beside virtual time: start none, or fake what needs it)"
            )
        return context

    @contextmanager
    def _on_behalf_of(self, context: VirtualContext) -> Iterator[None]:
        self._current_caller = context
        try:
            yield
        finally:
            self._current_caller = None

    def _one_way_latency_s(self) -> float:
        low, high = self.latency_s
        return low + (high - low) * self._entropy.random()
