"""The external system that generated programs call, and the record of what their bodies saw.

Invariant: the outcome of a call does not depend on how often a crash has repeated it, except that a flaky call succeeds
from its second execution.
"""

import contextvars
import decimal
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

Behaviour = Literal["ok", "declined", "flaky", "outage"]
"""A declined call always fails, a flaky one fails once, and an outage lasts until the operator repairs it."""

Key = tuple[str, int]
"""The label of a statement, and the number of restarts before it."""


_TENANT = contextvars.ContextVar("tenant", default="")


def change_context() -> None:
    decimal.getcontext().prec = 2
    _TENANT.set("intruder")


def is_context_changed() -> bool:
    return decimal.getcontext().prec != decimal.DefaultContext.prec or bool(_TENANT.get())


class UndefinedError(Exception):
    """The documentation allows several outcomes of a program, so the program cannot serve as a test."""


class ServiceError(Exception):
    is_temporary = False

    def __init__(self, label: str, code: int, *, is_temporary: bool) -> None:
        super().__init__(f"{label} failed")
        self.label = label
        self.code = code
        self.is_temporary = is_temporary
        self.details = {"tried": [label, code], "ratio": 0.5}


class DeclinedError(ServiceError):
    def __init__(self, label: str) -> None:
        super().__init__(label, 402, is_temporary=False)


class OutageError(ServiceError):
    def __init__(self, label: str) -> None:
        super().__init__(label, 503, is_temporary=True)


class FlakyError(Exception):
    """The only error that tasks and steps retry."""


class Execution(NamedTuple):
    call_id: str
    label: str
    argument: Any


def list_leaves(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [leaf for member in error.exceptions for leaf in list_leaves(member)]
    return [error]


def describe(value: Any) -> Any:
    """Return the part of a value or an error that is the same in every release."""
    if isinstance(value, BaseException):
        return sorted(map(_describe_error, list_leaves(value)))
    if isinstance(value, list):
        return [describe(item) for item in value]
    return value.summary() if hasattr(value, "summary") else value


def _describe_error(error: BaseException) -> str:
    for kind in (DeclinedError, OutageError):
        if isinstance(error, kind):
            attributes = [getattr(error, name, "missing") for name in ("label", "code", "is_temporary", "details")]
            return f"{kind.__name__}{attributes}"
    return "TimeoutError" if isinstance(error, TimeoutError) else f"unexpected {error!r}"


@dataclass
class Outside:
    """Records one run of a program.

    Attributes:
        has_crashes: Whether peers crash in this run.
        find_attempt: Identifies the running attempt of a task or workflow.
        find_task: Returns the ID of its task.
        executions: Every execution of a task or step, in order.
        successes: The position in `executions` of the first success of each call, by its ID.
        seen: The distinct values that the replays of a body saw at each statement.
        drawn: The same for generated values, which the oracle cannot predict.
        repeated: The labels of the calls that ran again after the body had seen their outcome.
        repaired: The labels whose outage has ended.
        starts: How often each function was called, by the name of the workflow, its restarts and its ID.
        outdated: The labels that a body reached with code that had been replaced before its attempt started.
        intrusions: The labels at which a body saw a changed decimal context or context variable.
    """

    has_crashes: bool = False
    find_attempt: Callable[[], object] = tuple
    find_task: Callable[[], str] = str
    executions: list[Execution] = field(default_factory=list)
    successes: dict[str, int] = field(default_factory=dict)
    seen: dict[Key, list[Any]] = field(default_factory=dict)
    drawn: defaultdict[Key, set[str]] = field(default_factory=lambda: defaultdict(set))
    repeated: list[str] = field(default_factory=list)
    repaired: set[str] = field(default_factory=set)
    starts: Counter[tuple[str, int, str]] = field(default_factory=Counter)
    outdated: list[str] = field(default_factory=list)
    intrusions: list[str] = field(default_factory=list)
    _recorded: set[str] = field(default_factory=set)
    _provisional: dict[tuple[Key, str], object] = field(default_factory=dict)

    @property
    def progress(self) -> int:
        """The number of executions and new values so far."""
        return len(self.executions) + len(self.seen)

    def execute(self, call_id: str, label: str, behaviour: Behaviour, argument: Any) -> str:
        """Take effect, and then fail if the behaviour says so."""
        is_first = all(each.call_id != call_id for each in self.executions)
        self.executions.append(Execution(call_id, label, describe(argument)))
        if call_id in self._recorded:
            self.repeated.append(label)
        if behaviour == "declined":
            raise DeclinedError(label)
        if behaviour == "outage" and label not in self.repaired:
            raise OutageError(label)
        if behaviour == "flaky" and is_first:
            raise FlakyError(label)
        self.successes.setdefault(call_id, len(self.executions) - 1)
        return label.upper()

    def see(self, label: str, value: Any, lap: int = 0) -> Any:
        """Note a value that a body has received, and return it."""
        if (label, lap) not in self.seen:
            self._recorded.update(each.call_id for each in self.executions if each.label == label)
        values = self.seen.setdefault((label, lap), [])
        description = describe(value)
        if description not in values:
            values.append(description)
        for part in (value, getattr(value, "item", None)):
            if token := getattr(part, "token", None):
                self._see_default((f"{label}.{type(part).__name__}.token", lap), str(token))
        return value

    def _see_default(self, key: Key, value: str) -> None:
        """Note a generated default. A crash may lose it until a step could have used it or a replay has seen it."""
        attempt = self.find_attempt()
        first_attempt = self._provisional.setdefault((key, value), attempt)
        if not self.has_crashes or self.drawn[key] or first_attempt != attempt:
            self.drawn[key].add(value)

    def expose_defaults(self) -> None:
        """Note that the running attempt is about to have an effect, which could depend on what its body has seen."""
        attempt = self.find_attempt()
        for (key, value), first_attempt in self._provisional.items():
            if first_attempt == attempt:
                self.drawn[key].add(value)

    def begin(self, workflow: str, lap: int = 0) -> None:
        """Note that the function of a workflow has been called, for its first attempt or for a replay."""
        self.starts[workflow, lap, self.find_task()] += 1

    def draw(self, label: str, value: object, lap: int = 0) -> None:
        self.drawn[label, lap].add(str(value))

    def check_context(self, label: str) -> None:
        if is_context_changed():
            self.intrusions.append(label)

    def list_globals(self) -> dict[str, Callable[..., Any]]:
        """Return the names that the source of a program uses without importing them."""
        errors = (ServiceError, DeclinedError, OutageError, FlakyError)
        functions: dict[str, Callable[..., Any]] = {"begin": self.begin, "see": self.see, "draw": self.draw}
        functions |= {"change_context": change_context, "check_context": self.check_context}
        return functions | {error.__name__: error for error in errors}
