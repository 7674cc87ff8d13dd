"""Simulated clusters that start old, and the check that whatever they write can be read."""

import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.store import tables
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import RejectCheckpoint
from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.scenario.scenario import Past, Scenario
from quorate.netsim.world.read_back import UnreadableRecordError
from quorate.netsim.world.world import World
from quorate.scheduling.model.hlc import to_datetime
from quorate.scheduling.model.task import TaskId, TimelineEvent
from quorate.scheduling.model.types import MAX_COUNT
from quorate.testing.scripted import serve_scripts


@pytest.mark.parametrize("profile", ["workflows", "staged-batches"])
def test_recovered_cluster_runs_workflows_and_stages_tasks_with_large_numbers(profile: str) -> None:
    past = Past(years=64, index=2**32 - 5, term=2**16, is_recovered=True)
    scenario = generate_scenario(0, replace(PROFILES[profile], seconds=2.2))
    scenario = replace(scenario, conditions=replace(scenario.conditions, past=past))
    worlds: list[World] = []
    assert play(scenario, runtime=serve_scripts, observers=[worlds.append]).violation is None
    (world,) = worlds
    assert min([started.attempt.fence for started in world.started_attempts]) > 2**52
    for peer in world.live_peers():
        assert peer.machine.index > 2**32
        assert peer.machine.term > 2**16
        assert to_datetime(peer.machine.scheduling_ms).year == 2089


@pytest.mark.parametrize("profile", ["raft", "mixed-workflows", "crossed"])
def test_about_half_of_the_seeds_start_old_and_keep_their_faults(profile: str) -> None:
    scenarios = [generate_scenario(seed, PROFILES[profile]) for seed in range(40)]
    assert 10 <= len([scenario for scenario in scenarios if scenario.conditions.past]) <= 30
    for scenario in scenarios:
        young = generate_scenario(scenario.seed, replace(PROFILES[profile], old_share=0.0))
        assert young == replace(scenario, conditions=replace(scenario.conditions, past=None))


def test_record_that_cannot_be_decoded_fails_its_writer_in_every_test() -> None:
    with pytest.raises(UnreadableRecordError, match="TimelineEvent"):
        tables.encode(TimelineEvent("running", 0, MAX_COUNT + 1, "a", ""))


def test_command_that_cannot_be_decoded_fails_a_simulation() -> None:
    command = RejectCheckpoint(TaskId("task"), 1, MAX_COUNT + 1, "checksum")
    result = play(Scenario(), observers=[lambda world: world.after(0.1, levels.encode, command, levels.NEWEST)])
    assert "RejectCheckpoint was written, but cannot be decoded" in result.text
    assert levels.encode(command, levels.NEWEST), "outside a simulation, the proposer rejects it"
