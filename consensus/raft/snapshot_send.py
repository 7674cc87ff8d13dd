"""Send a snapshot to a follower that needs entries which have been compacted.

Invariants:

- The file is sent unchanged, with a few chunks in flight. Sending resumes at the offset that the follower requests.
- The snapshot and the log after it are retained during the transfer.
"""

from quorate.consensus.protocol.messages import SnapshotChunk, SnapshotReply
from quorate.consensus.protocol.ports import NoDescriptorError, PeerId
from quorate.consensus.raft.core.context import RaftCore
from quorate.consensus.storage.snapshot import snapshot_name

STALLED_S = 30.0
"""The time without progress after which a transfer is abandoned."""


class SnapshotTransfer:
    """Sends one snapshot to one follower. `snapshot` is its index, term and size."""

    def __init__(self, core: RaftCore, peer: PeerId, snapshot: tuple[int, int, int], now: float) -> None:
        self._core = core
        self._peer = peer
        self.index, self._term, self._size = snapshot
        self._sent = 0
        self.acknowledged = 0
        self._moved_at = self.progressed_at = now

    def send(self, now: float, epoch: int, probe: int, *, must_send: bool) -> None:
        """Send the chunks that fit in the window. If there are none and `must_send` is true, send an empty one."""
        core = self._core
        settings = self._core.settings

        def send_chunk(data: bytes) -> None:
            chunk = SnapshotChunk(core.term, self.index, self._term, self._sent, self._size, data, epoch, probe)
            core.wire.send(self._peer, chunk)
            self._sent += len(data)

        if self._sent > self.acknowledged and now - self._moved_at > settings.election_min_s:
            self._sent = self.acknowledged
            self._moved_at = now
        window = self.acknowledged + settings.inflight_chunks * settings.chunk_bytes
        for offset in range(self._sent, min(self._size, window), settings.chunk_bytes):
            try:
                data = core.disk.read_at(
                    snapshot_name(self.index), offset, min(settings.chunk_bytes, self._size - offset)
                )
            except NoDescriptorError:
                break
            core.failpoints.hit("send.snapshot_chunk")
            send_chunk(data)
            must_send = False
        if must_send:
            send_chunk(b"")

    def on_reply(self, reply: SnapshotReply, now: float) -> None:
        if reply.index != self.index or not 0 <= reply.received <= self._size:
            return
        if reply.received > self.acknowledged:
            self._moved_at = self.progressed_at = now
        if reply.received > self._sent or reply.received < self.acknowledged:
            self._sent = reply.received
        self.acknowledged = reply.received
