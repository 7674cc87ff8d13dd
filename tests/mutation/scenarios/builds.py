"""Scenarios in which a faulty build of Quorate must be stopped before it does harm."""

from msgspec import msgpack
from msgspec.structs import replace

from quorate.consensus.compatibility.startup import IncompatibleDataDirError
from quorate.consensus.fsm import dispatch
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.commands import IdempotentCommand, Op, Submit
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.patch import Patch
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require

CHECK = "safe_upgrade"
UNKNOWN_COMMAND = msgpack.encode(["from_a_faulty_build"])


def leader_appends_undecodable_command() -> None:
    """Let a faulty leader append a command that no other peer knows. They must replace the leader and the entry."""
    cluster = ScenarioCluster(81)
    faulty = cluster.leader()
    cluster.write(faulty, 2)
    index = _append_unknown_command(cluster, faulty)
    cluster.run(0.3)
    for peer in map(cluster.peer, cluster.others(faulty)):
        require(peer.raft.last_index < index, CHECK, f"{peer.id} stored an entry that it cannot decode")
        _require_unready_at(peer, index)
    cluster.write(cluster.others(faulty)[0])
    cluster.finish()
    for peer in map(cluster.peer, cluster.ids):
        require(peer.status().checks["applied"].ok, CHECK, f"{peer.id} still reports the replaced entry")


def leader_is_rolled_back_with_undecodable_tail() -> None:
    """Restart a leader whose log ends with an undecodable entry. It must start, and the entry must not commit."""
    cluster = ScenarioCluster(82)
    faulty = cluster.leader()
    _append_unknown_command(cluster, faulty)
    cluster.run(0.3)
    cluster.world.kill(faulty)
    error = _startup_error(cluster, faulty)
    require(not error, CHECK, f"the rollback failed: {error}")
    cluster.write(faulty)
    cluster.finish()


def undecodable_commands_are_proposed() -> None:
    """Propose and forward undecodable commands. They must be rejected without reaching the log."""
    cluster = ScenarioCluster(83)
    leader = cluster.peer(cluster.leader())
    follower, reply = cluster.peer(cluster.others(leader.id)[0]), ReplyRecorder()
    term = leader.raft.term
    leader.propose(IdempotentCommand("key", UNKNOWN_COMMAND), leader.now() + 5.0, reply)
    require(reply.rejected, CHECK, "the proposer accepted a command that it cannot decode")

    # The follower's build encodes one command in a way that only it understands.
    faulty, valid = cluster.submit(follower.id), cluster.submit(follower.id)
    pending = list(follower.replica.proposer.pending.values())[-2]
    pending.data = msgpack.encode(replace(codec.decode_op(pending.data), command=UNKNOWN_COMMAND))
    cluster.run(0.5)
    require(faulty.rejected, CHECK, f"the leader answered an undecodable command with {faulty.outcome}")
    require(valid.done, CHECK, f"the leader answered the valid command next to it with {valid.outcome}")
    cluster.finish()
    require(leader.raft.term == term, CHECK, "an undecodable command caused an election")


def undecodable_command_is_committed() -> None:
    """Commit an undecodable command on a single peer, which must neither continue after it nor start again."""
    cluster = ScenarioCluster(84, peers=1)
    peer = cluster.peer(cluster.leader())
    cluster.write(peer.id)
    cluster.world.watchers.clear()  # The checkers report every halted peer.
    index = _append_unknown_command(cluster, peer.id)
    cluster.run(1.0)
    require(peer.raft.applied_index == index - 1, CHECK, f"{peer.id} skipped the committed entry {index}")
    _require_unready_at(peer, index)
    require(cluster.submit(peer.id).rejected and not peer.replica.serving, CHECK, f"{peer.id} still serves")
    cluster.world.kill(peer.id)
    require(f"index {index}" in _startup_error(cluster, peer.id), CHECK, f"{peer.id} started before entry {index}")


def peer_restarts_with_changed_rule() -> None:
    """Restart each killed peer with a build that applies a command differently, and then roll it back."""
    cluster = ScenarioCluster(85)
    for peer in cluster.ids:
        cluster.write(peer)
        cluster.run(0.5)
        cluster.world.kill(peer)
        with Patch() as patch:
            patch.setitem(dispatch.APPLY, Submit, lambda _store, _command: None)
            require(_startup_error(cluster, peer), CHECK, f"{peer} started although its log replays to another state")
        cluster.world.start(peer)
    cluster.finish()


def _append_unknown_command(cluster: ScenarioCluster, leader: PeerId) -> int:
    cluster.run(0.5)
    peer = cluster.peer(leader)
    op = msgpack.encode(Op("faulty", 1, 1, 1, UNKNOWN_COMMAND))
    peer.raft.propose(codec.encode_entry(peer.machine.elapsed, peer.machine.stamp, False, [op]))
    cluster.world.wake(leader)
    return peer.raft.last_index


def _require_unready_at(peer: Peer, index: int) -> None:
    status = peer.status()
    is_reported = not status.ready and f"index {index}" in status.checks["applied"].detail
    require(is_reported, CHECK, f"{peer.id} does not report that it cannot decode entry {index}")


def _startup_error(cluster: ScenarioCluster, peer: PeerId) -> str:
    """Start a peer, and return "" or the reason why it has rejected its data directory without changing it."""
    disk = cluster.host(peer).disk
    before = {name: disk.read(name) for name in disk.names()}
    try:
        cluster.world.start(peer)
    except IncompatibleDataDirError as error:
        require(before == {name: disk.read(name) for name in disk.names()}, CHECK, f"{peer} changed a file")
        return str(error)
    return ""
