"""Receive, verify and install a snapshot from the leader.

Invariants:

- A snapshot at or below the local commit index is ignored, so the state never goes backwards (unlike in PySyncObj; see
  defect S8 in `consensus/DESIGN.md`).
- A snapshot gets its final file name only after its checksums, index and term are verified and its state has been
  restored. A restart therefore never finds a snapshot that it cannot load.
- It is acknowledged once it is durable and installed. Matching log entries after it are retained.
"""

from collections.abc import Callable, Iterator

import msgspec

from quorate.consensus.protocol.messages import SnapshotChunk, SnapshotReply
from quorate.consensus.protocol.ports import NoDescriptorError, PeerId, Remove, Rename, Sync, Write
from quorate.consensus.raft.core.context import RaftContext
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.storage.snapshot import (
    INCOMING,
    InvalidSnapshotError,
    SnapshotHeader,
    SnapshotParser,
    read_snapshot,
    snapshot_name,
)

CHUNKS_PER_STEP = 4
"""The number of chunks restored per step, small enough not to delay a heartbeat."""


class SnapshotSink(msgspec.Struct, frozen=True):
    """The callbacks that restore the state machine.

    `begin`, `feed` for each chunk and `verify` build the new state beside the current one. They raise
    `InvalidSnapshotError` if it is unusable. `finish(index, term)` switches to the new state, and
    `reject(sender, reason)` discards it.
    """

    begin: Callable[[], None]
    feed: Callable[[bytes], None]
    verify: Callable[[SnapshotHeader], None]
    finish: Callable[[int, int], None]
    reject: Callable[[PeerId, str], None]


class _Incoming:
    def __init__(self, sender: PeerId, index: int, term: int, total: int) -> None:
        self.key = (index, term, total)
        self.sender = sender
        self.name = f"{INCOMING}{index:016x}.tmp"
        self.received = 0
        self.parser = SnapshotParser()
        self.header: SnapshotHeader | None = None
        self.chunks: Iterator[bytes] | None = None
        self.last: SnapshotChunk | None = None
        self.renamed = False

    def on_renamed(self) -> None:
        self.renamed = True


class SnapshotReceiver:
    def __init__(
        self,
        core: RaftContext,
        follower: RaftFollower,
        sink: SnapshotSink,
        on_durable: Callable[[SnapshotHeader, int], None],
    ) -> None:
        """Create the receiver. `on_durable(header, size)` is called when a received snapshot is on disk."""
        self._core = core
        self._engine = core.engine
        self._state = core.state
        self._log = core.log
        self._gate = core.gate
        self._counters = core.counters
        self._failpoints = core.failpoints
        self._follower = follower
        self._sink = sink
        self._on_durable = on_durable
        self.incoming: _Incoming | None = None

    @property
    def busy(self) -> bool:
        """Whether a complete snapshot is waiting to be installed."""
        return self.incoming is not None and self.incoming.header is not None

    @property
    def ready(self) -> bool:
        """Whether `step` has work to do now."""
        return self.incoming is not None and (self.incoming.chunks is not None or self.incoming.renamed)

    # --- receiving

    def on_chunk(self, sender: PeerId, message: SnapshotChunk) -> None:
        if not self._follower.accept_leader(sender, message.term):
            return
        durable = self._state.commit_index
        if message.index <= durable:
            self._abort()
            self._follower.on_snapshot_installed(sender, durable)
            self._reply(sender, message, durable, -1)
            return
        key = (message.index, message.index_term, message.total)
        if self.incoming is None or self.incoming.key != key:
            if self.busy:
                return  # Finish the current install first. The leader will resend.
            self._abort()
            self.incoming = _Incoming(sender, *key)
            self._state.busy = True
        incoming = self.incoming
        incoming.sender, incoming.last = sender, message
        if message.data and incoming.header is None and message.offset == incoming.received:
            self._receive(incoming, message)
        self._reply(sender, message, message.index, incoming.received)

    def _receive(self, incoming: _Incoming, message: SnapshotChunk) -> None:
        if message.total - incoming.received > self._core.disk.free_bytes():
            # A failed write would stop this peer. The transfer resumes once there is enough space.
            self._sink.reject(incoming.sender, f"the snapshot of {message.total:,} bytes does not fit on the disk")
            return
        try:
            incoming.parser.feed(message.data)
            self._failpoints.hit("install.receive")
            self._gate.write([Write(incoming.name, incoming.received, message.data)])
            incoming.received += len(message.data)
            if incoming.received >= message.total:
                incoming.header = self._verify(incoming)
                self._gate.when_durable(lambda: self._begin(incoming))
        except InvalidSnapshotError as error:
            self._discard(incoming, error)

    def _discard(self, incoming: _Incoming, error: InvalidSnapshotError) -> None:
        self._counters.transfers_broken += 1
        self._sink.reject(incoming.sender, str(error))
        incoming.header = None
        self._abort()
        incoming.received = 0

    def _verify(self, incoming: _Incoming) -> SnapshotHeader:
        header = incoming.parser.finish()
        if (self._core.cluster, *incoming.key[:2]) != (header.cluster, header.index, header.term):
            raise InvalidSnapshotError(
                f"the received snapshot (index {header.index}, cluster {header.cluster!r}) is not the one "
                "that the leader announced"
            )
        return header

    def _reply(self, sender: PeerId, message: SnapshotChunk, index: int, received: int) -> None:
        reply = SnapshotReply(
            term=self._state.term,
            index=index,
            received=received,
            voter=self._core.voters.voter,
            epoch=message.epoch,
            probe=message.probe,
        )
        self._gate.send(sender, reply)

    def _abort(self) -> None:
        if self.incoming is not None and self.incoming.header is None:
            self._gate.write([Remove(self.incoming.name)])
            self.incoming = None

    # --- installing

    def _begin(self, incoming: _Incoming) -> None:
        self._failpoints.hit("install.begin")
        incoming.chunks = read_snapshot(self._core.disk, incoming.name)
        self._sink.begin()

    def step(self) -> None:
        """Pass a few chunks to the state machine, or switch to the restored state once its file is durable."""
        incoming = self.incoming
        if incoming is None or incoming.header is None:
            return
        if incoming.renamed:
            self._on_durable(incoming.header, incoming.received)
            self._finish(incoming, incoming.header)
        elif incoming.chunks is not None:
            try:
                self._restore(incoming, incoming.header, incoming.chunks)
            except InvalidSnapshotError as error:
                self._discard(incoming, error)

    def _restore(self, incoming: _Incoming, header: SnapshotHeader, chunks: Iterator[bytes]) -> None:
        for _ in range(CHUNKS_PER_STEP):
            try:
                chunk = next(chunks, None)
            except NoDescriptorError:
                return
            if chunk is None:
                self._sink.verify(header)
                self._commit_file(incoming, header)
                return
            self._failpoints.hit("install.feed")
            self._sink.feed(chunk)

    def _commit_file(self, incoming: _Incoming, header: SnapshotHeader) -> None:
        incoming.chunks = None
        self._failpoints.hit("install.rename")
        self._gate.write([Sync(incoming.name), Rename(incoming.name, snapshot_name(header.index))])
        self._gate.when_durable(incoming.on_renamed)

    def _finish(self, incoming: _Incoming, header: SnapshotHeader) -> None:
        self.incoming = None
        if header.index <= self._state.applied_index:
            return  # Replication has overtaken the snapshot.
        self._failpoints.hit("install.finish")
        log = self._log
        if log.has(header.index) and log.term_at(header.index) == header.term:
            log.covered_to(header.index)
        else:
            log.reset(header.index, header.term, header.config)
        self._engine.jump_to(header.index)
        self._sink.finish(header.index, header.term)
        self._failpoints.hit("install.done")
        self._counters.snapshots_installed += 1
        self._follower.on_snapshot_installed(incoming.sender, header.index)
        if incoming.last is not None and incoming.last.term == self._state.term:
            self._reply(incoming.sender, incoming.last, header.index, -1)
