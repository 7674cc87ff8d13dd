"""Resolve how a task behaves on an island (the minority side of a network partition).

Options on the task take precedence over those of its handler, which take precedence over those of its queue.

The option `island="run"` lets a task run without a quorum, so the task may run twice. If that is unsafe for a task, the
option is ignored when it is inherited from the handler or queue, and is an error when it is set on the task itself.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal, TypeVar

import msgspec

from quorate.scheduling.model.options import Compensation, OnConflict, OnPartition, PartitionOptions

T = TypeVar("T")

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]


class PartitionRule(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True, gc=False):
    """The network partition options of a task, handler or queue. None means that an option is unset."""

    on_partition: OnPartition | None = None
    """Whether a task that is running when its peer loses the quorum stops, finishes its attempt or continues."""
    island: Literal["wait", "run"] | None = None
    """Whether a task submitted in a minority partition waits for a quorum or runs there."""
    on_conflict: OnConflict | None = None
    """How to choose the result if the task ran on both sides of a network partition."""
    merge: Name | None = None
    """Name of the handler that combines both results if `on_conflict` is `merge`."""


class Partition(PartitionRule, frozen=True):
    """How a task behaves when a network partition cuts its peer off from the majority.

    An option that is None is inherited from the handler, and then from the queue.

    Attributes:
        on_partition: Whether a running attempt stops ("stop", the default), finishes ("finish") or is also retried
            without a quorum ("continue").
        island: Whether a task in a peer's outbox waits for a quorum ("wait", the default) or may run without one
            ("run").
        on_conflict: Which result to keep if the task ran on both sides. The default is "keep_majority".
        merge: Name of the handler that combines both results if `on_conflict` is "merge".
        compensate: The call that undoes a run on the minority side, such as `unbook.request("12")`. With
            `{"handler": name}`, it receives the task's own arguments.
    """

    compensate: Mapping[str, Any] | None = None


EMPTY_PARTITION_RULE = PartitionRule()


class InvalidPartitionRuleError(ValueError):
    """The network partition options contradict each other. `field` names the offending option."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(problem)
        self.field = field


def resolve_partition_options(
    task_rule: PartitionRule, defaults: Sequence[PartitionRule], compensation: Compensation | None, *, idempotent: bool
) -> PartitionOptions | None:
    """Merge a task's network partition options with its inherited defaults.

    Args:
        task_rule: Options set on the task.
        defaults: Inherited options, in order of precedence.
        compensation: The task's compensation, if any.
        idempotent: Whether the handler is safe to run twice.

    Returns:
        The merged options, or None if all of them have their built-in values.

    Raises:
        InvalidPartitionRuleError: The options contradict each other.
    """
    rules = (task_rule, *defaults)
    may_run_twice = idempotent or compensation is not None
    if task_rule.island == "run" and not may_run_twice:
        problem = (
            "`run` can execute the task on both sides of a partition, but its handler is not declared "
            "idempotent; declare `idempotent=True` or set `compensate`"
        )
        raise InvalidPartitionRuleError("island", problem)
    merge = _first_set([rule.merge for rule in rules])
    on_conflict: OnConflict = _first_set([rule.on_conflict for rule in rules]) or "keep_majority"
    if on_conflict == "merge" and merge is None:
        raise InvalidPartitionRuleError("merge", "a merge handler is required when `on_conflict` is `merge`")
    if on_conflict == "compensate" and compensation is None:
        raise InvalidPartitionRuleError("compensate", "a compensation is required when `on_conflict` is `compensate`")
    if task_rule.merge is not None and on_conflict != "merge":
        raise InvalidPartitionRuleError("merge", f"a merge handler requires `on_conflict: merge`, got `{on_conflict}`")
    options = PartitionOptions(
        on_partition=_first_set([rule.on_partition for rule in rules]) or "stop",
        run=may_run_twice and _first_set([rule.island for rule in rules]) == "run",
        on_conflict=on_conflict,
        merge=merge or "" if on_conflict == "merge" else "",
        compensation=compensation,
    )
    return None if options == _DEFAULT_OPTIONS else options


def check_handler_rule(rule: PartitionRule, *, idempotent: bool) -> None:
    """Raise `InvalidPartitionRuleError` if a handler's network partition options are inconsistent."""
    if rule.island == "run" and not idempotent:
        raise InvalidPartitionRuleError("island", "`run` requires `idempotent=True`, because the task may run twice")
    check_queue_rule(rule)


def check_queue_rule(rule: PartitionRule) -> None:
    """Validate a queue's options for network partitions.

    Unlike a handler, a queue can set `island="run"` (run without a quorum) without being declared idempotent. The
    setting is ignored for any task in the queue that is unsafe to run twice.
    """
    if rule.on_conflict == "compensate":
        raise InvalidPartitionRuleError(
            "on_conflict", "`compensate` can be set only on a task, together with its compensation"
        )
    if (rule.on_conflict == "merge") != (rule.merge is not None):
        raise InvalidPartitionRuleError("merge", "`on_conflict: merge` and a `merge` handler must be set together")


def _first_set(values: Sequence[T | None]) -> T | None:
    return next((value for value in values if value is not None), None)


_DEFAULT_OPTIONS = PartitionOptions()
