"""Tests for the number of log entries and messages that single tasks need."""

from collections import Counter
from functools import partial

import pytest

from quorate.consensus.leader.pacing import COMMIT_DELAY_S
from quorate.consensus.protocol import codec
from quorate.consensus.protocol.messages import AppendEntries
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from tests.consensus.fsm.harness import purge_command
from tests.netsim.cluster import (
    commit,
    ended_everywhere,
    leader_id,
    others,
    running,
    start_peers,
    submit,
    wait_for_reply,
)
from tests.netsim.integration.test_spreading import keep_short_tasks, run_task

pytestmark = pytest.mark.exhaustive

INSTANT = b'{"run_s":0.0001,"failures":0}'
TASKS = 60


def quiet_cluster(peers: int = 3) -> World:
    """Start a cluster on a fast network, whose followers have stopped asking for immediate commits."""
    world = start_peers(
        World(1, conditions=Conditions(peers=peers, delay_s=(0.0001, 0.0003), flush_s=(0.0002, 0.0004)))
    )
    world.run(1.0)
    return world


def count_appends(world: World, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    appends, send = Counter[str](), world.network.send

    def record(source: str, target: str, frame: bytes) -> bool:
        appends[target] += isinstance(codec.decode_message(frame), AppendEntries)
        return send(source, target, frame)

    monkeypatch.setattr(world.network, "send", record)
    return appends


@pytest.mark.parametrize("via", "abc")
def test_completions_share_entries_with_the_submissions_of_a_loop(via: str) -> None:
    world = quiet_cluster()
    machine = running(world, via).machine
    first_index, replies = machine.index, []
    for _ in range(TASKS):
        replies.append(submit(world, via, args=INSTANT))
        assert wait_for_reply(world, replies[-1])
        world.run(0.0004)  # The client prepares its next request.
    assert machine.index - first_index < 1.3 * TASKS
    assert world.run_until(ended_everywhere(world, replies[-1].task), 10 * COMMIT_DELAY_S)


@pytest.mark.parametrize("via", "abc")
def test_client_that_awaits_each_result_is_never_delayed(via: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def total_s(world: World) -> float:
        return sum(run_task(world, via) for _ in range(TASKS))

    normal_s = total_s(quiet_cluster())
    monkeypatch.setattr("quorate.consensus.leader.pacing.COMMIT_DELAY_S", 10.0)
    assert total_s(quiet_cluster()) == pytest.approx(normal_s, rel=0.2)


def test_client_that_starts_to_wait_on_a_quiet_follower_is_answered_at_once() -> None:
    world = quiet_cluster()
    leader = leader_id(world)
    keep_short_tasks(world)
    for via in others(world, leader) * 3:
        world.run(0.33)
        reply = submit(world, leader, args=INSTANT)
        assert wait_for_reply(world, reply)
        ended: list[object] = []
        peer = running(world, via)
        peer.on_waiting = partial(world.wake, via)
        peer.wait(reply.task, ended.append)
        assert world.run_until(partial(bool, ended), 0.01)


def test_event_stream_on_a_follower_gets_each_entry_at_once() -> None:
    world = quiet_cluster()
    leader = leader_id(world)
    keep_short_tasks(world)
    for via in others(world, leader):
        running(world, via).subscribe(None, lambda _events: None).expedite()
    for _ in range(10):
        run_task(world, leader)
        world.run(0.003)
        assert len({running(world, peer).machine.index for peer in world.ids}) == 1


def test_purge_reaches_quiet_followers_at_once() -> None:
    world = keep_short_tasks(quiet_cluster())
    leader = leader_id(world)
    for _ in range(5):
        reply = submit(world, leader, args=INSTANT)
        world.run(0.33)
        machine = running(world, leader).machine
        commit(world, leader, purge_command(machine, reply.task))
        world.run(0.003)
        assert [running(world, peer).find(reply.task) for peer in world.ids] == [None] * 3


def test_short_tasks_need_one_append_per_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    world = quiet_cluster()
    keep_short_tasks(world)
    appends = count_appends(world, monkeypatch)
    for _ in range(TASKS):
        run_task(world, leader_id(world))
    assert appends.total() < 2.3 * TASKS


def test_follower_without_clients_gets_fewer_appends(monkeypatch: pytest.MonkeyPatch) -> None:
    world = quiet_cluster()
    gateway, bystander = others(world, leader_id(world))
    appends = count_appends(world, monkeypatch)
    for _ in range(TASKS):
        run_task(world, gateway)
    assert appends[gateway] >= 4 * TASKS
    assert appends[bystander] < 1.5 * TASKS


@pytest.mark.parametrize("peers", [3, 5])
def test_deferred_updates_reach_every_follower_with_the_next_heartbeat(peers: int) -> None:
    world = quiet_cluster(peers)
    leader = running(world, leader_id(world))
    for _ in range(10):
        run_task(world, leader.id)
        index = leader.machine.index
        world.run(1.1 * leader.raft.settings.heartbeat_s)
        assert all(running(world, peer).machine.index >= index for peer in world.ids)


@pytest.mark.parametrize("position", [0, 1])
def test_frozen_follower_does_not_hold_up_completions(position: int) -> None:
    world = quiet_cluster()
    leader = leader_id(world)
    world.freeze(others(world, leader)[position])
    for _ in range(3):
        run_task(world, leader)  # One of these is claimed for the frozen peer.
    assert max(run_task(world, leader) for _ in range(10)) < 0.03
