"""Scenarios for flushing before acknowledgement, crash recovery and corruption detection."""

import msgspec

from quorate.consensus.raft.core.recovery import MissingSnapshotError
from quorate.consensus.storage.snapshot import snapshot_index
from quorate.consensus.storage.wal_recovery import CorruptWalError
from tests.mutation.scenarios.harness import ScenarioCluster, require


def kill_before_snapshot_rename() -> None:
    """Kill a single-peer cluster just before it renames a snapshot into place. The log must still be complete."""
    cluster = ScenarioCluster(59, peers=1, snapshot_entries=8, keep_entries=2, segment_bytes=4_096)
    for _ in range(12):
        reply = []
        cluster.host("a").armed = "disk.rename"
        while cluster.host("a").armed:  # Each entry fills half a WAL segment.
            task = msgspec.structs.replace(cluster.new_task("a", held=True), args=b'"%b"' % (b"x" * 2_000))
            reply.append(cluster.submit("a", [task]))
            cluster.run(0.003)
        cluster.run_until(lambda: cluster.has_session("a"), 10.0, "the restarted peer has a session")
        cluster.abandon(item for item in reply if not item.answered())
    cluster.finish()


def restart_from_snapshot_and_log() -> None:
    """Restart all peers from a snapshot followed by more log entries. Nothing may be lost."""
    cluster = ScenarioCluster(55, snapshot_entries=20, keep_entries=5, segment_bytes=4_096)
    cluster.write(cluster.leader(), 50)
    cluster.run(1.0)
    for peer in cluster.ids:
        cluster.world.kill(peer)
    for peer in cluster.ids:
        cluster.world.start(peer)
    cluster.finish()


def corrupt_wal_record() -> None:
    """Corrupt a WAL record. The peer must fail to start."""
    cluster = ScenarioCluster(56)
    cluster.submit("a", [cluster.new_task("a", key="pay 1 to bob", held=True)])
    cluster.write("a", 5)
    cluster.world.kill("b")
    disk = cluster.host("b").disk
    name, offset = next((n, disk.read(n).find(b"bob")) for n in disk.names() if b"bob" in disk.read(n))
    disk.files[name].data[offset : offset + 3] = b"eve"
    _require_startup_failure(cluster, "b", "a corrupt WAL")


def corrupt_snapshot_file() -> None:
    """Corrupt a snapshot. The peer must fail to start instead of loading partial state."""
    cluster = ScenarioCluster(57, snapshot_entries=20, keep_entries=5, segment_bytes=4_096)
    cluster.submit("a", [cluster.new_task("a", key="pay 1 to bob", held=True)])
    cluster.write("a", 50)
    cluster.run(1.0)
    cluster.world.kill("b")
    disk = cluster.host("b").disk
    for name in [name for name in disk.names() if snapshot_index(name) is not None]:
        offset = disk.read(name).find(b"bob")
        disk.files[name].data[offset : offset + 3] = b"eve"
    _require_startup_failure(cluster, "b", "a corrupt snapshot")


def _require_startup_failure(cluster: ScenarioCluster, peer: str, description: str) -> None:
    try:
        cluster.world.start(peer)
    except (CorruptWalError, MissingSnapshotError):
        cluster.world.wipe(peer)
        cluster.world.start(peer)
        cluster.finish()
        return
    require(False, "corruption_detection", f"the peer started from {description}")
