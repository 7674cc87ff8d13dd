"""The items that a worker of a pool works through.

Law: what is asked for names the attempt's fence, so an attempt that is no longer the current one is given nothing.
While the bag is empty the worker asks again, ever more slowly, and its own peer answers without troubling the cluster.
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
    """What a worker needs of its context."""

    channel: RpcChannel

    @property
    def task(self) -> TaskId: ...
    @property
    def raw_fence(self) -> int: ...

    def sleep(self, seconds: float) -> bool: ...


def iter_work_items(context: WorkQueueContext) -> Iterator[Any]:
    """Raises NotDone when there is no bag, or the attempt is not the current one any more."""
    finished, pause_s = 0, MIN_BACKOFF_S
    while True:
        number, value = _take_item(context, finished)
        if number:
            yield msgspec.json.decode(value)
            finished, pause_s = int(number), MIN_BACKOFF_S
            continue
        finished = 0
        if value == "closed" or not context.sleep(pause_s):
            return
        pause_s = min(2 * pause_s, MAX_BACKOFF_S)


def _take_item(context: WorkQueueContext, finished: int) -> tuple[str, str]:
    """Asked until there is an answer: repeated, the same item is given."""
    while True:
        answer = context.channel.call(TakeItem(context.task, context.raw_fence, finished))
        if not isinstance(answer, Unknown):
            number, value = expect_success(answer)
            return number, value
        if not context.sleep(MAX_BACKOFF_S):
            raise OperationFailedError("stopped", "the attempt was told to stop while it waited for an item")
