"""Commands for the work queue that the workers of a group share."""

import msgspec

from quorate.scheduling.model.task import Count, TaskId
from quorate.scheduling.model.types import FencingToken


class AddItems(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="add_items"):
    """Append JSON items to a group's work queue."""

    group: TaskId
    items: tuple[bytes, ...]


class TakeItem(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="take_item"):
    """Mark item `done` as complete (0 for none) and take the next item. A repeated command returns the same item.

    Result: `[number, JSON]`, `["", "wait"]` if the queue is empty, or `["", "closed"]` if no more items will arrive.
    """

    task: TaskId
    fence: FencingToken
    done: Count = 0
