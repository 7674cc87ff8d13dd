"""Iterate over the shared work queue of a worker-pool group.

While the queue is empty, the worker polls with exponential backoff. The local peer answers those polls without writing
to the log.

Invariant: every request carries the attempt's fencing token, so a stale attempt receives no items.
"""

from collections.abc import Iterator
from typing import Any, Protocol

import msgspec

from quorate.consensus.protocol.commands import TakeItem, Unknown
from quorate.node.handlers.rpc import OperationFailedError, RpcChannel, expect_success
from quorate.scheduling.model.task import TaskId

MIN_BACKOFF_S = 0.02
MAX_BACKOFF_S = 0.5


class WorkQueueContext(Protocol):
    """The part of `Context` that the work queue uses."""

    channel: RpcChannel

    @property
    def task(self) -> TaskId: ...
    @property
    def raw_fence(self) -> int: ...

    def sleep(self, seconds: float) -> bool: ...


def iter_work_items(context: WorkQueueContext) -> Iterator[Any]:
    """Yield work items. Raises OperationFailedError if the task has no work queue or the attempt is stale."""
    finished, backoff_s = 0, MIN_BACKOFF_S
    while True:
        number, value = _take_item(context, finished)
        if number:
            yield msgspec.json.decode(value)
            finished, backoff_s = int(number), MIN_BACKOFF_S
            continue
        finished = 0
        if value == "closed" or not context.sleep(backoff_s):
            return
        backoff_s = min(2 * backoff_s, MAX_BACKOFF_S)


def _take_item(context: WorkQueueContext, finished: int) -> tuple[str, str]:
    """Take the next item from the work queue, retrying if the request times out.

    Retrying cannot skip an item, because a repeated request returns the same one.
    """
    while True:
        response = context.channel.call(TakeItem(context.task, context.raw_fence, finished))
        if not isinstance(response, Unknown):
            number, value = expect_success(response)
            return number, value
        if not context.sleep(MAX_BACKOFF_S):
            raise OperationFailedError("stopped", "the attempt was stopped while waiting for a work item")
