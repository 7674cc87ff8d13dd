"""Record what the user's code does in a simulated test: its tasks, its steps and their external calls.

Invariant: arguments and results are not part of the run's digest, because they may be random, as `uuid4()` is.
"""

import dis
import functools
import re
import reprlib
from collections import Counter
from collections.abc import Mapping, Sequence
from types import CodeType

from quorate.netsim.world.world import World
from quorate.node.handlers.context import Context
from quorate.scheduling.model.handler import Handler
from quorate.scheduling.model.task import AttemptOutcome, Failed, Returned, Succeeded
from quorate.testing.attempt import VirtualContext

VALUE_CHARS = 80
EFFECT_OPCODES = ("CALL", "STORE_ATTR", "STORE_DEREF", "STORE_GLOBAL", "STORE_SLICE", "STORE_SUBSCR", "DELETE_")
"""The prefixes of the instructions with which a function can change something outside itself."""

_values = reprlib.Repr()
_values.maxstring = VALUE_CHARS
# Two calls often differ only in one field of a request, such as its idempotency key.
_values.maxdict = 16
_values.maxother = 4 * VALUE_CHARS

Fields = dict[str, str | int | float]


class ActivityLog:
    """Adds steps and external calls to the trace, and finds the code that has bypassed the fixture."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._runs: Counter[str] = Counter()
        """How often each task and step has started, by its `call_id`."""
        self._tries: set[tuple[str, int]] = set()
        self._possible_callers: set[str] = set()
        self._callers: set[str] = set()

    def list_repeated(self) -> set[str]:
        """Return the `call_id` of each task and step that has started more than once."""
        return {call for call, runs in self._runs.items() if runs > 1}

    def list_uninterrupted(self) -> list[str]:
        """Describe the tasks and steps that may have external effects, but have made no call through the fixture."""
        return sorted(self._possible_callers - self._callers)

    def note_start(self, context: Context, handler: Handler) -> None:
        assert isinstance(context, VirtualContext)
        self._runs[context.call_id] += 1
        code = getattr(handler.function, "__code__", None)
        if not handler.name.startswith("builtin.") and (code is None or _may_have_effects(code)):
            self._possible_callers.add(context.describe())

    def note_caller(self, context: VirtualContext) -> None:
        self._callers.add(context.describe())

    def record_step_start(self, context: Context, handler: Handler) -> None:
        self.note_start(context, handler)
        verb = "starts" if context.attempt == 1 else "retries"
        if (context.call_id, context.attempt) in self._tries:
            verb = "repeats"
        self._tries.add((context.call_id, context.attempt))
        self.record("step", context, what=f"{verb} step {context.handler} {_shorten(context.assignment.args)}")

    def record_step_end(self, context: Context, outcome: AttemptOutcome) -> None:
        if isinstance(outcome, Succeeded):
            result = f"returns {_shorten(outcome.result)}"
        elif isinstance(outcome, Failed):
            result = f"fails: {outcome.error.type}: {outcome.error.message}"
        else:
            result = f"is stopped: {outcome.reason}" if isinstance(outcome, Returned) else "is postponed"
        self.record("step_over", context, what=f"step {context.handler} {result}")

    def record(self, kind: str, context: Context | None, **details: str) -> Fields:
        """Add an event of a task, a step or the test, and return its fields so that the caller can complete them."""
        events = self._world.trace.events
        count = len(events)
        if isinstance(context, VirtualContext):
            self._world.record(kind, context.run.peer, task=context.task, fence=context.assignment.fence)
            details |= {"call": context.call_id, "step": "" if context.origin is None else context.handler}
        else:
            self._world.record(kind, task="")
        fields = events[-1].fields if len(events) > count else {}  # The trace may be full, or may store no events.
        fields.update(details)
        return fields


def format_value(value: object) -> str:
    return _values.repr(value)


def name_fake(function: object) -> str:
    """Return the name of a function, or the path of a mock, such as `bank.charge`."""
    if isinstance(function, functools.partial):
        return name_fake(function.func)
    if hasattr(function, "__qualname__"):
        return str(function.__qualname__).rpartition("<locals>.")[2]
    mock_name = re.search(r"^<\w+ name='(.+?)'", repr(function))
    return mock_name[1] if mock_name else type(function).__name__


def format_call(name: str, args: Sequence[object], kwargs: Mapping[str, object]) -> str:
    arguments = [*map(format_value, args), *(f"{key}={format_value(value)}" for key, value in kwargs.items())]
    return f"{name}({', '.join(arguments)})"


def _shorten(json: bytes) -> str:
    text = json[:VALUE_CHARS].decode(errors="ignore")
    return text if len(json) <= VALUE_CHARS else f"{text}..."


@functools.lru_cache(maxsize=1_024)
def _may_have_effects(code: CodeType) -> bool:
    """Return False for a function that only computes an expression, such as `price * quantity`."""
    return any(each.opname.startswith(EFFECT_OPCODES) for each in dis.get_instructions(code))
