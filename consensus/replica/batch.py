"""Group commit: operations that reach the leader during one disk flush share the next log entry.

Invariant: the batch is bounded by count and size. Session renewals, task completions and lock releases have reserved
capacity, so a flood of submissions cannot block them.
"""

from collections import deque
from typing import NamedTuple

from quorate.consensus.protocol.ports import PeerId

MAX_OPS = 8_192
MAX_BYTES = 16 * 1024 * 1024
RESERVED_OPS = 65_536
RESERVED_BYTES = 32 * 1024 * 1024
ENTRY_OPS = 2_048
"""The maximum number of operations per log entry. It limits one `apply` call to tens of milliseconds."""
ENTRY_BYTES = 5 * 1024 * 1024
"""The maximum entry size. It exceeds the largest request (4 MiB) and fits in one frame."""


class QueuedOp(NamedTuple):
    origin: PeerId
    number: int
    data: bytes


class OpBatch:
    """The leader's queue of operations for upcoming log entries."""

    def __init__(self) -> None:
        self._ops: deque[QueuedOp] = deque()
        self._reserved: deque[QueuedOp] = deque()
        self._ops_bytes = 0
        self._reserved_bytes = 0
        self.waiting: set[bytes] = set()
        """All queued operations, used to drop resent duplicates."""

    def __len__(self) -> int:
        return len(self.waiting)

    def add(self, op: QueuedOp) -> bool:
        """Queue an operation. Return False if the queue is full."""
        if op.data in self.waiting:
            return True
        if len(self._ops) >= MAX_OPS or self._ops_bytes + len(op.data) > MAX_BYTES:
            return False
        self._ops.append(op)
        self.waiting.add(op.data)
        self._ops_bytes += len(op.data)
        return True

    def add_reserved(self, op: QueuedOp) -> bool:
        """Queue a session renewal, task completion or lock release in the space reserved for them.

        Return False if that space is full. This should not happen, because each peer limits its pending operations and
        the space is large enough for all peers together.
        """
        if op.data in self.waiting:
            return True
        if len(self._reserved) >= RESERVED_OPS or self._reserved_bytes + len(op.data) > RESERVED_BYTES:
            return False
        self._reserved.append(op)
        self.waiting.add(op.data)
        self._reserved_bytes += len(op.data)
        return True

    def take(self) -> list[bytes]:
        """Remove and return the operations for the next log entry.

        The queue reserved for session renewals, task completions and lock releases goes before the regular queue. Each
        queue is in arrival order.

        At least one operation is taken from each non-empty queue, so neither queue starves.
        """
        if len(self.waiting) <= ENTRY_OPS and self._ops_bytes + self._reserved_bytes <= ENTRY_BYTES:
            return [op.data for op in self.drain()]
        taken: list[bytes] = []
        remaining_bytes = ENTRY_BYTES
        for queue in (self._reserved, self._ops):
            size = 0
            while queue and (not size or (len(taken) < ENTRY_OPS and len(queue[0].data) <= remaining_bytes)):
                data = queue.popleft().data
                self.waiting.remove(data)
                taken.append(data)
                remaining_bytes -= len(data)
                size += len(data)
            if queue is self._reserved:
                self._reserved_bytes -= size
            else:
                self._ops_bytes -= size
        return taken

    def drain(self) -> list[QueuedOp]:
        """Remove and return all queued operations, starting with renewals, completions and releases."""
        everything = [*self._reserved, *self._ops]
        self._reserved.clear()
        self._ops.clear()
        self.waiting.clear()
        self._ops_bytes = self._reserved_bytes = 0
        return everything
