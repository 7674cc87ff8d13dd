"""Scenarios with late, duplicated or stale replication messages.

They cover the PySyncObj defects S1, S2, S8 and S14, which `consensus/DESIGN.md` describes.
"""

from msgspec.structs import replace

from quorate.consensus.protocol.messages import AppendEntries, AppendEntriesReply, Message, SnapshotChunk
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.scenarios.harness import ScenarioCluster, require
from tests.mutation.scenarios.interceptor import HeldMessage, MessageInterceptor, pass_through

ENTRY_COUNT = 60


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
