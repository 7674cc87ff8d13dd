"""Resolve how a task behaves on an island (the minority side of a network partition).

Options on the task take precedence over those of its handler, which take precedence over those of its queue.

The option `island="run"` lets a task run without a quorum, so the task may run twice. If that is unsafe for a task, the
option is ignored when it is inherited from the handler or queue, and is an error when it is set on the task itself.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any, Literal

import msgspec

from quorate.scheduling.model.options import (
    Compensation,
    InvalidOptionError,
    OnConflict,
    OnPartition,
    PartitionOptions,
    non_default_fields,
)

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
    """How a task behaves when a network partition cuts its peer off from the majority (provisional).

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
        InvalidOptionError: The options contradict each other.
    """
    rule = EMPTY_PARTITION_RULE
    for given in reversed((task_rule, *defaults)):
        rule = msgspec.structs.replace(rule, **non_default_fields(given, EMPTY_PARTITION_RULE))
    may_run_twice = idempotent or compensation is not None
    if task_rule.island == "run" and not may_run_twice:
        problem = "`run` can execute the task on both sides of a partition, but its handler is not declared idempotent"
        raise InvalidOptionError("island", f"{problem}; declare `idempotent=True` or set `compensate`")
    on_conflict = rule.on_conflict or "keep_majority"
    if on_conflict == "merge" and rule.merge is None:
        raise InvalidOptionError("merge", "a merge handler is required when `on_conflict` is `merge`")
    if on_conflict == "compensate" and compensation is None:
        raise InvalidOptionError("compensate", "a compensation is required when `on_conflict` is `compensate`")
    if task_rule.merge is not None and on_conflict != "merge":
        raise InvalidOptionError("merge", f"a merge handler requires `on_conflict: merge`, got `{on_conflict}`")
    may_run = may_run_twice and rule.island == "run"
    merge = rule.merge if on_conflict == "merge" else None
    options = PartitionOptions(rule.on_partition or "stop", may_run, on_conflict, merge or "", compensation)
    return None if options == PartitionOptions() else options


def check_partition_rule(rule: PartitionRule, *, may_run_twice: bool = True) -> None:
    """Raise `InvalidOptionError` if the partition options of a handler or queue are inconsistent.

    Unlike a handler, a queue can set `island="run"` (run without a quorum) without being declared idempotent. The
    setting is ignored for any task in the queue that is unsafe to run twice.
    """
    if rule.island == "run" and not may_run_twice:
        raise InvalidOptionError("island", "`run` requires `idempotent=True`, because the task may run twice")
    if rule.on_conflict == "compensate":
        raise InvalidOptionError(
            "on_conflict", "`compensate` can be set only on a task, together with its compensation"
        )
    if (rule.on_conflict == "merge") != (rule.merge is not None):
        raise InvalidOptionError("merge", "`on_conflict: merge` and a `merge` handler must be set together")
