"""Receive, verify and install a snapshot from the leader.

Invariants:

- A snapshot at or below the local commit index is ignored, so the state never goes backwards (unlike in PySyncObj; see
  defect S8 in `consensus/DESIGN.md`).
- A snapshot gets its final file name only after its checksums, index and term are verified and its state has been
  restored. A restart therefore never finds a snapshot that it cannot load.
- It is acknowledged once it is durable and installed. Matching log entries after it are retained.
"""

from collections.abc import Callable, Iterator
from typing import Any, Generic, NamedTuple, Protocol, TypeVar

import msgspec
from msgspec.structs import replace

from quorate.consensus.protocol.messages import SnapshotChunk, SnapshotReply
from quorate.consensus.protocol.ports import NoDescriptorError, PeerId, Remove, Rename, Sync, Write
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.raft.core.context import RaftComponent, RaftCore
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


class Restore(Protocol):
    def feed(self, chunk: bytes, /) -> None: ...


RestoreT = TypeVar("RestoreT", bound=Restore)
StateT = TypeVar("StateT")


class SnapshotSink(NamedTuple, Generic[RestoreT, StateT]):
    """The callbacks that restore the state machine.

    `begin` returns an object that is fed the chunks, and `verify` turns it into a state beside the current one. Both
    steps raise `InvalidSnapshotError` if the snapshot is unusable, which is reported to `reject(sender, reason)`.
    `install(state, index)` switches to the new state.
    """

    begin: Callable[[], RestoreT]
    verify: Callable[[RestoreT, SnapshotHeader], StateT]
    install: Callable[[StateT, int], None]
    reject: Callable[[PeerId, str], None]


class _Incoming(msgspec.Struct):
    key: tuple[int, int, int]
    """The index, term and size of the snapshot."""
    name: str
    sender: PeerId
    last: SnapshotChunk
    parser: SnapshotParser = msgspec.field(default_factory=SnapshotParser)
    received: int = 0
    header: SnapshotHeader | None = None
    restoring: tuple[Iterator[bytes], Restore] | None = None
    state: object = None
    renamed: bool = False

    def on_renamed(self) -> None:
        self.renamed = True


class SnapshotReceiver(RaftComponent):
    def __init__(
        self, core: RaftCore, follower: RaftFollower, sink: SnapshotSink[Any, Any], compaction: Compaction
    ) -> None:
        super().__init__(core)
        self._follower = follower
        self._sink = sink
        self._compaction = compaction
        self.incoming: _Incoming | None = None

    @property
    def ready(self) -> bool:
        """Whether `step` has work to do now."""
        return self.incoming is not None and (self.incoming.restoring is not None or self.incoming.renamed)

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
            if self.incoming is not None and self.incoming.header is not None:
                return  # Finish the current install first. The leader will resend.
            self._abort()
            self.incoming = _Incoming(key, f"{INCOMING}{message.index:016x}.tmp", sender, message)
            self._state.busy = True
        incoming = self.incoming
        incoming.sender = sender
        incoming.last = message
        if message.data and incoming.header is None and message.offset == incoming.received:
            self._receive(incoming, message)
        self._reply(sender, message, message.index, incoming.received)

    def _receive(self, incoming: _Incoming, message: SnapshotChunk) -> None:
        if message.total - incoming.received > self._state.disk.free_bytes():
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
        self._sink.reject(incoming.sender, str(error))
        incoming.header = None
        self._abort()
        incoming.received = 0

    def _verify(self, incoming: _Incoming) -> SnapshotHeader:
        header = incoming.parser.finish()
        if (self._state.cluster, *incoming.key[:2]) != (header.cluster, header.index, header.term):
            raise InvalidSnapshotError(
                f"the received snapshot (index {header.index}, cluster {header.cluster!r}) is not the one "
                "that the leader announced"
            )
        return header

    def _reply(self, sender: PeerId, message: SnapshotChunk, index: int, received: int) -> None:
        reply = SnapshotReply(self._state.term, index, received, self._voters.voter, message.epoch, message.probe)
        self._gate.send(sender, reply)
        is_held_up = self._clock.monotonic() - self._gate.flushing_since > self._settings.heartbeat_s
        if is_held_up and self._log.flushed_term == self._state.term:
            # A slow flush would fail the leader's check-quorum. A reply about index 0 acknowledges nothing.
            self._wire.send(sender, replace(reply, index=0, received=0))

    def discard_before(self, index: int) -> bool:
        """Delete an interrupted transfer of a snapshot from before an applied index. Return whether none is left."""
        if self.incoming is None or self.incoming.key[0] >= index:
            return True
        self._abort()
        return self.incoming is None

    def _abort(self) -> None:
        if self.incoming is not None and self.incoming.header is None:
            self._gate.write([Remove(self.incoming.name)])
            self.incoming = None

    # --- installing

    def _begin(self, incoming: _Incoming) -> None:
        self._failpoints.hit("install.begin")
        incoming.restoring = read_snapshot(self._state.disk, incoming.name), self._sink.begin()

    def step(self) -> None:
        """Pass a few chunks to the state machine, or switch to the restored state once its file is durable."""
        incoming = self.incoming
        if incoming is None or incoming.header is None:
            return
        if incoming.renamed:
            self._compaction.on_durable(incoming.header, incoming.received)
            self._finish(incoming, incoming.header)
        elif incoming.restoring is not None:
            try:
                self._restore(incoming, incoming.header, *incoming.restoring)
            except InvalidSnapshotError as error:
                self._discard(incoming, error)

    def _restore(self, incoming: _Incoming, header: SnapshotHeader, chunks: Iterator[bytes], restore: Restore) -> None:
        for _ in range(CHUNKS_PER_STEP):
            try:
                chunk = next(chunks, None)
            except NoDescriptorError:
                return
            if chunk is None:
                incoming.state = self._sink.verify(restore, header)
                incoming.restoring = None
                self._failpoints.hit("install.rename")
                self._gate.write([Sync(incoming.name), Rename(incoming.name, snapshot_name(header.index))])
                self._gate.when_durable(incoming.on_renamed)
                return
            self._failpoints.hit("install.feed")
            restore.feed(chunk)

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
        self._compaction.abandon()
        self._sink.install(incoming.state, header.index)
        self._failpoints.hit("install.done")
        self._state.counters.snapshots_installed += 1
        self._follower.on_snapshot_installed(incoming.sender, header.index)
        if incoming.last.term == self._state.term:
            self._reply(incoming.sender, incoming.last, header.index, -1)
