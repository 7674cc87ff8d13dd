"""Download backups from simulated peers, and create a new cluster on a stopped host with the production code.

The functions here do for a simulated host what `node` does for a real one: they move the bytes, and decide nothing.
"""

from collections.abc import Callable
from io import BytesIO

from quorate.consensus.admin.backup import BackupStream, verify_backup
from quorate.consensus.admin.restore import force_new_cluster, restore_from_backup
from quorate.consensus.compatibility.startup import describe_writer, verify_data_dir
from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.messages import BlobChunk
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.identity import DiskIdentity, read_identity
from quorate.consensus.storage import backup_format
from quorate.netsim.world.cluster import ObservedBackup, SimCluster
from quorate.netsim.world.host import SimHost

TIMEOUT_S = 300.0
"""The time for the snapshot, and for each blob. It outlasts the faults, so that only a bug can fail a download."""
POLL_S = 0.25


class BackupDownload:
    """One request for a backup, which is served in the same steps as by the HTTP server.

    A download that ends is added to `SimCluster.backups`, unless the peer has stopped or has rejected the request.

    Args:
        world: The simulation.
        host: A host whose peer is running.
        pause_s: Returns how long the reader takes for the next chunk. Without it, the download takes no time, and is
            given up if the peer lacks a blob.
        on_end: Called once, with the backup or with None if there is none.
    """

    def __init__(
        self,
        world: SimCluster,
        host: SimHost,
        pause_s: Callable[[], float] | None,
        on_end: Callable[[ObservedBackup | None], None],
    ) -> None:
        self._world = world
        self._host = host
        self._peer = host.live_peer
        self._pause_s = pause_s
        self._on_end = on_end
        self._committed = world.find_frontier().commit_index
        self._received: list[bytes] = []
        self._is_over = False
        if self._peer.replica.history_complete:
            self._peer.read(self._peer.now() + world.conditions.deadline_s, self._then(self._request))
            world.wake(host.id)
            self._watch_peer()
        else:
            world.after(0.0, self._end, None)

    def _then(self, call: Callable[..., None]) -> Callable[..., None]:
        """Return a callback for the peer, which continues the download once the peer's own code has returned."""
        return lambda *args: self._world.after(0.0, self._continue, call, *args)

    def _continue(self, call: Callable[..., None], *args: object) -> None:
        if self._host.peer is self._peer:
            self._world.deliver_input(self._host, lambda _peer: call(*args))

    def _watch_peer(self) -> None:
        if self._host.peer is not self._peer:
            self._end(None)
        elif not self._is_over:
            self._world.after(POLL_S, self._watch_peer)

    def _request(self, read_index: int | None) -> None:
        if read_index is None:
            self._end(None)
        else:
            self._peer.backups.request(self._peer.now() + TIMEOUT_S, self._then(self._begin))

    def _begin(self, stream: BackupStream | Refused) -> None:
        if isinstance(stream, Refused):
            self._end(None)
            return
        self._stream = stream
        self._chunks = stream.chunks()
        self._local_at_start = set(self._peer.replica.blobs.local)
        if self._pause_s is not None:
            self._world.record("backup_begins", self._host.id, index=stream.header.index)
        elif not self._peer.replica.blobs.local >= self._peer.machine.blobs.records.keys():
            stream.close()
            self._end(None)
            return
        self._read()

    def _read(self, *_fetched: object) -> None:
        stream = self._stream
        for chunk in self._chunks:
            self._received.append(chunk)
            if self._pause_s is None:
                continue
            if chunk:
                self._world.after(self._pause_s(), self._continue, self._read)
            else:
                self._peer.blobs.fetch_unless_lost(
                    stream.next_blob, self._peer.now() + TIMEOUT_S, self._then(self._read)
                )
            return
        stream.close()
        blob = stream.next_blob
        # A new peer can lack a value that the others delete after the backup's index. It then asks for another try.
        was_never_held = blob not in self._local_at_start and blob not in self._peer.machine.blobs.records
        if blob and blob in stream.failure and was_never_held:
            self._end(None)
            return
        data = b"".join(self._received)
        backup = ObservedBackup(self._host.id, self._committed, stream.header.index, data, stream.failure)
        self._world.backups.append(backup)
        self._end(backup)

    def _end(self, backup: ObservedBackup | None) -> None:
        if not self._is_over:
            self._is_over = True
            self._on_end(backup)


def recover_host(world: SimCluster, peer: PeerId) -> None:
    """Run `quorate recover` on a host whose peer has stopped."""
    host = world.hosts[peer]
    settings = world.settings_of(peer)
    verify_data_dir(host.disk, settings, is_recovery=True)
    identity = read_identity(host.disk, settings.cluster, peer)
    assert identity is not None, f"cannot recover peer {peer}, because its disk is empty"
    for batch in force_new_cluster(host.disk, identity, _draw_id(world, peer, "cluster"), host.clock.wall_ms()):
        host.disk.apply_offline(batch)
    world.record("recover", peer)


def restore_host(world: SimCluster, peer: PeerId, data: bytes) -> None:
    """Restore a backup on a host whose peer has stopped and whose disk is empty."""
    host = world.hosts[peer]
    settings = world.settings_of(peer)
    backup = verify_backup(BytesIO(data))
    parts = list(backup_format.read(BytesIO(data)))
    wall_ms = host.clock.wall_ms()
    identity = DiskIdentity(
        cluster=settings.cluster,
        peer=peer,
        disk=_draw_id(world, peer, "disk"),
        incarnation=wall_ms << 6,
        lineage=backup.header.lineage,
        writer=describe_writer(settings),
    )
    for part in parts:
        if isinstance(part, BlobChunk):
            host.blobs.receive(part.blob, part.offset, part.data)
    rows = [row for part in parts if isinstance(part, list) for row in part]
    host.history.restore(rows, backup.machine.end_seq, backup.snapshot.index)
    state = [part for part in parts if isinstance(part, bytes)]
    nonce = _draw_id(world, peer, "cluster")
    for batch in restore_from_backup(backup.snapshot, state, identity, world.ids, nonce, wall_ms):
        host.disk.apply_offline(batch)
    world.record("restore", peer, index=backup.header.index)


def _draw_id(world: SimCluster, peer: PeerId, kind: str) -> str:
    return f"{world.stream(f'new {kind} {peer} {world.hosts[peer].boot_id} {world.now}').getrandbits(128):032x}"
