"""Commands for task groups and sagas."""

import msgspec

from quorate.consensus.protocol.commands.tasks import FinishedDependency, RetryTask
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.task import Count, NewTask, TaskId


class SubmitGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="submit_group"):
    """Atomically create a group and its initial tasks. See `Submit` for `lookup_index` and `found`.

    Result: the ID of the group, or of the existing group with the same idempotency key.
    """

    group: NewGroup
    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()
    items: tuple[bytes, ...] = ()
    """The initial JSON items of a worker pool's work queue."""


class CancelGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cancel_group"):
    """Cancel a group's unfinished tasks. A saga then compensates its completed steps."""

    group: TaskId
    reason: str = ""


class CloseGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close_group"):
    """Stop clients from adding work to a task group. The group ends once all of its tasks have ended."""

    group: TaskId


class RetryGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="retry_group"):
    """Retry the failed or cancelled tasks of a group in the given order. One rejection does not affect the others.

    Result: for each task, "" if it was retried and otherwise a rejection code.
    """

    group: TaskId
    retries: tuple[RetryTask, ...]


class ResumeSaga(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resume_saga"):
    """Resume a saga whose compensation failed. If `resolved` is true, skip that compensation; otherwise retry it."""

    group: TaskId
    resolved: bool
