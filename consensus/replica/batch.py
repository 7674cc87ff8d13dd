"""Group commit: operations that reach the leader during one disk flush share the next log entry.

Applying an entry blocks the event loop of every peer, so entries are limited by work as well as by size. One unit of
work is one operation, or one task that an operation creates, claims or ends.

Invariants:

- The batch is bounded by work and size. Session commands, task completions and lock releases have reserved capacity, so
  a flood of submissions cannot block them.
- A bulk operation, which exceeds the work limit of an entry, waits in a separate queue and gets an entry of its own.
  Other operations can overtake it.
"""

from collections import deque

import msgspec

from quorate.consensus.protocol.commands import (
    AppendJournal,
    Claim,
    Command,
    Finish,
    StageBatch,
    StageTasks,
    Submit,
)
from quorate.consensus.protocol.ports import PeerId

MAX_WORK = 16_384
MAX_BYTES = 16 * 1024 * 1024
MAX_BULK_WORK = 40_000
RESERVED_OPS = 65_536
RESERVED_BYTES = 32 * 1024 * 1024
ENTRY_WORK = 2_048
"""The maximum work per log entry, except for a bulk operation. It limits one `apply` call to tens of milliseconds."""
ENTRY_BYTES = 5 * 1024 * 1024
"""The maximum entry size. It exceeds the largest request (4 MiB) and fits in one frame."""


def count_work(command: Command) -> int:
    """Return the units of work that applying a command takes."""
    if type(command) is Submit or type(command) is Claim:
        return len(command.tasks) or 1
    if type(command) is Finish and command.ops:
        return sum([len(op.tasks) if type(op) is StageTasks else 1 for op in command.ops]) + 1
    if (type(command) is AppendJournal or type(command) is StageBatch) and command.tasks is not None:
        return len(command.tasks.tasks) + 1
    return 1


class QueuedOp(msgspec.Struct, frozen=True, gc=False):
    origin: PeerId
    number: int
    data: bytes
    work: int = 1


class OpQueue:
    """A FIFO queue that tracks the total size and work of its operations."""

    def __init__(self) -> None:
        self.ops: deque[QueuedOp] = deque()
        self.size_bytes = 0
        self.work = 0

    def pop(self) -> QueuedOp:
        op = self.ops.popleft()
        self.size_bytes -= len(op.data)
        self.work -= op.work
        return op


class OpBatch:
    """The leader's queue of operations for upcoming log entries."""

    def __init__(self) -> None:
        self.regular = OpQueue()
        self.reserved = OpQueue()
        self.bulk = OpQueue()
        self.max_bulk_work = MAX_BULK_WORK
        self.waiting: set[bytes] = set()
        """All queued operations, used to drop resent duplicates."""

    def add(self, op: QueuedOp, reserved: bool = False) -> bool:
        """Queue an operation. Return False if its queue is full.

        The reserved queue should never be full, because each peer limits its pending operations and the space is large
        enough for all peers together.
        """
        if op.data in self.waiting:
            return True
        if reserved:
            queue = self.reserved
            max_bytes = RESERVED_BYTES
            is_full = len(self.reserved.ops) >= RESERVED_OPS
        else:
            queue, max_work = (self.bulk, self.max_bulk_work) if op.work > ENTRY_WORK else (self.regular, MAX_WORK)
            max_bytes = MAX_BYTES
            is_full = bool(queue.ops) and queue.work + op.work > max_work
        if is_full or queue.size_bytes + len(op.data) > max_bytes:
            return False
        queue.ops.append(op)
        queue.size_bytes += len(op.data)
        queue.work += op.work
        self.waiting.add(op.data)
        return True

    def take(self) -> list[bytes]:
        """Remove and return the operations for the next log entry, excluding bulk operations.

        The queue reserved for session commands, task completions and lock releases goes before the regular queue. Each
        queue is in arrival order.

        At least one operation is taken from each non-empty queue, so neither queue starves.
        """
        taken: list[bytes] = []
        remaining_bytes = ENTRY_BYTES
        remaining_work = ENTRY_WORK
        for queue in (self.reserved, self.regular):
            ops = queue.ops
            is_first = True
            while ops and (is_first or (ops[0].work <= remaining_work and len(ops[0].data) <= remaining_bytes)):
                op = queue.pop()
                is_first = False
                taken.append(op.data)
                remaining_bytes -= len(op.data)
                remaining_work -= op.work
        self.waiting.difference_update(taken)
        return taken

    def take_bulk(self) -> QueuedOp:
        """Remove and return the oldest bulk operation."""
        op = self.bulk.pop()
        self.waiting.remove(op.data)
        return op
