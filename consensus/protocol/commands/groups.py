"""What is asked of groups of tasks."""

import msgspec

from quorate.consensus.protocol.commands.tasks import FinishedDependency, RetryTask
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.task import Count, NewTask, TaskId


class SubmitGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="submit_group"):
    """A group with its first tasks, all or none. `looked_at`, `found`: as in Submit.

    Done value: the id of the group, or of the first one with that key.
    """

    group: NewGroup
    tasks: tuple[NewTask, ...]
    lookup_index: Count = 0
    found: tuple[FinishedDependency, ...] = ()
    items: tuple[bytes, ...] = ()
    """JSON: the first ones of a worker pool's bag."""


class CancelGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="cancel_group"):
    """Whatever lives is cancelled; of a saga, what was done is undone then."""

    group: TaskId
    reason: str = ""


class CloseGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close_group"):
    """Nothing more is added from outside: it ends when all members have."""

    group: TaskId


class RetryGroup(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="retry_group"):
    """A fresh round for members that failed or were cancelled, in the order given. Each is decided alone.

    Done value: for each "", or why it was refused.
    """

    group: TaskId
    retries: tuple[RetryTask, ...]


class ResumeSaga(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="resume_saga"):
    """A person has looked at a parked saga. `resolved`: the step is undone, go on with the next; otherwise its
    compensation is tried again."""

    group: TaskId
    resolved: bool
