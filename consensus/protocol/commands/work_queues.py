"""What is asked of the bag of items that the workers of a group share."""

import msgspec

from quorate.scheduling.model.task import Count, TaskId


class AddItems(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="add_items"):
    """JSON values, behind those that are there."""

    group: TaskId
    items: tuple[bytes, ...]


class TakeItem(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="take_item"):
    """A worker's attempt has done with item `done` (0: with none) and wants the next. Asked again it is given the same.

    Done value: `[number, JSON]`; `["", "wait"]` while there is none; `["", "closed"]` when there will be none.
    """

    task: TaskId
    fence: Count
    done: Count = 0
