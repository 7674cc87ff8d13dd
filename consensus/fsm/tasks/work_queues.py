"""Shared work queues from which the workers of a `worker_pool` group take items.

Invariant: at most one running attempt holds an item, under its fencing token. The item is complete when that attempt
requests the next item or succeeds. If the attempt ends in any other way, the item returns to its original position.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.records.groups import GroupRecord, WorkItem
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks.fence_check import check_fence
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.work_queues import AddItems, TakeItem
from quorate.scheduling.model.task import Task, TaskId

ITEMS_MAX = 100_000
"""Maximum number of unfinished items in one work queue."""
ITEM_BYTES_MAX = 256 * 1024

WAIT, CLOSED = Done(["", "wait"]), Done(["", "closed"])


def add_items(store: Store, command: AddItems) -> Applied:
    group = store.groups.records.get(command.group)
    if group is None:
        return reject("not_found.group", group=command.group)
    if group.mode != "worker_pool":
        return reject("no_work_queue.group", field="id", group=group.id, mode=group.mode)
    if not group.open or group.phase != "running":
        return reject("group_closed.items", field="id", group=group.id)
    return validate_items(store, command.items, group.items - group.items_done) or enqueue_items(
        store, group, command.items
    )


def validate_items(store: Store, items: tuple[bytes, ...], queued: int) -> Refused | None:
    if queued + len(items) > ITEMS_MAX:
        return reject("too_many_items", field="items", limit=ITEMS_MAX, queued=queued)
    size = sum(map(len, items))
    if max(map(len, items), default=0) > ITEM_BYTES_MAX:
        return reject("too_large.item", field="items", limit=ITEM_BYTES_MAX)
    if store.live_bytes + size > store.bounds.live_bytes:
        return reject("too_many_bytes", limit=store.bounds.live_bytes)
    return None


def enqueue_items(store: Store, group: GroupRecord, items: tuple[bytes, ...]) -> Applied:
    """Append validated items to the group's work queue."""
    store.groups.touch(group.id)
    for value in items:
        group.items += 1
        item = WorkItem(group.id, group.items, value)
        store.items.put((group.id, item.number), item)
        store.attach_item(item)
    return Done()


def take_item(store: Store, command: TakeItem) -> Applied:
    """Mark a worker's previous item as done and give the worker the next one.

    If the request is a retry, return the item that the worker already holds.
    """
    task = check_fence(store, command.task, command.fence)
    if isinstance(task, Refused):
        return task
    group = store.groups.records.get(TaskId(task.options.group)) if task.options is not None else None
    if group is None or group.mode != "worker_pool":
        return reject("no_work_queue.task", field="task", task=task.id)
    held = store.group_index.taken.get(task.id)
    if held is not None and held == command.done:
        finish_item(store, task)
    elif held is not None:
        return _item_result(store.items.records[group.id, held])
    waiting = store.group_index.waiting.get(group.id)
    if not waiting:
        return WAIT if group.open else CLOSED
    number = waiting[0]
    item = store.items.records[group.id, number]
    store.items.touch((group.id, number))
    store.group_index.remove_item(item)
    item.worker = task.id
    store.group_index.add_item(item)
    return _item_result(item)


def _item_result(item: WorkItem) -> Done:
    return Done([str(item.number), item.value.decode("utf-8", "replace")])


def finish_item(store: Store, task: Task) -> None:
    """Mark the item held by the task's attempt, if any, as complete."""
    item = _held_item(store, task)
    if item is None:
        return
    store.groups.touch(item.group)
    store.groups.records[item.group].items_done += 1
    store.group_index.remove_item(item)
    store.items.drop((item.group, item.number))
    store.live_bytes -= len(item.value)


def requeue_item(store: Store, task: Task) -> None:
    """Put the item that a worker task was processing, if any, back at its original position in the work queue."""
    item = _held_item(store, task)
    if item is None:
        return
    store.items.touch((item.group, item.number))
    store.group_index.remove_item(item)
    item.worker = TaskId("")
    store.group_index.add_item(item)


def _held_item(store: Store, task: Task) -> WorkItem | None:
    number = store.group_index.taken.get(task.id)
    if number is None or task.options is None:
        return None
    return store.items.records[TaskId(task.options.group), number]


def drop_one(store: Store, group: GroupRecord) -> bool:
    """Delete one remaining item of an ended group. Return False if the queue is empty."""
    waiting = store.group_index.waiting.get(group.id)
    if not waiting:
        return False
    item = store.items.records[group.id, waiting[-1]]
    store.group_index.remove_ended(group)
    store.group_index.remove_item(item)
    store.group_index.add_ended(group)
    store.items.drop((group.id, item.number))
    store.live_bytes -= len(item.value)
    return True


APPLY: dict[type, Callable[[Store, Any], Applied]] = {AddItems: add_items, TakeItem: take_item}
