"""What becomes of a task where no majority is reached: who may say so, and what follows from it.

Law: the task's own word counts first, then its handler's, then its queue's. What only a handler or queue says and the
task cannot bear is passed over; what the task itself says is kept or refused.
"""

from collections.abc import Sequence
from typing import Annotated, Literal, TypeVar

import msgspec

from quorate.scheduling.model.options import Compensation, IslandOptions, OnConflict, OnPartition

T = TypeVar("T")

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]


class IslandRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """What a task, a handler or a queue says of cuts. None: left open."""

    on_partition: OnPartition | None = None
    island: Literal["wait", "run"] | None = None
    on_conflict: OnConflict | None = None
    merge: Name | None = None


EMPTY_ISLAND_RULE = IslandRule()


class InvalidIslandRuleError(ValueError):
    """It contradicts itself. `field`: of the rule, or `compensate`."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(problem)
        self.field = field


def resolve_island_options(
    own: IslandRule, others: Sequence[IslandRule], undo: Compensation | None, *, idempotent: bool
) -> IslandOptions | None:
    """`others`: those that count where the task says nothing, the first before the second. `idempotent`: its handler
    bears to run twice. None: nobody says anything but the first words. Raises BadRule."""
    rules = (own, *others)
    may_run_twice = idempotent or undo is not None
    if own.island == "run" and not may_run_twice:
        problem = (
            "got `run`, and its handler is not declared idempotent: nothing keeps it from running here and there;"
            " declare `idempotent=True`, or say with `compensate` how it is undone"
        )
        raise InvalidIslandRuleError("island", problem)
    merge = _first_set([rule.merge for rule in rules])
    on_conflict: OnConflict = _first_set([rule.on_conflict for rule in rules]) or "keep_majority"
    if on_conflict == "merge" and merge is None:
        raise InvalidIslandRuleError("merge", "`on_conflict` is `merge`: name the handler that makes one result of two")
    if on_conflict == "compensate" and undo is None:
        raise InvalidIslandRuleError("compensate", "`on_conflict` is `compensate`: say how it is undone")
    if own.merge is not None and on_conflict != "merge":
        raise InvalidIslandRuleError("merge", f"it counts only if `on_conflict` is `merge`, which is `{on_conflict}`")
    made = IslandOptions(
        on_partition=_first_set([rule.on_partition for rule in rules]) or "stop",
        run=may_run_twice and _first_set([rule.island for rule in rules]) == "run",
        on_conflict=on_conflict,
        merge=merge or "" if on_conflict == "merge" else "",
        undo=undo,
    )
    return None if made == _DEFAULT_OPTIONS else made


def check_handler_rule(rule: IslandRule, *, idempotent: bool) -> None:
    """Of a handler. Raises BadRule."""
    if rule.island == "run" and not idempotent:
        raise InvalidIslandRuleError("island", "got `run` without `idempotent=True`: it may run here and there")
    _check_common(rule)


def check_queue_rule(rule: IslandRule) -> None:
    """Its `run` holds for those of its tasks that bear it. Raises BadRule."""
    _check_common(rule)


def _check_common(rule: IslandRule) -> None:
    if rule.on_conflict == "compensate":
        raise InvalidIslandRuleError(
            "on_conflict", "got `compensate`: how it is undone, each task says itself; say both there"
        )
    if (rule.on_conflict == "merge") != (rule.merge is not None):
        raise InvalidIslandRuleError(
            "merge", "`on_conflict: merge` and the name of the handler that merges belong together"
        )


def _first_set(said: Sequence[T | None]) -> T | None:
    return next((word for word in said if word is not None), None)


_DEFAULT_OPTIONS = IslandOptions()
