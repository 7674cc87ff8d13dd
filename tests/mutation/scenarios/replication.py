"""Scenarios with deferred, late, duplicated or stale replication messages.

They cover the PySyncObj defects S1, S2, S8 and S14, which `consensus/DESIGN.md` describes.
"""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Cancel
from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, Message, SnapshotChunk, TimeoutNow
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.storage.snapshot import snapshot_index
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import HeldMessage, MessageInterceptor, pass_through, without_entries

ENTRY_COUNT = 60
COMMIT_S = 0.0051
"""The longest round trip and flush in the simulator. A commit that had to wait for `hedge_s` takes longer."""


def snapshot_sent_to_diverged_peer() -> None:
    """Send a snapshot to a former leader that has uncommitted entries. It must not commit those entries."""
    cluster = ScenarioCluster(31, snapshot_entries=20, keep_entries=5)
    old_leader = cluster.leader()
    with cluster.partition(old_leader):
        uncommitted = cluster.write_without_waiting(old_leader, 5, deadline_s=2.0)
        cluster.run(3.0)
        cluster.write(cluster.leader(), ENTRY_COUNT)
    cluster.run(3.0)
    require(
        not any(reply.done for reply in uncommitted),
        "durability",
        "a write that reached only one disk was acknowledged",
    )
    cluster.finish()


def snapshot_conflicts_with_longer_log() -> None:
    """Install a snapshot on a peer whose log conflicts with the snapshot and extends past the snapshot's index.

    The peer must discard its log.
    """
    cluster = ScenarioCluster(35, snapshot_entries=20, keep_entries=5)
    old_leader = cluster.leader()
    with cluster.partition(old_leader):
        cluster.abandon(cluster.write_without_waiting(old_leader, ENTRY_COUNT + 40, deadline_s=1.0))
        cluster.run(3.0)
        cluster.write(cluster.leader(), ENTRY_COUNT)
    own, covered = cluster.peer(old_leader).raft, cluster.peer(cluster.leader()).raft.commit_index
    require(
        own.last_index > covered,
        SETUP,
        f"the diverged log ends at {own.last_index}, before the snapshot index {covered}",
    )
    leader_raft = cluster.peer(cluster.leader()).raft
    cluster.run_until(lambda: own.last_index <= leader_raft.last_index, 3.0, "the conflicting entries are discarded")
    cluster.finish()


def heartbeat_to_diverged_follower() -> None:
    """Send heartbeats to a follower whose log has diverged from the leader's.

    The follower must not use the leader's commit index to commit its own diverged entries.
    """
    cluster = ScenarioCluster(32, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    old_leader = cluster.leader()
    holder = cluster.others(old_leader)[0]
    common = cluster.peer(holder).raft.last_index
    with cluster.partition(old_leader, holder):
        cluster.abandon(cluster.write_without_waiting(old_leader, 5, deadline_s=1.0))
        cluster.run(0.05)
        require(cluster.peer(holder).raft.last_index > common, SETUP, "the follower's log did not diverge")
        cluster.world.kill(old_leader)
        cluster.run(3.0)
        cluster.write(cluster.leader(), 20)
    interceptor.rule = lambda _source, target, message: without_entries(message) if target == holder else message
    cluster.run(3.0)
    interceptor.rule = pass_through
    cluster.finish()


def diverged_follower_decides_commit() -> None:
    """Leave a new leader one acknowledgement short of a majority while a diverged follower answers its heartbeats.

    The follower must not acknowledge the entries that it verified against the previous leader's log.
    """
    cluster = ScenarioCluster(32, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    old_leader = cluster.leader()
    holder = cluster.others(old_leader)[0]
    with cluster.partition(old_leader, holder):
        cluster.abandon(cluster.write_without_waiting(old_leader, 1, deadline_s=1.0))
        cluster.run(0.05)
        cluster.world.kill(old_leader)

        def reach_one_follower(source: PeerId, target: PeerId, message: Message) -> Message:
            return message if target == cluster.others(old_leader, holder, source)[0] else without_entries(message)

        interceptor.rule = reach_one_follower
        cluster.run(3.0)
    diverged_to = cluster.peer(holder).raft.last_index
    leader = cluster.peer(cluster.leader()).raft
    require(leader.commit_index < diverged_to <= leader.last_index, SETUP, "the diverged entry is not contested")
    cluster.run(1.0)
    interceptor.rule = pass_through
    cluster.finish()


def redelivered_append_of_matching_entries() -> None:
    """Redeliver an old append and kill the leader. The follower must keep its later acknowledged entries."""
    cluster = ScenarioCluster(33)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    holder, other = cluster.others(leader)
    links = cluster.isolate(other)
    cluster.run(0.5)
    seen: list[HeldMessage] = []
    commit = cluster.peer(holder).raft.commit_index

    def rule(source: PeerId, target: PeerId, message: Message) -> Message:
        if not isinstance(message, AppendEntries) or target != holder:
            return message
        if message.entries:
            seen.append(HeldMessage(source, target, message))
        return replace(message, commit=min(message.commit, commit))

    interceptor.rule = rule
    cluster.write(leader, 8)
    interceptor.deliver(seen[0])
    cluster.world.kill(leader)
    cluster.run(0.05)
    cluster.reconnect(links)
    cluster.write(cluster.leader())
    cluster.finish()


def redelivered_old_snapshot() -> None:
    """Redeliver the chunks of an old snapshot. The follower's state must not move backwards."""
    cluster = ScenarioCluster(34, snapshot_entries=20, keep_entries=5)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    lagging = cluster.others(leader)[0]
    chunks: list[HeldMessage] = []

    def rule(source: PeerId, target: PeerId, message: Message) -> Message:
        if isinstance(message, SnapshotChunk) and target == lagging and message.data:
            chunks.append(HeldMessage(source, target, message))
        return message

    interceptor.rule = rule
    with cluster.partition(lagging):
        cluster.run(2.5)
        cluster.write(leader, ENTRY_COUNT)
    cluster.run_until(
        lambda: cluster.peer(lagging).raft.counters.snapshots_installed > 0, 10.0, "a snapshot is installed"
    )
    sent = list(chunks)
    cluster.write(leader, ENTRY_COUNT)
    for item in sent:
        interceptor.deliver(item)
    cluster.run(1.0)
    cluster.finish()


def snapshot_of_matching_log_prefix() -> None:
    """Send a follower a snapshot that covers only the start of its log, and then kill the leader.

    The follower must keep the log entries that come after the snapshot.
    """
    cluster = ScenarioCluster(35, snapshot_entries=20, keep_entries=15)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    holder, other = cluster.others(leader)
    links = cluster.isolate(other)
    cluster.run(0.5)
    commit = cluster.peer(holder).raft.commit_index
    interceptor.rule = lambda _source, target, message: (
        replace(message, commit=min(message.commit, commit))
        if isinstance(message, AppendEntries) and target == holder
        else message
    )
    cluster.write(leader, 30)
    cluster.run(0.2)
    disk = cluster.host(leader).disk
    name = max(name for name in disk.names() if snapshot_index(name) is not None)
    index, data = snapshot_index(name), disk.read(name)
    raft = cluster.peer(holder).raft
    assert index is not None
    require(raft.commit_index < index < raft.last_index, SETUP, "the snapshot is not in the middle of the log")
    term = cluster.peer(leader).raft.term
    chunk = SnapshotChunk(term, index, _term_of(cluster, holder, index), 0, len(data), data, 0, 0)
    interceptor.deliver(HeldMessage(leader, holder, chunk))
    cluster.run(0.02)
    cluster.world.kill(leader)
    cluster.run_until(
        lambda: cluster.peer(holder).raft.counters.snapshots_installed > 0, 5.0, "the snapshot is installed"
    )
    cluster.reconnect(links)
    cluster.write(cluster.leader())
    cluster.finish()


def _term_of(cluster: ScenarioCluster, peer_id: PeerId, index: int) -> int:
    return cluster.peer(peer_id).raft.log.term_at(index)


def append_reply_from_earlier_term() -> None:
    """Deliver AppendEntries replies from an earlier term to a re-elected leader.

    The leader must not count them as acknowledgements of its new log entries.
    """
    cluster = ScenarioCluster(36, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    first = cluster.leader()
    holder, fresh, *rest = cluster.others(first)
    interceptor.rule = lambda source, target, message: (
        None
        if isinstance(message, AppendEntriesReply) and message.match and (source, target) == (holder, first)
        else message
    )
    with cluster.partition(first, holder):
        cluster.write_without_waiting(first, 60, deadline_s=1.5)
        cluster.run(4.0)
        stale = interceptor.take(AppendEntriesReply, holder, first)
        cluster.write(cluster.leader())
    interceptor.rule = pass_through
    cluster.run(3.0)
    _make_leader(cluster, first)
    with cluster.partition(first, fresh):
        reply = cluster.write_without_waiting(first, 90, deadline_s=1.0)
        for item in stale:
            interceptor.deliver(item)
        cluster.run(0.1)
        cluster.world.kill(first)
        cluster.world.kill(fresh)
        cluster.run(1.0)
        cluster.write(cluster.leader())
    del reply, rest
    cluster.finish()


def read_from_leader_with_one_of_four_followers() -> None:
    """Leave the leader of five peers with one follower, while the other three elect a leader and commit a write.

    The old leader has not noticed the partition yet. It must not confirm a read, which would miss that write.
    """
    cluster = ScenarioCluster(37, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    old_leader = cluster.leader()
    follower, successor, *_ = cluster.others(old_leader)
    minority = {old_leader, follower}

    def rule(source: PeerId, target: PeerId, message: Message) -> Message | None:
        return message if (source in minority) == (target in minority) else None

    # A delayed leadership transfer elects the successor before the old leader's check-quorum timer expires.
    interceptor.rule = lambda _source, _target, message: None if isinstance(message, TimeoutNow) else message
    raft = cluster.peer(old_leader).raft
    require(raft.transfer(successor), SETUP, "the leadership transfer did not start")
    cluster.world.wake(old_leader)
    cluster.run(0.1)
    interceptor.rule = rule
    interceptor.deliver(interceptor.take(TimeoutNow)[0])
    cluster.run_until(lambda: cluster.peer(successor).raft.ready_to_serve, 0.5, "the successor leads")
    cluster.write(successor)
    written = cluster.peer(successor).raft.commit_index
    require(raft.leading, SETUP, "the old leader has already stepped down")
    indexes = cluster.read(old_leader, deadline_s=0.5)
    cluster.run(1.0)
    require(
        indexes == [None],
        "linearizable_read",
        f"{old_leader} answered a read with {indexes} after index {written} was acknowledged",
    )
    interceptor.rule = pass_through
    cluster.finish()


def each_follower_freezes_between_entries() -> None:
    """Freeze each follower in turn while nobody waits on it. The other one must get the next entry in its place."""
    cluster = ScenarioCluster(39)
    leader = cluster.leader()
    raft = cluster.peer(leader).raft
    for frozen in cluster.others(leader) * 5:
        cluster.run(0.53)
        for _ in range(2):  # The first entry after a heartbeat goes to every follower.
            _commit_entry(cluster, leader, COMMIT_S)
        cluster.world.freeze(frozen)
        _commit_entry(cluster, leader, COMMIT_S + raft.settings.hedge_s)
        cluster.world.thaw(frozen)
    cluster.finish()


def _commit_entry(cluster: ScenarioCluster, leader: PeerId, within_s: float) -> None:
    peer = cluster.peer(leader)
    index = peer.raft.last_index + 1
    peer.propose(Cancel(peer.new_id(), ""), peer.now() + 1.0, lambda _outcome, _index: None)
    cluster.world.wake(leader)
    cluster.run_until(lambda: peer.raft.commit_index >= index, within_s, "the entry is committed")


def _make_leader(cluster: ScenarioCluster, target: PeerId) -> None:
    """Transfer leadership until the target leads."""
    for _ in range(20):
        leader = cluster.world.leader()
        if leader is not None and leader.id == target and leader.raft.ready_to_serve:
            return
        if leader is not None and leader.id != target:
            leader.raft.transfer(target)
            cluster.world.wake(leader.id)
        cluster.run(1.0)
    require(False, "progress", f"leadership could not be transferred to {target}")
