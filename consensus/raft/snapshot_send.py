"""Send a snapshot to a follower that needs entries which have been compacted.

Invariants:

- The file is sent unchanged, with a few chunks in flight. Sending resumes at the offset that the follower requests.
- The snapshot and the log after it are retained during the transfer.
"""

from collections.abc import Callable

from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.messages import SnapshotChunk, SnapshotReply
from quorate.consensus.protocol.ports import Disk, NoDescriptorError, PeerId
from quorate.consensus.raft.core.context import RaftWire
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.progress import FollowerProgress, SnapshotTransfer
from quorate.consensus.storage.snapshot import snapshot_name

STALLED_S = 30.0
"""The time without progress after which a transfer is abandoned."""


class SnapshotSender:
    def __init__(
        self,
        settings: RaftSettings,
        disk: Disk,
        wire: RaftWire,
        newest: Callable[[], tuple[int, int, int]],
        failpoints: Failpoints,
    ) -> None:
        """Create the sender. `newest` returns the index, term and size of the newest durable snapshot."""
        self._settings = settings
        self._disk = disk
        self._wire = wire
        self._newest = newest
        self._failpoints = failpoints

    def begin(self, now: float) -> SnapshotTransfer:
        index, term, size = self._newest()
        return SnapshotTransfer(snapshot_name(index), index, term, size, now)

    def send(
        self, peer: PeerId, progress: FollowerProgress, now: float, term: int, probe: int, *, heartbeat: bool
    ) -> None:
        transfer = progress.transfer
        assert transfer is not None
        if now - transfer.progressed_at > STALLED_S:
            progress.transfer = None  # Restart with the newest snapshot, so that this one can be deleted.
            return
        if transfer.sent > transfer.acknowledged and now - transfer.moved_at > self._settings.election_min_s:
            transfer.sent = transfer.acknowledged
            transfer.moved_at = now
        window = transfer.acknowledged + self._settings.inflight_chunks * self._settings.chunk_bytes
        sent = False
        while transfer.sent < min(transfer.size, window):
            size = min(self._settings.chunk_bytes, transfer.size - transfer.sent)
            try:
                data = self._disk.read_at(transfer.name, transfer.sent, size)
            except NoDescriptorError:
                break
            self._failpoints.hit("send.snapshot_chunk")
            self._wire.send(peer, self._chunk(transfer, data, term, progress.epoch, probe))
            transfer.sent += size
            sent = True
        if not sent and (heartbeat or progress.probe_sent < probe):
            self._wire.send(peer, self._chunk(transfer, b"", term, progress.epoch, probe))
        progress.probe_sent = probe

    @staticmethod
    def _chunk(transfer: SnapshotTransfer, data: bytes, term: int, epoch: int, probe: int) -> SnapshotChunk:
        return SnapshotChunk(
            term=term,
            index=transfer.index,
            index_term=transfer.term,
            offset=transfer.sent,
            total=transfer.size,
            data=data,
            epoch=epoch,
            probe=probe,
        )

    @staticmethod
    def on_reply(progress: FollowerProgress, reply: SnapshotReply, now: float) -> None:
        transfer = progress.transfer
        if transfer is None or reply.index != transfer.index or not 0 <= reply.received <= transfer.size:
            return
        if reply.received > transfer.acknowledged:
            transfer.moved_at = transfer.progressed_at = now
        if reply.received > transfer.sent or reply.received < transfer.acknowledged:
            transfer.sent = reply.received
        transfer.acknowledged = reply.received
