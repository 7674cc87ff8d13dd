"""Give a simulated cluster a past, so that a short run works with the large numbers of an old cluster.

Invariant: the initial voters start from ordinary data directories, whose snapshot has large counters and no records.
"""

from quorate.consensus.fsm import StateMachine
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.codec import encode_entry, encode_recovery_entry
from quorate.consensus.protocol.lineage import Lineage
from quorate.consensus.protocol.members import initial_config
from quorate.consensus.raft.bootstrap import derive_bootstrap_id
from quorate.consensus.raft.core.identity import DiskIdentity, write_identity
from quorate.consensus.storage.files import write_atomically
from quorate.consensus.storage.snapshot import SnapshotHeader, SnapshotWriter, snapshot_name
from quorate.consensus.storage.wal import EMPTY, WriteAheadLog
from quorate.netsim.scenario.scenario import Past
from quorate.netsim.world.cluster import SimCluster
from quorate.scheduling.model.hlc import next_stamp

CHUNK_BYTES = 65_536


def build_old_state(world: SimCluster, past: Past) -> StateMachine:
    """Return the state at `past.index` of a cluster that has issued about as many of all its numbers."""
    wall_ms = world.wall_start_ms
    level = world.settings_of(world.ids[0]).levels[1]
    store = Store()
    now = store.now
    store.counters.touch("")
    now.seq = now.fence = now.version = now.tickets = now.reconciled = now.failures = past.index
    machine = StateMachine(store)
    elapsed_ms = min(past.index, wall_ms // 2)
    entry = encode_entry(elapsed_ms, next_stamp(0, wall_ms), False, [], initial_level=level)
    machine.apply(past.index - 1, past.term, entry)
    machine.apply(past.index, past.term, encode_recovery_entry(wall_ms) if past.is_recovered else entry)
    return machine


def write_old_directories(world: SimCluster, past: Past) -> None:
    """Fill the empty disks of the initial voters, before any of them starts."""
    rng = world.stream("old directories")
    disks = {peer: f"{rng.getrandbits(128):032x}" for peer in world.initial_voters}
    settings = world.settings_of(world.ids[0])
    cluster = settings.cluster
    state = build_old_state(world, past).begin_snapshot()
    writer = SnapshotWriter()
    snapshot = writer.begin(SnapshotHeader(cluster, past.index, past.term, initial_config(disks)))
    while chunk := state.chunk(CHUNK_BYTES):
        snapshot += writer.chunk(chunk)
    snapshot += writer.end()
    bootstrap_id = derive_bootstrap_id(cluster, disks)
    for peer, disk_id in disks.items():
        wal = WriteAheadLog(cluster, disk_id, settings.segment_bytes, EMPTY)
        wal.reset(past.index, past.term)
        wal.save_hard_state(past.term, None)
        lineage = Lineage(bootstrap_id)
        identity = DiskIdentity(cluster, peer, disk_id, past.index, bootstrap_id, disks, "voter", lineage=lineage)
        ops = [*write_atomically(snapshot_name(past.index), snapshot), *wal.take(), *write_identity(identity)]
        world.hosts[peer].disk.apply_offline(ops)
