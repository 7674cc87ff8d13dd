"""Scenarios for applying entries exactly once and in order, and for reads.

They cover the PySyncObj defects S6 and S9 to S11, which `consensus/DESIGN.md` describes.
"""

from collections import Counter

from msgspec.structs import replace

from quorate.consensus.protocol.codec import encode_message
from quorate.consensus.protocol.commands import Outcome, Refused
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    Forward,
    ForwardRejected,
    Message,
    ReadIndexReply,
    ReadIndexRequest,
)
from quorate.consensus.protocol.ports import PeerId
from tests.mutation.scenarios.harness import ReplyRecorder, ScenarioCluster, require
from tests.mutation.scenarios.interceptor import MessageInterceptor, pass_through, without_entries


class InjectedError(Exception):
    """An error that a scenario raises on purpose."""


def exception_during_apply() -> None:
    """Raise an exception while a log entry is applied. The peer must stop and recover its state from disk."""
    cluster = ScenarioCluster(61)
    victim = cluster.others(cluster.leader())[0]
    state = cluster.peer(victim).machine
    apply, runs = state.apply, Counter[int]()

    def explode(index: int, term: int, entry: bytes) -> object:
        runs[index] += 1
        require(runs[index] == 1, "apply_once", f"entry {index} ran {runs[index]} times on {victim}")
        apply(index, term, entry)
        raise InjectedError(f"after entry {index}")

    state.apply = explode  # type: ignore[method-assign, assignment]
    reply = cluster.submit(cluster.leader())
    _run_until_error(cluster, victim)
    cluster.run_until(reply.answered, 10.0, "the other peers commit the request")
    cluster.finish()


def exception_in_reply_callback() -> None:
    """Raise an exception in the callback that receives a proposal's result. No log entry may be applied twice."""
    cluster = ScenarioCluster(62)
    caller = cluster.others(cluster.leader())[0]
    peer = cluster.peer(caller)
    runs, apply = Counter[int](), peer.machine.apply

    def counted(index: int, term: int, entry: bytes) -> object:
        runs[index] += 1
        require(runs[index] == 1, "apply_once", f"entry {index} ran {runs[index]} times on {caller}")
        return apply(index, term, entry)

    def broken(_outcome: Outcome, _index: int) -> None:
        raise InjectedError("in the reply callback")

    peer.machine.apply = counted  # type: ignore[method-assign, assignment]
    peer.submit([cluster.new_task(caller, held=True)], peer.now() + 5.0, broken)
    cluster.world.wake(caller)
    _run_until_error(cluster, caller)
    cluster.finish()


def _run_until_error(cluster: ScenarioCluster, victim: PeerId) -> None:
    """Run until the injected error is raised, step the peer a few more times, and then restart it."""
    try:
        cluster.run(2.0)
    except InjectedError:
        for _ in range(3):
            try:
                cluster.peer(victim).step()
            except (InjectedError, RuntimeError, ValueError):
                continue
        cluster.world.kill(victim)
        cluster.world.start(victim)
        return
    require(False, "directed", "the injected error was not raised")


def read_index_reply_for_previous_incarnation() -> None:
    """Deliver a ReadIndex reply to a follower that has since restarted. It must not use the reply."""
    cluster = ScenarioCluster(64)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    requester, _ = cluster.others(leader)
    interceptor.rule = lambda _source, target, message: (
        None if isinstance(message, ReadIndexReply) and target == requester else message
    )
    cluster.read(requester)
    cluster.run(0.05)
    old = interceptor.take(ReadIndexReply, target=requester)
    require(old, "directed", "no ReadIndex reply was intercepted")
    cluster.world.kill(requester)
    written = cluster.write(leader, 3)[-1]

    def rule(source: PeerId, target: PeerId, message: Message) -> Message | None:
        if isinstance(message, AppendEntries) and target == requester:
            return replace(message, entries=[])
        return None if source == requester and isinstance(message, ReadIndexRequest) else message

    interceptor.rule = rule
    cluster.world.start(requester)
    cluster.run(1.0)
    require(cluster.peer(requester).raft.leader is not None, "directed", "the restarted peer does not know the leader")
    seen = cluster.read(requester)
    cluster.run(0.05)
    for item in old:
        interceptor.deliver(item)
    cluster.run(0.05)
    stale = seen and seen[0] is not None and cluster.find(requester, written) is None
    require(not stale, "linearizable_reads", f"a read on {requester} missed acknowledged task {written}")
    interceptor.rule = pass_through
    cluster.finish()


def read_during_pending_read_index() -> None:
    """Start a read while an older ReadIndex reply is in flight. The read must see writes acknowledged since then."""
    cluster = ScenarioCluster(65)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    requester, _ = cluster.others(leader)

    def rule(_source: PeerId, target: PeerId, message: Message) -> Message | None:
        if isinstance(message, AppendEntries) and target == requester:
            return replace(message, entries=[])
        return None if isinstance(message, ReadIndexReply) and target == requester else message

    interceptor.rule = rule
    cluster.read(requester)
    cluster.run(0.05)
    written = cluster.write(leader)[-1]
    visible: list[bool] = []
    peer = cluster.peer(requester)
    peer.read(
        peer.now() + 1.0, lambda index: visible.append(index is None or cluster.find(requester, written) is not None)
    )
    cluster.world.wake(requester)
    cluster.run(0.01)
    old = interceptor.take(ReadIndexReply, target=requester)
    require(len(old) == 1, "directed", f"intercepted {len(old)} ReadIndex replies, expected 1")
    interceptor.deliver(old[0])
    cluster.run(0.05)
    require(all(visible), "linearizable_reads", f"a read on {requester} missed acknowledged task {written}")
    interceptor.rule = pass_through
    cluster.finish()


def read_during_pending_leader_probe() -> None:
    """Send a second read while the leader is confirming its leadership for the first.

    The leader must confirm its leadership again before it serves the second read.
    """
    cluster = ScenarioCluster(95)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    first, second = cluster.others(leader)
    without_echo = True

    def rule(_source: PeerId, target: PeerId, message: Message) -> Message:
        if isinstance(message, AppendEntriesReply) and without_echo:
            return replace(message, probe=0)
        return without_entries(message) if target == second else message

    interceptor.rule = rule
    cluster.read(first)
    cluster.run(0.02)
    written = cluster.write(leader)[-1]
    visible: list[bool] = []
    peer = cluster.peer(second)
    peer.read(
        peer.now() + 1.0, lambda index: visible.append(index is None or cluster.find(second, written) is not None)
    )
    cluster.world.wake(second)
    cluster.run(0.02)
    without_echo = False
    cluster.run(0.2)
    require(all(visible), "linearizable_reads", f"a read on {second} missed acknowledged task {written}")
    interceptor.rule = pass_through
    cluster.finish()


def late_heartbeat_replies_to_deposed_leader() -> None:
    """Deliver old heartbeat replies to a leader that is cut off from the other peers.

    The leader must not take them as proof of its leadership for a read that started after they were sent.
    """
    cluster = ScenarioCluster(97)
    interceptor = MessageInterceptor(cluster.world)
    old = cluster.leader()
    others = cluster.others(old)
    interceptor.rule = lambda _, target, message: (
        None if target == old and isinstance(message, AppendEntriesReply) else message
    )
    cluster.run_until(lambda: len(interceptor.held) >= 3, 5.0, "heartbeats are answered")
    late = interceptor.take(AppendEntriesReply)[:3]
    cluster.isolate(old)
    for after_s, held in zip((0.5, 1.1), late, strict=False):
        cluster.world.after(after_s, interceptor.deliver, held)  # Keep the old leader from stepping down.
    cluster.run_until(
        lambda: any(cluster.peer(peer).raft.ready_to_serve for peer in others), 1.7, "a new leader is elected"
    )
    new = next(peer for peer in others if cluster.peer(peer).raft.ready_to_serve)
    written = cluster.write(new)[-1]
    require(cluster.peer(old).raft.leading, "directed", f"{old} does not lead any more")
    seen = cluster.read(old, 1.0)
    cluster.run(0.02)
    interceptor.deliver(late[-1])
    cluster.run(1.1)
    stale = seen != [None] and cluster.find(old, written) is None
    require(not stale, "linearizable_reads", f"a read on {old} missed acknowledged task {written}")
    interceptor.rule = pass_through
    cluster.finish()


def proposal_committed_inside_snapshot() -> None:
    """Make a peer learn from a snapshot, instead of from the log, that its own proposal was committed.

    The peer must still answer the caller, using the result that is stored in the snapshot.
    """
    cluster = ScenarioCluster(65, snapshot_entries=20, keep_entries=5)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    requester = cluster.others(leader)[0]
    interceptor.rule = lambda _source, target, message: (
        None if isinstance(message, AppendEntries) and target == requester else message
    )
    reply = cluster.submit(requester, deadline_s=20.0)
    cluster.run(0.3)
    cluster.write(leader, 60)
    interceptor.rule = pass_through
    with cluster.partition(requester):
        cluster.run(2.5)
    cluster.run_until(reply.answered, 18.0, "the request is answered")
    require(reply.done, "idempotency", f"a committed request was reported as {reply.outcome}")
    cluster.finish()


def resent_proposal_rejected_once() -> None:
    """Send a proposal twice and reject one copy.

    The other copy may still commit, so the caller must not be told that the proposal was rejected.
    """
    cluster = ScenarioCluster(67)
    interceptor = MessageInterceptor(cluster.world)
    leader = cluster.leader()
    requester = cluster.others(leader)[0]
    taken: list[int] = []

    def rule(source: PeerId, target: PeerId, message: Message) -> Message | None:
        if isinstance(message, AppendEntries) and target == requester:
            return None
        if isinstance(message, Forward) and source == requester and not message.reserved:
            taken.append(len(message.ops))
        return message

    interceptor.rule = rule
    reply = ReplyRecorder()
    peer = cluster.peer(requester)
    peer.submit([cluster.new_task(requester, held=True)], peer.now() + 4.0, reply)
    cluster.world.wake(requester)
    cluster.run_until(lambda: len(taken) >= 2, 3.0, "the proposal is resent")
    numbers = [
        number for number in list(peer.replica.proposer.pending) if not peer.replica.proposer.pending[number].reserved
    ]
    peer.on_frame(leader, encode_message(ForwardRejected(numbers, "not_leader")))
    cluster.isolate(requester)
    cluster.world.network.drop(requester, leader)
    cluster.world.wake(requester)
    cluster.run_until(reply.answered, 10.0, "the request is answered by its deadline")
    require(
        not isinstance(reply.outcome, Refused),
        "definite_rejection",
        f"a proposal in the leader's log was reported as {reply.outcome}",
    )
    interceptor.rule = pass_through
    cluster.finish()
