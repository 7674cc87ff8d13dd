"""Decides whether the manual retry of a workflow is safe, and describes what it would do.

Invariant: without the operator's choice, a retry repeats no successful call that was not undone, and it overlooks no
call that the workflow has made after its error, nor a result or message that may depend on an undone call.
"""

from collections.abc import Iterable
from typing import Annotated, Final, Literal, NamedTuple

import msgspec

RetryFrom = Literal["failure", "start"]
"""The operator's choice of where a workflow continues."""
Obstacle = Literal["", "compensated", "interrupted", "signal_withdrawn", "journal_lost"]
"""Why an ended workflow can only start again, or "" if it can continue from its failure."""
OBSTACLE_DESCRIPTIONS: Final = {
    "compensated": "the failure handler has compensated",
    "interrupted": "the cleanup was interrupted",
    "signal_withdrawn": "a signal that the code had noticed has gone to another run",
    "journal_lost": "the journal and its signals have expired",
}
MAX_NAMED_CALLS = 8

CallName = Annotated[str, msgspec.Meta(max_length=200)]
CallNames = Annotated[tuple[CallName, ...], msgspec.Meta(max_length=MAX_NAMED_CALLS + 1)]
"""Sorted and distinct. A name beyond `MAX_NAMED_CALLS` only shows that there are more."""


class RetryPoint(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """The names of the calls that decide whether a workflow can be retried safely. A preview needs no journal."""

    call: CallName = ""
    """The first call that a saga has undone or that has failed, or "" if there is none."""
    repeats: CallNames = ()
    """The child workflows that a retry from the failure starts again, or whose risks the caller may not see."""
    after_error: CallNames = ()
    """The calls and replies that followed the error, other than compensations."""
    completed: CallNames = ()
    """The calls that may have taken effect, were not undone, and run again in a retry from the start."""
    kept: CallNames = ()
    """The successful calls and the messages that follow an undone call in its saga, and were not undone themselves.

    It also has the calls whose compensations were skipped. A retry from the failure keeps all of them.
    """
    expired: CallNames = ()
    """The child workflows that must start again, because the history no longer has their journals."""

    @property
    def is_safe(self) -> bool:
        """Whether a retry from the failure needs no choice."""
        return not (self.after_error or self.repeats or self.kept or self.expired)

    def including(self, child: "RetryPoint") -> "RetryPoint":
        """Add the risks of a child workflow that the retry continues."""
        return msgspec.structs.replace(
            self,
            repeats=select_names(self.repeats + child.repeats),
            after_error=select_names(self.after_error + child.after_error),
            kept=select_names(self.kept + child.kept),
            expired=select_names(self.expired + child.expired),
        )


class RetryEffect(NamedTuple):
    description: str
    """Continues the sentence "The retry would", as in "continue at `ship`"."""
    needs: RetryFrom | None = None
    """The choice that the operator must make first, if any. The description is then that of this choice."""
    from_start: str | None = None
    """If the retry needs the choice "failure", the description of the other choice."""


def select_names(names: Iterable[str]) -> CallNames:
    return tuple(sorted(set(names))[: MAX_NAMED_CALLS + 1])


def find_needed_choice(point: RetryPoint, obstacle: Obstacle, choice: RetryFrom | None) -> RetryFrom | None:
    """Return the choice without which a workflow cannot be retried, or None if the operator's `choice` suffices."""
    if obstacle:
        return None if choice == "start" else "start"
    return None if point.is_safe or choice else "failure"


def assess_retry(point: RetryPoint, obstacle: Obstacle, choice: RetryFrom | None) -> RetryEffect:
    """Return what the retry of a workflow would do, and whether the operator's `choice` allows that."""
    needs = find_needed_choice(point, obstacle, choice)
    if obstacle or choice == "start":
        return RetryEffect(_describe_start(point, obstacle), needs)

    description = f"continue at `{point.call}`" if point.call else "find no failed call to repeat, and replay the code"
    if point.after_error:
        description += f", although {_join(point.after_error)} ran after the error"
    if point.kept:
        description += f", and keep {_join(point.kept)}, which the saga has not undone"
    if point.repeats:
        description += f", and repeat {_join(point.repeats)}, which may not have been undone"
    if point.expired:
        description += f", and repeat all of {_join(point.expired)}, whose journal has expired"
    return RetryEffect(description, needs, _describe_start(point, obstacle) if needs else None)


def _describe_start(point: RetryPoint, obstacle: Obstacle) -> str:
    description = "start again"
    if obstacle:
        description += f", because {OBSTACLE_DESCRIPTIONS[obstacle]}"
    if point.completed:
        description += f", and repeat {_join(point.completed)}"
    return description


def _join(names: CallNames) -> str:
    *others, last = [f"`{name}`" for name in names]
    if len(names) > MAX_NAMED_CALLS:
        last = "other calls"
    return f"{', '.join(others)} and {last}" if others else last
