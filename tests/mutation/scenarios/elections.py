"""Scenarios for vote counting and configuration changes.

They cover the PySyncObj defects S5, S7 and S15, which `consensus/DESIGN.md` describes.
"""

from collections.abc import Callable

from quorate.consensus.protocol.messages import AppendEntries, Message, RequestVote, RequestVoteReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.core.log import CONFIG
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import HeldMessage, MessageInterceptor, pass_through


def duplicated_vote_messages() -> None:
    """Deliver one vote five times in a five-peer cluster. It must be counted once."""
    cluster = ScenarioCluster(43, peers=5)
    interceptor = MessageInterceptor(cluster.world)

    def rule(source: PeerId, target: PeerId, message: Message) -> Message | None:
        if isinstance(message, RequestVote):
            return message if target == min(peer for peer in alive if peer != source) else None
        if isinstance(message, RequestVoteReply) and message.granted:
            for _ in range(4):
                cluster.world.after(0.01, lambda: interceptor.deliver(HeldMessage(source, target, message)))
        return message

    gone = cluster.leader()
    alive = cluster.others(gone)
    interceptor.rule = rule
    cluster.world.kill(gone)
    cluster.run(5.0)
    leads = [peer for peer in alive if cluster.peer(peer).raft.role == "leader"]
    require(not leads, "election_quorum", f"{leads} became leader with two of five votes")
    interceptor.rule = pass_through
    cluster.finish()


def restart_after_disk_replacement() -> None:
    """Restart a peer that became a voter again after a disk replacement. It must still count towards the quorum."""
    cluster = ScenarioCluster(46)
    leader = cluster.leader()
    replaced, other = cluster.others(leader)
    cluster.world.wipe(replaced)
    cluster.world.start(replaced)
    cluster.run_until(
        lambda: all(cluster.peer(p).raft.is_voter(replaced) for p in cluster.ids),
        20.0,
        "the wiped peer is a voter again",
    )
    cluster.write(cluster.leader(), 3)
    cluster.run(1.0)
    for peer in cluster.ids:
        cluster.world.kill(peer)
    cluster.world.start(replaced)
    cluster.world.start(other)
    cluster.leader()
    cluster.finish()


def two_disks_replaced_at_once() -> None:
    """Wipe two of five disks. The peers must be readmitted in separate, sequential configuration changes."""
    cluster = ScenarioCluster(47, peers=5)
    interceptor = MessageInterceptor(cluster.world)
    configs: dict[int, set[int]] = {}

    def rule(source: PeerId, _target: PeerId, message: Message) -> Message:
        if isinstance(message, AppendEntries):
            known = configs.setdefault(message.term, set())
            known |= {index for command, index, _ in message.entries if command[:1] == CONFIG}
            # The commit index in a message lags behind the leader's own if the follower is not waiting for it.
            open_ = sorted(index for index in known if index > cluster.peer(source).raft.commit_index)
            require(
                len(open_) < 2,
                "single_membership_change",
                f"the configurations of entries {open_} are both uncommitted",
            )
        return message

    interceptor.rule = rule
    leader = cluster.leader()
    lost = cluster.others(leader)[:2]
    for peer in lost:
        cluster.world.wipe(peer)
    cluster.run(0.5)
    original_latency = cluster.world.network.delay_s
    cluster.world.network.delay_s = (0.02, 0.04)
    for peer in lost:
        cluster.world.start(peer)
    cluster.run_until(_are_voters(cluster, lost), 30.0, "both wiped peers are voters again")
    cluster.world.network.delay_s = original_latency
    require(any(configs.values()), SETUP, "no configuration was changed")
    cluster.finish()


def _are_voters(cluster: ScenarioCluster, lost: list[PeerId]) -> Callable[[], bool]:
    return lambda: all(cluster.peer(peer).raft.is_voter(item) for peer in cluster.ids for item in lost)
