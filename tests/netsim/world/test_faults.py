"""Tests that each fault has its documented effect, ends cleanly and combines with other faults."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from quorate.consensus.protocol.commands import Refused
from quorate.consensus.protocol.failpoints import FAILPOINTS
from quorate.netsim.runner.play import play
from quorate.netsim.scenario.scenario import Conditions, Fault, Load, Scenario
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.disk import SECTOR, SimDisk, SimFile
from quorate.netsim.world.faults.registry import FAULT_KINDS
from quorate.netsim.world.network import SimConnection, SimLink, SimNetwork
from quorate.netsim.world.world import World
from tests.netsim.cluster import cluster, has_session, leader_id, others, running, submit, wait_for_reply

PEERS = {"transfer": (), "kill_all": (), "power_all": (), "rolling_restart": ()}
AMOUNTS = {"kill_at": "flush.submit", "power_at": "flush.submit", "member": "nonvoter"}
TO = ("partial", "one_way", "drop", "half_open", "stall", "slow_link", "stale_frames")


@pytest.mark.slow
@pytest.mark.parametrize("do", sorted(FAULT_KINDS))
def test_cluster_survives_each_fault_kind(do: str) -> None:
    amount = AMOUNTS.get(do)
    on, to = PEERS.get(do, ("b",)), ("c",) if do in TO else ()
    fault = Fault(at=2.5, do=do, on=on, to=to, for_s=1.0, amount=amount)
    conditions = Conditions(step_delay_s=0.001, large_share=0.5 if do == "blob_rot" else 0.0)
    scenario = Scenario(seed=11, seconds=5.0, load=Load(rate=20.0), faults=(fault,), conditions=conditions)
    outcome = play(scenario)
    assert outcome.violation is None
    assert outcome.faults == {do: 1}


def test_link_stays_blocked_until_overlapping_partitions_end() -> None:
    world = cluster()
    link = world.network.links["a", "b"]
    with world.fault("partition", "a"):
        with world.fault("partial", "a", to=("b",)):
            assert link.blocked == 2
        assert link.blocked == 1
        assert world.network.links["a", "c"].blocked == 1
    assert not any(link.blocked for link in world.network.links.values())


def test_peer_stays_down_until_all_overlapping_kill_faults_have_ended() -> None:
    world = cluster()
    with world.fault("kill", "a"):
        with world.fault("kill", "a"):
            assert world.running("a") is None
        world.run(1.0)
        assert world.running("a") is None
    assert world.running("a") is not None


def test_healing_everything_also_ends_faults_that_have_no_time_limit() -> None:
    world = cluster()
    for do in ("partition", "freeze", "clock_jump", "disk_slow", "clock_rate", "slow_link", "stall"):
        assert world.inject(Fault(at=0.0, do=do, on=("a",))) is not None
    world.heal_everything()
    host = world.hosts["a"]
    assert not host.frozen
    assert (host.clock.wall_offset_ms, host.clock.rate, host.disk.added_s) == (0, 1.0, [])
    links = world.network.links.values()
    assert not any(link.blocked or link.stalled or link.added_s for link in links)


def test_fault_without_a_target_is_not_counted() -> None:
    world = World(1)
    assert world.inject(Fault(at=0.0, do="kill_twice", on=("leader",))) is None
    assert not world.injected


def test_partial_network_partition_blocks_only_one_pair_of_peers() -> None:
    world = cluster()
    with world.fault("partial", "a", to=("b",)):
        assert {pair for pair, link in world.network.links.items() if link.blocked} == {("a", "b"), ("b", "a")}


def test_stalled_link_buffers_frames_and_keeps_connection() -> None:
    world = cluster()
    leader = leader_id(world)
    follower = others(world, leader)[0]
    dropped = world.network.dropped_connections
    with world.fault("stall", leader, to=(follower,)):
        world.run(3.0)
        link = world.network.links[leader, follower]
        assert link.connection is not None
        assert link.connection.held
    world.run(1.0)
    assert world.network.dropped_connections == dropped


def test_half_open_connection_silently_drops_frames() -> None:
    world = cluster()
    leader = leader_id(world)
    follower = others(world, leader)[0]
    with world.fault("half_open", leader, to=(follower,)):
        world.run(0.01)
        last_index = running(world, follower).raft.last_index
        reply = submit(world, leader, held=True)
        world.run(0.3)
        assert wait_for_reply(world, reply)
        assert running(world, follower).raft.last_index == last_index
    assert world.run_until(lambda: running(world, follower).raft.last_index > last_index, 5.0)


def test_messages_from_old_connection_can_arrive_after_reconnect(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = cluster()
    leader = leader_id(world)
    follower = others(world, leader)[0]
    link = world.network.links[leader, follower]
    old = link.connection
    arrived: list[bool] = []
    deliver = world.network._deliver

    def record_and_deliver(at: SimLink, by: SimConnection, frame: bytes) -> None:
        if at is link:
            arrived.append(by is old)
        deliver(at, by, frame)

    monkeypatch.setattr(world.network, "_deliver", record_and_deliver)
    world.inject(Fault(at=0.0, do="stale_frames", on=(leader,), to=(follower,), amount=0.5))
    world.run(2.0)
    assert link.connection is not old
    assert True in arrived[arrived.index(False) :], "no stale frame arrived after the reconnect"


@pytest.mark.parametrize("point", ["flush.submit", "wal.append", "apply.before", "disk.write", "send.append"])
def test_peer_dies_at_armed_failpoint_and_restarts(point: str) -> None:
    world = cluster(seed=2)
    victim = leader_id(world)
    world.inject(Fault(at=0.0, do="kill_at", on=(victim,), amount=point))
    submit(world, victim, held=True)
    assert world.run_until(lambda: world.running(victim) is None, 5.0)
    assert world.injected["kill_at"] == 1
    assert world.run_until(lambda: has_session(world, victim), 10.0)
    assert point in FAILPOINTS or point.startswith("disk.")


def test_peer_with_low_disk_space_rejects_submissions_and_keeps_running() -> None:
    world = cluster()
    with world.fault("disk_full", "a", amount="floor"):
        reply = submit(world, "a")
        assert wait_for_reply(world, reply)
        assert isinstance(reply.outcome, Refused)
        assert reply.outcome.reason == "disk_full"
        assert wait_for_reply(world, submit(world, "b"))
    assert wait_for_reply(world, submit(world, "a"))


def test_peer_detects_bit_rot_and_rejoins_with_empty_disk() -> None:
    refused = 0
    for seed in range(12):
        world = cluster(seed)
        victim = others(world, leader_id(world))[0]
        assert wait_for_reply(world, submit(world, victim, held=True))
        world.inject(Fault(at=0.0, do="bit_rot", on=(victim,), amount=4.0, for_s=0.2))
        world.run(0.25)
        refused += world.hosts[victim].startup_error is not None
        assert world.run_until(lambda world=world, victim=victim: has_session(world, victim), 20.0)  # type: ignore[misc]
        world.run(2.0)
        assert len({running(world, peer).machine.state_hash for peer in world.ids}) == 1
    assert refused >= 6


def test_simulator_wipes_a_disk_only_when_all_other_voters_are_running() -> None:
    """Wiping a disk while another voter is down could lose a majority of the replicas, which Raft cannot tolerate."""
    world = cluster()
    with world.fault("kill", "a"):
        assert world.inject(Fault(at=0.0, do="wipe", on=("b",))) is None
    single_peer = cluster(peers=1)
    assert single_peer.inject(Fault(at=0.0, do="wipe", on=("a",))) is None


# --- Conditions


def test_region_delay_applies_only_between_regions() -> None:
    regions = {"east": ("a", "b"), "west": ("c",)}
    world = World(1, conditions=Conditions(regions=regions, region_delay_s={"east-west": 0.08}))
    far = {pair for pair, link in world.network.links.items() if link.distance_s == 0.08}
    assert far == {("a", "c"), ("c", "a"), ("b", "c"), ("c", "b")}


def test_cluster_survives_lost_duplicated_and_reordered_frames(monkeypatch: pytest.MonkeyPatch) -> None:
    def send_datagram(network: SimNetwork, link: SimLink, connection: SimConnection, frame: bytes) -> None:
        for _ in range(link.entropy.weighted_choice(((2, 0), (96, 1), (2, 2)))):
            delay_s = link.entropy.between(0.001, 0.1 if link.entropy.with_probability(0.02) else 0.01)
            network._timeline.after(delay_s, network._deliver, link, connection, frame)

    monkeypatch.setattr(SimNetwork, "_deliver_later", send_datagram)
    outcome = play(Scenario(seed=3, seconds=5.0, load=Load(rate=10.0)))
    assert outcome.violation is None
    assert outcome.failpoints["claim.grant"] > 0


@pytest.mark.slow
def test_delaying_each_event_loop_iteration_makes_peers_handle_more_input_per_iteration() -> None:
    def steps(step_delay_s: float) -> int:
        scenario = Scenario(seed=3, seconds=4.0, load=Load(rate=30.0), conditions=Conditions(step_delay_s=step_delay_s))
        worlds: list[World] = []
        assert play(scenario, observers=[worlds.append]).violation is None
        return worlds[0].steps

    assert steps(0.005) < 0.8 * steps(0.0)


# --- Disks


def written(disk: SimDisk) -> SimFile:
    return disk.files["f"]


def disk_with_unsynced(size: int) -> SimDisk:
    """Create a disk with one durable file that has one unsynced write."""
    disk = SimDisk(_now, SeededEntropy("disk"))
    disk.files["f"] = file = SimFile(size)
    file.name_synced = True
    file.write(0, b"\1" * size)
    return disk


def _now(delay_s: float, call: Callable[..., None], *args: Any) -> None:
    call(*args)


def test_power_loss_discards_unsynced_sectors_independently() -> None:
    disk = disk_with_unsynced(64 * SECTOR)
    disk.lose_power()
    sectors = {bytes(written(disk).data[at : at + SECTOR]) for at in range(0, 64 * SECTOR, SECTOR)}
    assert sectors == {b"\1" * SECTOR, bytes(SECTOR)}


def test_torn_write_damages_only_last_write() -> None:
    disk = disk_with_unsynced(8 * SECTOR)
    written(disk).data.extend(bytes(8 * SECTOR))
    written(disk).write(8 * SECTOR, b"\2" * (8 * SECTOR))
    disk.tear()
    data = written(disk).data
    assert bytes(data[: 8 * SECTOR]) == b"\1" * (8 * SECTOR)
    assert {bytes(data[at : at + SECTOR]) for at in range(8 * SECTOR, len(data), SECTOR)} == {
        b"\2" * SECTOR,
        bytes(SECTOR),
    }


def test_disk_write_batch_does_not_sync_files_it_did_not_touch() -> None:
    world = World(1)
    disk = world.hosts["a"].disk
    world.start("a")
    disk.files["other"] = SimFile(SECTOR)
    disk.files["other"].write(0, b"\1" * SECTOR)
    world.run(1.0)
    assert disk.flushes > 0
    assert disk.files["other"].unsynced


def test_docs_list_every_fault_kind() -> None:
    guide = (Path(__file__).parents[3] / "docs/guide/simulator.md").read_text("utf-8")
    table = guide.split("| `do:` |")[1].split("\n\n")[0]
    assert {kind for kind in FAULT_KINDS if f"`{kind}`" not in table} == set()
