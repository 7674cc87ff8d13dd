"""Batch disk writes, and hold back messages until the writes they depend on are durable.

Invariants:

- One batch is flushed at a time. Writes made in the meantime form the next batch.
- A held message is sent once all earlier writes are durable. Held messages keep their order.
- Every batch includes the commit index and a digest of the state. They get their own flush only when appends pause.
"""

from collections import deque
from collections.abc import Callable, Sequence
from math import inf

from quorate.consensus.protocol.bounds import WalPosition
from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import Clock, Disk, DiskOp, PeerId, Remove, Sync, Write
from quorate.consensus.raft.core.identity import write_identity
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.storage.wal import segment_number

Callback = Callable[[], object]
RECENT_FLUSHES = 4


class RaftWire:
    """Drops messages for disconnected peers. Raft retries whatever it still needs."""

    def __init__(self, send: Callable[[PeerId, RaftMessage], object]) -> None:
        self.connected: set[PeerId] = set()
        self._send = send

    def send(self, to: PeerId, message: RaftMessage) -> None:
        if to in self.connected:
            self._send(to, message)


class FlushGate:
    """The queue of disk writes, and of the messages that must wait for those writes."""

    def __init__(
        self, disk: Disk, clock: Clock, log: RaftLog, wire: RaftWire, failpoints: Failpoints, voters: VoterEligibility
    ) -> None:
        self._disk = disk
        self._monotonic = clock.monotonic
        self.flushing_since = inf
        """The time at which the flush in progress began, or infinity."""
        self.recent_flushes_s = deque([0.0], maxlen=RECENT_FLUSHES)
        """The durations of the last few flushes, oldest first."""
        self._hit = failpoints.hit
        self._wal = log.wal
        self._log = log
        self._wire = wire
        self.extra_ops = write_identity(voters.identity)  # A WAL without an identity file prevents startup.
        """The operations of the next batch that precede the buffered records of the write-ahead log."""
        self._record_flush = voters.record_flush
        self._ticket = 0
        """The number of the last batch that was submitted. New writes are added to the next one."""
        self.flushing = False
        self._preallocated = False
        """Whether the write-ahead log was already asked to preallocate its next segment since the last flush."""
        self._waiting: deque[tuple[int, Callback]] = deque()

    @property
    def flushed_position(self) -> WalPosition:
        return self._wal.mark

    def write(self, ops: Sequence[DiskOp]) -> None:
        """Queue disk operations after all earlier writes."""
        self.extra_ops.extend(self._wal.take_now())
        self.extra_ops.extend(ops)

    def when_durable(self, callback: Callback) -> None:
        """Invoke `callback` once all earlier writes are durable, which may be immediately."""
        if self._wal.pending or self.extra_ops:
            self._waiting.append((self._ticket + 1, callback))
        elif self.flushing:
            self._waiting.append((self._ticket, callback))
        else:
            callback()

    def send(self, to: PeerId, message: RaftMessage) -> None:
        """Send a message once all earlier writes are durable."""
        self.when_durable(lambda: self._wire.send(to, message))

    def flush(self) -> None:
        """Submit the pending writes as one batch, unless a flush is in progress."""
        if self.flushing:
            return
        if not (self._wal.pending or self.extra_ops):
            if self._preallocated:
                return
            self._preallocated = True
            self.extra_ops.extend(self._wal.preallocate())
            if not self.extra_ops:
                return
        self._log.save_commit()
        ops = [*self.extra_ops, *self._wal.take()]
        if proof := self._record_flush(self._wal.taken):
            ops += [*(Sync(name) for name in _wal_files(ops)), *proof]
        self.extra_ops = []
        self._preallocated = False
        self._ticket += 1
        self.flushing = True
        self.flushing_since = self._monotonic()
        self._log.on_flush_started()
        self._hit("flush.submit")
        self._disk.submit(self._ticket, ops)

    def flushed(self, ticket: int) -> bool:
        """Run the callbacks that were waiting for a batch of writes to reach the disk.

        `ticket` is the batch's sequence number. Return False if that batch is not the one being flushed.
        """
        if not self.flushing or self._ticket != ticket:
            return False
        self._hit("flush.done")
        self.flushing = False
        self.recent_flushes_s.append(self._monotonic() - self.flushing_since)
        self.flushing_since = inf
        self._wal.flushed()
        self._log.flushed()
        while self._waiting and self._waiting[0][0] <= ticket:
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
