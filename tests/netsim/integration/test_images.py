"""Peers whose data directories are reverted to a copy. No checkers run here, because some cases lose data by design."""

from collections.abc import Iterable

import pytest
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.messages import DiskMark
from quorate.consensus.raft.core.identity import MAX_RUNS
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TaskId
from tests.netsim.cluster import cluster, has_session, leader_id, others, running, start_peers, submit, wait_for_reply

pytestmark = pytest.mark.exhaustive


def write(world: World, peer: str, count: int = 3) -> list[TaskId]:
    """Submit held tasks one at a time, and let the peers store the commit index."""
    tasks = []
    for _ in range(count):
        reply = submit(world, peer, held=True)
        assert wait_for_reply(world, reply)
        tasks.append(reply.task)
    world.run(0.3)
    return tasks


def restart(world: World, *peers: str) -> None:
    for peer in peers:
        world.kill(peer)
    for peer in peers:
        world.start(peer)


def assert_serving(world: World, tasks: Iterable[TaskId], peers: Iterable[str] = ()) -> None:
    """Wait until the peers are ready and vote, and check that they have the tasks."""
    ids = tuple(peers) or world.ids
    assert world.run_until(
        lambda: all(running(world, peer).status().ready and running(world, peer).raft.is_voter(peer) for peer in ids),
        20.0,
    ), [running(world, peer).status().checks for peer in ids]
    tasks = [*tasks, *write(world, ids[-1], 1)]
    assert [(peer, task) for peer in ids for task in tasks if running(world, peer).find(task) is None] == []


def disk_ids(world: World) -> dict[str, str]:
    return {peer: running(world, peer).raft.disk_id for peer in world.ids}


def renewed(world: World, before: dict[str, str]) -> list[str]:
    return [peer for peer, disk in disk_ids(world).items() if disk != before[peer]]


@pytest.mark.parametrize("restarts", [0, 1, 3])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_reverted_peer_rejoins_with_a_new_disk_id(role: str, restarts: int) -> None:
    world = cluster()
    peer = leader_id(world) if role == "leader" else others(world, leader_id(world))[0]
    before, revert = disk_ids(world), world.take_image(peer)
    tasks = write(world, peer)
    for _ in range(restarts):
        restart(world, peer)
        tasks += write(world, peer)
    revert()
    world.start(peer)
    assert_serving(world, tasks)
    assert renewed(world, before) == [peer]
    after = disk_ids(world)
    restart(world, *world.ids)
    assert_serving(world, tasks)
    assert renewed(world, after) == []


def test_rollback_is_detected_after_the_copy_has_been_restarted_more_often_than_the_original() -> None:
    world = cluster()
    peer = others(world, leader_id(world))[0]
    before, revert = disk_ids(world), world.take_image(peer)
    restart(world, peer)
    tasks = write(world, peer)
    with world.fault("partition", peer):
        revert()
        for _ in range(5):
            restart(world, peer)
            world.run(0.1)
    assert_serving(world, tasks)
    assert renewed(world, before) == [peer]


def test_peer_can_be_reverted_to_the_same_copy_twice() -> None:
    world = cluster()
    peer = others(world, leader_id(world))[0]
    revert, seen = world.take_image(peer), {running(world, peer).raft.disk_id}
    for _ in range(2):
        tasks = write(world, peer)
        revert()
        world.start(peer)
        assert_serving(world, tasks)
        seen.add(running(world, peer).raft.disk_id)
    assert len(seen) == 3


@pytest.mark.parametrize("role", ["leader", "follower"])
def test_process_that_was_reverted_with_its_memory_changes_its_disk_id_and_incarnation(role: str) -> None:
    world = cluster()
    tasks = write(world, "a")
    peer = running(world, leader_id(world) if role == "leader" else others(world, leader_id(world))[0])
    before, incarnation, own = disk_ids(world), peer.status().incarnation, peer.hello()
    hello = running(world, others(world, peer.id)[0]).hello()
    assert peer.on_hello(replace(hello, marks={peer.id: DiskMark(own.disk, own.incarnation, own.flushed)})) is None

    future = DiskMark(own.disk, own.incarnation, own.flushed + 8)
    assert "was reverted" in (peer.on_hello(replace(hello, marks={peer.id: future})) or "")
    assert not peer.raft.leading
    assert not peer.raft.is_voter(peer.id)
    assert "is storing its new disk ID" in (peer.on_hello(hello) or "")
    world.wake(peer.id)
    assert_serving(world, tasks)
    assert renewed(world, before) == [peer.id]
    assert peer.machine.sessions[peer.id].incarnation == peer.status().incarnation > incarnation


@pytest.mark.parametrize("peers", [1, 2, 3, 5])
@pytest.mark.parametrize("is_staggered", [False, True])
def test_cluster_that_is_reverted_as_a_whole_starts(peers: int, is_staggered: bool) -> None:
    world = cluster(peers=peers)
    before, tasks, reverts = disk_ids(world), write(world, "a"), []
    for peer in world.ids:
        tasks += write(world, "a") if is_staggered else []
        reverts.append(world.take_image(peer))
    restart(world, *world.ids)
    write(world, "a")
    for revert in reverts:
        revert()
    for peer in world.ids:
        world.start(peer)
    assert_serving(world, tasks)
    assert renewed(world, before) == []


def test_reverted_voter_of_a_pair_catches_up_without_costing_the_quorum() -> None:
    world = cluster(peers=2)
    revert = world.take_image("b")
    restart(world, "b")
    tasks = write(world, "b")
    revert()
    world.run(5.0)
    world.start("b")
    assert_serving(world, tasks)


def test_reverted_majority_elects_no_leader_and_says_why() -> None:
    world = cluster()
    reverts = [world.take_image(peer) for peer in "bc"]
    restart(world, "b", "c")
    write(world, "b")
    world.kill("a")
    for revert in reverts:
        revert()
    for peer in world.ids:
        world.start(peer)
    world.run(10.0)
    assert world.leader() is None
    assert "data directory was reverted" in running(world, "b").status().checks["quorum"].detail


def test_many_unseen_restarts_are_not_a_rollback() -> None:
    world = cluster()
    before = disk_ids(world)
    with world.fault("partition", "c"):
        for _ in range(MAX_RUNS + 2):
            restart(world, "c")
            world.run(0.01)
    assert_serving(world, [])
    assert renewed(world, before) == []


def fork(world: World, elections: int) -> tuple[str, list[str], list[TaskId]]:
    """Lose acknowledged tasks in a rollback without a witness. Return their holder, the other peers and the tasks.

    The holder commits the tasks after this many elections. With one, the others reuse its term.
    """
    first = leader_id(world)
    stale = first if elections else others(world, first)[0]
    holder, reverted = sorted(others(world, stale), key=lambda peer: peer != first)
    world.run(0.3)
    revert = world.take_image(reverted)
    world.kill(stale)
    for _ in range(elections - 1):
        write(world, holder)
        restart(world, holder)
        world.run(3.0)
    lost = write(world, holder, 20)
    world.kill(holder)
    revert()
    world.start(stale)
    world.start(reverted)
    assert_serving(world, [], (stale, reverted))
    return holder, [stale, reverted], lost


def assert_quarantined(world: World, holder: str, lost: list[TaskId]) -> None:
    peer = running(world, holder)
    assert world.run_until(lambda: bool(peer.status().quarantined), 5.0)
    world.run(5.0)
    assert "contradicted" in peer.status().checks["state"].detail
    assert not has_session(world, holder)
    assert all(peer.find(task) is not None for task in lost)
    outcome, reads = submit(world, holder).outcome, list[int | None]()
    assert isinstance(outcome, Refused)
    assert outcome.reason == "quarantined"
    peer.read(peer.now() + 1.0, reads.append)
    assert reads == [None]


@pytest.mark.parametrize("new_writes", [0, 40])
@pytest.mark.parametrize("elections", [0, 1, 3])
def test_peer_with_contradicted_commits_is_quarantined_and_the_others_continue(elections: int, new_writes: int) -> None:
    world = cluster()
    holder, majority, lost = fork(world, elections)
    tasks, term = write(world, majority[0], new_writes), running(world, majority[0]).raft.term
    world.start(holder)
    assert_quarantined(world, holder, lost)
    assert_serving(world, tasks, majority)
    assert running(world, majority[0]).raft.term == term
    with world.fault("partition", holder):
        restart(world, holder)
        assert_quarantined(world, holder, lost)


@pytest.mark.parametrize("elections", [0, 1])
def test_contradiction_is_found_after_the_others_have_compacted_their_logs(elections: int) -> None:
    world = start_peers(World(1, conditions=Conditions(snapshot_entries=100, keep_entries=5)))
    holder, majority, lost = fork(world, elections)
    write(world, majority[0], 150)
    restart(world, *majority)
    assert_serving(world, [], majority)
    assert all(running(world, peer).raft.log.base_index + 1 > 60 for peer in majority)
    world.start(holder)
    assert_quarantined(world, holder, lost)


def test_contradicted_witness_does_not_demote_the_reverted_peer() -> None:
    world = cluster()
    holder = leader_id(world)
    stale, reverted = others(world, holder)
    before, revert = disk_ids(world), world.take_image(reverted)
    world.kill(stale)
    lost = write(world, holder, 20)
    with world.fault("partition", holder):
        revert()
        world.start(stale)
        world.start(reverted)
        assert_serving(world, [], (stale, reverted))
    assert_quarantined(world, holder, lost)
    assert_serving(world, [], (stale, reverted))
    assert renewed(world, before) == []


def test_new_process_replaces_one_that_is_connected_but_silent() -> None:
    world = cluster()
    leader = running(world, leader_id(world))
    old = running(world, others(world, leader.id)[0])
    hello = replace(old.hello(), incarnation=old.hello().incarnation + 1)
    world.freeze(old.id)
    for wait_s in (2.3, 0.2, 0.1):
        assert "another process is still connected" in (leader.on_hello(hello) or "")
        world.run(wait_s)
    assert leader.on_hello(hello) is None


def test_process_that_is_called_a_clone_stops_serving_unless_a_peer_has_accepted_it() -> None:
    world = cluster()
    leader = running(world, leader_id(world))
    peer = running(world, others(world, leader.id)[0])
    clone = replace(peer.hello(), incarnation=peer.hello().incarnation + 1)
    pending = leader.on_hello(clone) or ""
    world.wake(leader.id)
    assert world.run_until(lambda: "is a clone" in (leader.on_hello(clone) or ""), 1.0)
    verdict = leader.on_hello(clone) or ""
    peer.on_rejected(leader.id, verdict)
    assert running(world, peer.id).replica.retirement is None

    for other in others(world, peer.id):
        world.kill(other)
    assert world.run_until(lambda: not peer.raft.connected_peers(), 5.0)
    peer.on_rejected(leader.id, pending)
    peer.on_rejected("stranger", verdict)
    assert running(world, peer.id).replica.retirement is None
    peer.on_rejected(leader.id, verdict)
    assert peer.replica.retirement == Refused("quarantined", verdict)
    assert "out of service" in (peer.on_hello(leader.hello()) or "")


def test_rollback_does_not_bring_back_a_disk_hang_that_has_ended() -> None:
    world = cluster()
    with world.fault("disk_hang", "c"):
        revert = world.take_image("c")
    revert()
    assert not world.hosts["c"].history.hangs


def test_peer_of_a_restored_cluster_is_not_called_a_clone_of_its_namesake() -> None:
    world = cluster()
    leader = running(world, leader_id(world))
    hello = running(world, others(world, leader.id)[0]).hello()
    restored = replace(hello, bootstrap_id="restored-1", disk="0" * 32, incarnation=hello.incarnation + 1)
    for _ in range(3):
        assert "belongs to a different cluster" in (leader.on_hello(restored) or "")
        world.wake(leader.id)
        world.run(1.0)
