"""The gate: what depends on the disk leaves only after the flush it depends on.

Laws:
- One batch is on its way to the disk at a time; what is written meanwhile gathers for the next one.
- A gated message leaves when everything written before it was gated is durable, and messages leave in the order they
  came.
"""

from collections import deque
from collections.abc import Callable, Sequence

from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import Disk, DiskOp, PeerId, Remove, Sync, Write
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.storage.wal import WriteAheadLog, segment_number
from quorate.consensus.storage.wal_format import Position

Callback = Callable[[], object]


class FlushGate:
    def __init__(
        self,
        disk: Disk,
        journal: WriteAheadLog,
        log: RaftLog,
        send: Callable[[PeerId, RaftMessage], object],
        points: Failpoints,
        first: Sequence[DiskOp],
        remember: Callable[[Position], Sequence[DiskOp]],
    ) -> None:
        """`first`: to be written before anything else. `remember(mark)`: how to write down, if it is worth it, that the
        journal is flushed up to there.
        """
        self._disk = disk
        self._hit = points.hit
        self._wal = journal
        self._log = log
        self._send = send
        self._extra_ops = list(first)
        self._record_flush = remember
        self._ticket = 0
        self._in_flight: tuple[int, int] | None = None
        self._preallocated = False
        """The journal has had its occasion to make room since it was written to."""
        self._staged = 0
        """Number of the batch that gathers now."""
        self._waiting: deque[tuple[int, Callback]] = deque()

    @property
    def flushing(self) -> bool:
        return self._in_flight is not None

    @property
    def pending(self) -> bool:
        """Something is to be written that is in no batch yet."""
        return self._wal.pending or bool(self._extra_ops)

    @property
    def ready_to_flush(self) -> bool:
        """The next `flush` hands something to the disk."""
        return self._in_flight is None and (self._wal.pending or bool(self._extra_ops))

    def write(self, ops: Sequence[DiskOp]) -> None:
        """After everything written so far, in the same order of flushes."""
        self._extra_ops.extend(self._wal.take_now())
        self._extra_ops.extend(ops)

    def when_durable(self, done: Callback) -> None:
        """Called once everything written so far is flushed; at once if it is."""
        if self.pending:
            self._waiting.append((self._staged, done))
        elif self._in_flight is not None:
            self._waiting.append((self._in_flight[1], done))
        else:
            done()

    def send(self, to: PeerId, message: RaftMessage) -> None:
        """A message that must not leave before what was written up to now is durable."""
        self.when_durable(lambda: self._send(to, message))

    def flush(self) -> None:
        """Hand one batch to the disk, if there is something to write and none is on its way."""
        if self._in_flight is not None:
            return
        if not (self._wal.pending or self._extra_ops):
            if self._preallocated:
                return
            self._preallocated = True
            self._extra_ops.extend(self._wal.preallocate())
            if not self._extra_ops:
                return
        ops = [*self._extra_ops, *self._wal.take()]
        if proof := self._record_flush(self._wal.taken):
            ops += [*(Sync(name) for name in _wal_files(ops)), *proof]
        self._extra_ops = []
        self._preallocated = False
        self._ticket += 1
        self._in_flight = (self._ticket, self._staged)
        self._staged += 1
        self._log.on_flush_started()
        self._hit("flush.submit")
        self._disk.submit(self._ticket, ops)

    def flushed(self, ticket: int) -> bool:
        """The batch of that ticket is durable. False: it is none of ours."""
        if self._in_flight is None or self._in_flight[0] != ticket:
            return False
        self._hit("flush.done")
        durable = self._in_flight[1]
        self._in_flight = None
        self._wal.flushed()
        self._log.flushed()
        while self._waiting and self._waiting[0][0] <= durable:
            self._waiting.popleft()[1]()
            self._hit("flush.release")
        return True


def _wal_files(ops: Sequence[DiskOp]) -> list[str]:
    """Those that `ops` write to and leave there."""
    names: dict[str, None] = {}
    for op in ops:
        if isinstance(op, Remove):
            names.pop(op.name, None)
        elif isinstance(op, Write) and segment_number(op.name) is not None:
            names[op.name] = None
    return list(names)
