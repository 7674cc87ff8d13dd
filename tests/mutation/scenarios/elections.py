"""Scenarios for vote persistence, vote counting and configuration changes.

They cover the PySyncObj defects S5, S7, S15 and L3, which `consensus/DESIGN.md` describes.
"""

from collections.abc import Callable

from quorate.consensus.protocol.messages import AppendEntries, Message, PreVote, RequestVote, RequestVoteReply
from quorate.consensus.protocol.ports import PeerId, Sync
from quorate.consensus.raft.core.log import CONFIG
from tests.mutation.scenarios.harness import SETUP, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import HeldMessage, MessageInterceptor, pass_through


def two_candidates_in_one_term() -> None:
    """Let two candidates ask the same voter at the same time. At most one may become leader."""
    cluster, interceptor, vote_requests = _two_candidates(41)
    for item in vote_requests:
        interceptor.deliver(item)
    cluster.run(0.5)
    _heal(cluster, interceptor)


def voter_loses_power_after_voting() -> None:
    """Cut a voter's power before its vote is flushed to disk. The voter must not have sent that vote yet."""
    for seed in range(42, 46):  # Use several seeds, because an unflushed sector may survive.
        cluster, interceptor, (first, second) = _two_candidates(seed)
        voter = cluster.host(first.target)
        original_latency, voter.disk.flush_s = voter.disk.flush_s, (0.5, 0.6)
        interceptor.deliver(first)
        cluster.run(0.01)
        cluster.world.lose_power(voter.id)
        voter.disk.flush_s = original_latency
        cluster.world.start(voter.id)
        raft = cluster.peer(voter.id).raft
        cluster.run_until(lambda: second.source in raft.connected_peers(), 1.0, "the voter reconnects")  # noqa: B023 - called within this iteration
        interceptor.deliver(second)
        cluster.run(0.1)
        _heal(cluster, interceptor)


def vote_requested_during_flush() -> None:
    """Request a vote while the voter is flushing earlier writes, and cut its power once that flush completes.

    The vote belongs to the next flush, so the voter must not have sent it yet.
    """
    for seed in range(42, 46):  # Use several seeds, because an unflushed sector may survive.
        cluster, interceptor, (first, second) = _two_candidates(seed)
        interceptor.rule = _votes_only
        voter = cluster.host(first.target)
        original_latency, voter.disk.flush_s = voter.disk.flush_s, (0.05, 0.05)
        cluster.peer(voter.id).raft.write_durably([Sync(voter.disk.names()[0])], lambda: None)
        cluster.world.wake(voter.id)
        cluster.run(0.01)
        require(cluster.peer(voter.id).raft.gate.flushing, SETUP, "the voter is not flushing")
        interceptor.deliver(first)
        cluster.run(0.06)
        require(cluster.peer(voter.id).raft.gate.flushing, SETUP, "the vote is already flushed")
        cluster.world.lose_power(voter.id)
        voter.disk.flush_s = original_latency
        cluster.world.start(voter.id)
        raft = cluster.peer(voter.id).raft
        cluster.run_until(lambda: second.source in raft.connected_peers(), 1.0, "the voter reconnects")  # noqa: B023 - called within this iteration
        interceptor.deliver(second)
        cluster.run(0.1)
        _heal(cluster, interceptor)


def voter_restarts_after_voting() -> None:
    """Restart a voter after it has voted. It must not vote again in the same term."""
    for seed in range(42, 46):
        cluster, interceptor, (first, second) = _two_candidates(seed)
        interceptor.rule = _votes_only
        interceptor.deliver(first)
        cluster.run(0.1)
        cluster.world.kill(first.target)
        cluster.world.start(first.target)
        raft = cluster.peer(first.target).raft
        cluster.run_until(lambda: second.source in raft.connected_peers(), 1.0, "the voter reconnects")  # noqa: B023 - called within this iteration
        interceptor.deliver(second)
        cluster.run(0.1)
        _heal(cluster, interceptor)


def _votes_only(_source: PeerId, _target: PeerId, message: Message) -> Message | None:
    """Hold back appends and new vote requests, so that all logs stay equally up to date."""
    return None if isinstance(message, RequestVote | PreVote | AppendEntries) else message


def _two_candidates(seed: int) -> tuple[ScenarioCluster, MessageInterceptor, list[HeldMessage]]:
    """Make two disconnected peers candidates in the same term, and hold their vote requests to the third peer."""
    cluster = ScenarioCluster(seed)
    interceptor = MessageInterceptor(cluster.world)
    voter = cluster.leader()
    peer_a, peer_b = cluster.others(voter)
    links = cluster.isolate(*cluster.ids)
    cluster.peer(voter).raft.stand_down()
    cluster.run(3.0)
    interceptor.rule = lambda _source, _target, message: None if isinstance(message, RequestVote) else message
    cluster.reconnect([link for link in links if voter in link])

    def both() -> bool:
        first, second = cluster.peer(peer_a).raft, cluster.peer(peer_b).raft
        return (first.role, second.role, first.term) == ("candidate", "candidate", second.term) and len(
            held_requests()
        ) == 2

    def held_requests() -> list[HeldMessage]:
        term = cluster.peer(peer_a).raft.term
        vote_requests = {held.source: held for held in interceptor.held if _is_request(held, voter, term)}
        return [vote_requests[peer] for peer in sorted(vote_requests)]

    cluster.run_until(both, 60.0, "two peers are candidates in the same term")
    interceptor.rule = lambda _source, _target, message: None if isinstance(message, RequestVote | PreVote) else message
    return cluster, interceptor, held_requests()


def _is_request(held: HeldMessage, voter: PeerId, term: int) -> bool:
    return isinstance(held.message, RequestVote) and held.target == voter and held.message.term == term


def _heal(cluster: ScenarioCluster, interceptor: MessageInterceptor) -> None:
    interceptor.rule = pass_through
    for peer in cluster.ids:
        cluster.world.kill(peer)
    cluster.finish()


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


def candidate_with_outdated_log() -> None:
    """Arrange that the only candidate in an election is a peer that lacks committed entries. It must not win."""
    cluster = ScenarioCluster(44)
    leader = cluster.leader()
    lagging, holder = cluster.others(leader)
    with cluster.partition(lagging):
        cluster.run(0.5)
        cluster.write(leader, 5)
        cluster.peer(holder).raft.stand_down()
        cluster.world.kill(leader)
    cluster.run(5.0)
    cluster.world.kill(holder)
    cluster.finish()


def candidate_with_longer_log_from_earlier_term() -> None:
    """Arrange that the only candidate is a former leader whose log is long but lacks committed entries.

    It must not win, because the voter's last entry has a higher term (Raft paper, section 5.4.1).
    """
    cluster = ScenarioCluster(48)
    candidate = cluster.leader()
    with cluster.partition(candidate):
        cluster.abandon(cluster.write_without_waiting(candidate, 60, deadline_s=1.0))
        cluster.run(3.0)
        leader = cluster.leader()
        (voter,) = cluster.others(candidate, leader)
        cluster.write(leader, 2)
        cluster.peer(voter).raft.stand_down()
        cluster.world.kill(leader)
    raft = cluster.peer(candidate).raft
    require(raft.last_index > cluster.peer(voter).raft.last_index, SETUP, "the candidate's log is not longer")
    cluster.run(5.0)
    require(not raft.leading, "leader_completeness", f"{candidate} was elected although it lacks committed entries")
    cluster.finish()


def vote_request_to_wiped_peer() -> None:
    """Of the two peers that store the committed entries, kill one and wipe the other's disk.

    The wiped peer must not help to elect the third peer, which lacks those entries.
    """
    cluster = ScenarioCluster(45)
    leader = cluster.leader()
    lagging, holder = cluster.others(leader)
    with cluster.partition(lagging):
        cluster.run(0.5)
        cluster.write(leader, 5)
        cluster.world.kill(leader)
        cluster.world.wipe(holder)
    cluster.world.start(holder)
    cluster.run(5.0)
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


def isolated_leader_steps_down() -> None:
    """Isolate the leader. It must step down on its own (check-quorum, Raft thesis section 6.2)."""
    cluster = ScenarioCluster(67)
    isolated = cluster.leader()
    links = cluster.isolate(isolated)
    cluster.run(2.5)
    require(
        not cluster.peer(isolated).raft.leading,
        "check_quorum",
        f"{isolated} is still the leader after 2.5 s of isolation",
    )
    cluster.reconnect(links)
    cluster.finish()
