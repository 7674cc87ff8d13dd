"""Batch disk writes, and hold back messages until the writes they depend on are durable.

Invariants:

- One batch is flushed at a time. Writes made in the meantime form the next batch.
- A held message is sent once all earlier writes are durable. Held messages keep their order.
- Every batch includes the commit index. It gets a flush of its own only when commits pause.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf

from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import Clock, Disk, DiskOp, PeerId, Remove, Sync, Write
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.storage.wal import WriteAheadLog, segment_number
from quorate.consensus.storage.wal_format import Position

Callback = Callable[[], object]
RECENT_FLUSHES = 4


class FlushGate:
    def __init__(
        self,
        disk: Disk,
        clock: Clock,
        wal: WriteAheadLog,
        log: RaftLog,
        send: Callable[[PeerId, RaftMessage], object],
        failpoints: Failpoints,
        first: Sequence[DiskOp],
        record_flush: Callable[[Position], Sequence[DiskOp]],
    ) -> None:
        """Create the queue of disk writes and of the messages that must wait for those writes.

        `first` lists disk operations to perform before any others. `record_flush` is called for each flush with the new
        end position of the write-ahead log, and may return extra disk operations that save this position.
        """
        self._disk = disk
        self._monotonic = clock.monotonic
        self.flushing_since = inf
        """The time at which the flush in progress began, or infinity."""
        self.recent_flushes_s = deque([0.0], maxlen=RECENT_FLUSHES)
        """The durations of the last few flushes, oldest first."""
        self._hit = failpoints.hit
        self._wal = wal
        self._log = log
        self._send = send
        self._extra_ops = list(first)
        self._record_flush = record_flush
        self._ticket = 0
        self._in_flight: tuple[int, int] | None = None
        self._preallocated = False
        """Whether the write-ahead log was already asked to preallocate its next segment since the last flush."""
        self._staged = 0
        """The sequence number of the next batch of disk writes, to which new writes are added."""
        self._waiting: deque[tuple[int, Callback]] = deque()

    @property
    def flushing(self) -> bool:
        return self._in_flight is not None

    @property
    def flushed_position(self) -> Position:
        return self._wal.mark

    @property
    def pending(self) -> bool:
        """Whether any writes have not been submitted to the disk."""
        return self._wal.pending or bool(self._extra_ops)

    @property
    def ready_to_flush(self) -> bool:
        """Whether there are pending writes and no flush is in progress."""
        return self._in_flight is None and (self._wal.pending or bool(self._extra_ops))

    def write(self, ops: Sequence[DiskOp]) -> None:
        """Queue disk operations after all earlier writes."""
        self._extra_ops.extend(self._wal.take_now())
        self._extra_ops.extend(ops)

    def when_durable(self, callback: Callback) -> None:
        """Invoke `callback` once all earlier writes are durable, which may be immediately."""
        if self.pending:
            self._waiting.append((self._staged, callback))
        elif self._in_flight is not None:
            self._waiting.append((self._in_flight[1], callback))
        else:
            callback()

    def send(self, to: PeerId, message: RaftMessage) -> None:
        """Send a message once all earlier writes are durable."""
        self.when_durable(lambda: self._send(to, message))

    def flush(self) -> None:
        """Submit the pending writes as one batch, unless a flush is in progress."""
        if self._in_flight is not None:
            return
        if not (self._wal.pending or self._extra_ops):
            if self._preallocated:
                return
            self._preallocated = True
            self._extra_ops.extend(self._wal.preallocate())
            if not self._extra_ops:
                return
        self._log.save_commit()
        ops = [*self._extra_ops, *self._wal.take()]
        if proof := self._record_flush(self._wal.taken):
            ops += [*(Sync(name) for name in _wal_files(ops)), *proof]
        self._extra_ops = []
        self._preallocated = False
        self._ticket += 1
        self._in_flight = (self._ticket, self._staged)
        self._staged += 1
        self.flushing_since = self._monotonic()
        self._log.on_flush_started()
        self._hit("flush.submit")
        self._disk.submit(self._ticket, ops)

    def flushed(self, ticket: int) -> bool:
        """Run the callbacks that were waiting for a batch of writes to reach the disk.

        `ticket` is the batch's sequence number. Return False if that batch is not the one being flushed.
        """
        if self._in_flight is None or self._in_flight[0] != ticket:
            return False
        self._hit("flush.done")
        durable = self._in_flight[1]
        self._in_flight = None
        self.recent_flushes_s.append(self._monotonic() - self.flushing_since)
        self.flushing_since = inf
        self._wal.flushed()
        self._log.flushed()
        while self._waiting and self._waiting[0][0] <= durable:
            self._waiting.popleft()[1]()
            self._hit("flush.release")
        return True


def _wal_files(ops: Sequence[DiskOp]) -> list[str]:
    """Return the WAL segments that `ops` write to and do not delete."""
    names: dict[str, None] = {}
    for op in ops:
        if isinstance(op, Remove):
            names.pop(op.name, None)
        elif isinstance(op, Write) and segment_number(op.name) is not None:
            names[op.name] = None
    return list(names)
