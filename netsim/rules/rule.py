"""The form in which rules are written.

A *contract* is a generator that describes one kind of command:

1. It runs up to its first `yield` before the command is applied, and yields the conditions for a rejection.
2. If the command was accepted, it receives the result, and updates the model. The events are not processed yet.
3. If it yields again, it continues after the events, and can check the new state.
"""

import re
from collections.abc import Callable, Generator
from typing import Any, ClassVar, NamedTuple, TypeVar

from quorate.consensus.protocol.commands import Done, StageTasks
from quorate.consensus.protocol.events import Event
from quorate.netsim.rules.model import Model, TaskModel
from quorate.netsim.scenario.violation import Violation
from quorate.scheduling.model.effects import Effect

Rejections = dict[str, bool | None]
"""For each rejection code, whether it applies. None permits the rejection without requiring it."""
Contract = Generator[Rejections | None, Done, None]
RECORDS_PER_ENTRY = 10
MethodT = TypeVar("MethodT", bound=Callable[[Any, Any], Contract])


class Effects(NamedTuple):
    """The side effects in a `Finish` or an `AppendJournal` of a current attempt. They count as a command."""

    task: TaskModel
    ops: list[Effect | StageTasks]
    append_number: int | None
    """The number of the journal write, or None if the effects are committed with a result."""


def contract(*commands: type) -> Callable[[MethodT], MethodT]:
    """Mark a method as a contract for some commands, for `Effects`, or for the `Expiry` of a log entry."""

    def mark(method: MethodT) -> MethodT:
        vars(method)["commands"] = commands
        return method

    return mark


def permitted_if(condition: object) -> bool | None:
    """Return the entry of `Rejections` for a rejection that is neither required nor forbidden under a condition."""
    return None if condition else False


def add_rejections(rejections: Rejections, more: Rejections) -> None:
    """Add further conditions. If both name a code, the stronger condition applies."""
    for code, applies in more.items():
        if applies is not False and not rejections.get(code):
            rejections[code] = applies


class Rule:
    """The rules for one subject. A *step* is one command, or the housekeeping between two commands."""

    guarantee: ClassVar[str]
    """What these rules check: a numbered guarantee, or the number of a feature."""
    _unchecked = 0

    def __init__(self, model: Model) -> None:
        self.model = model

    @classmethod
    def name(cls) -> str:
        return re.sub(r"\B(?=[A-Z])", "_", cls.__name__).lower()

    def on_event(self, event: Event) -> None:
        """Check an event. The state machine has already completed the step that has emitted it."""

    def after_step(self) -> None:
        """Check a step that has changed something. This must not take longer in a larger cluster."""

    def when_settled(self) -> None:
        """Check the whole state while no housekeeping is due. A large cluster is checked less often."""

    def is_turn(self, records: int) -> bool:
        """Return whether `when_settled` may examine this many records, so that its average cost stays constant."""
        is_turn = self._unchecked <= RECORDS_PER_ENTRY
        self._unchecked = records if is_turn else self._unchecked - RECORDS_PER_ENTRY
        return is_turn

    def require(self, condition: object, text: str, *values: object) -> None:
        """Raise `Violation` unless a condition holds. `text` has a `{}` for each of the values."""
        if not condition:
            raise self.violation(text.format(*values))

    def violation(self, text: str) -> Violation:
        return Violation(self.name(), f"{text} (log entry {self.model.store.now.index}, {self.guarantee})")
