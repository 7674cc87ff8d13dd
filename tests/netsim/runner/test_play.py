"""Tests that runs are deterministic and report failures in their outcome."""

import os
import shutil
import subprocess
import sys
from itertools import pairwise

import pytest
from msgspec.structs import replace

from quorate.netsim.runner.play import play, record_run
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.scenario.scenario import Fault, Operation, Scenario, TaskFlow
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World
from quorate.testing.scripted import serve_scripts
from tests.consensus.fsm.store.test_task_records import pack_after_every_entry
from tests.netsim.cluster import run

SHORT = replace(PROFILES["all-faults"], seconds=3.0)
PROGRAM = """
from tests.netsim.cluster import run
from quorate.netsim.runner.profiles import PROFILES
from msgspec.structs import replace
print(run(7, replace(PROFILES["all-faults"], seconds=3.0)).digest)
"""
OTHERS = [f"python3.{minor}" for minor in range(11, 16) if minor != sys.version_info.minor]


def digest_in(python: str, hash_seed: str) -> str:
    env = {**os.environ, "PYTHONHASHSEED": hash_seed, "PYTHONPATH": os.pathsep.join(p for p in sys.path if p)}
    done = subprocess.run([python, "-c", PROGRAM], env=env, capture_output=True, text=True, check=True, timeout=100)
    return done.stdout.strip()


@pytest.mark.slow
def test_simulation_trace_is_independent_of_python_hash_seed() -> None:
    digests = {digest_in(sys.executable, hash_seed) for hash_seed in ("0", "1", "4711")}
    assert digests == {run(7, SHORT).digest}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_simulation_trace_is_independent_of_task_packing(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Simulated backlogs are too small to be packed, so this finds code that keeps an outdated copy of a task."""
    expected = run(seed, SHORT).digest
    pack_after_every_entry(monkeypatch)
    assert run(seed, SHORT).digest == expected


@pytest.mark.exhaustive
@pytest.mark.parametrize("python", OTHERS)
def test_simulation_trace_is_independent_of_python_version(python: str) -> None:
    found = shutil.which(python)
    needed = [found or python, "-c", "import cronsim, msgspec, pysyncobj, sortedcontainers, xxhash, yaml"]
    if found is None or subprocess.run(needed, capture_output=True, check=False).returncode:
        pytest.skip(f"{python} or the dependencies of the simulator are not installed")
    env = {**os.environ, "PYTHONPATH": os.getcwd()}
    done = subprocess.run([found, "-c", PROGRAM], env=env, capture_output=True, text=True, check=True, timeout=100)
    assert done.stdout.strip() == run(7, SHORT).digest


@pytest.mark.slow
def test_trace_hash_is_the_same_whether_or_not_events_are_stored() -> None:
    quiet = play(generate_scenario(3, SHORT), runtime=serve_scripts).digest
    trace = Trace(keep=True, messages=True)
    assert play(generate_scenario(3, SHORT), trace=trace, runtime=serve_scripts).digest == quiet
    assert {"start", "role", "commit", "fault", "invoke", "response", "attempt", "message"} <= {
        e.kind for e in trace.events
    }
    assert all(event.at <= other.at for event, other in pairwise(trace.events))


@pytest.mark.slow
def test_replacing_random_workload_with_the_requests_it_generates_does_not_change_the_run() -> None:
    scenario = generate_scenario(4, SHORT)
    assert expand_load(scenario) == expand_load(scenario)
    assert expand_load(expand_load(scenario)) == expand_load(scenario)
    expanded = play(expand_load(scenario), runtime=serve_scripts)
    assert play(scenario, runtime=serve_scripts).digest == expanded.digest


def test_seeds_generate_different_fault_mixes() -> None:
    mixes = {
        frozenset(fault.do for fault in generate_scenario(seed, PROFILES["all-faults"]).faults) for seed in range(20)
    }
    assert len(mixes) > 15


def test_removing_one_fault_does_not_change_others() -> None:
    """Each fault has its own random number generator, so removing one from a scenario does not affect the others."""
    jump = Fault(at=1.0, do="clock_jump", on=("a",))
    other = Fault(at=1.0, do="clock_jump", on=("b",))

    def offset(*faults: Fault) -> int:
        world = World(5)
        for fault in faults:
            world.inject(fault)
        return world.hosts["b"].clock.wall_offset_ms

    assert offset(jump, other) == offset(other) != 0


def test_simulation_stops_with_the_invariant_violation_that_an_observer_callback_raises() -> None:

    def observe(world: World) -> None:
        def watch(host: SimHost) -> None:
            if world.now > 1.0:
                raise Violation("injected", f"injected failure on {host.id}")

        world.watchers.append(watch)

    outcome = play(generate_scenario(1, SHORT), observers=(observe,), runtime=serve_scripts)
    assert outcome.violation is not None
    assert outcome.violation.check == "injected"
    assert outcome.violation.at > 1.0
    assert outcome.virtual_s < 2.0


def test_exception_in_peer_is_reported_as_invariant_violation_with_traceback() -> None:
    def observe(world: World) -> None:
        def break_peer() -> None:
            peer = world.running("a")
            assert peer is not None
            peer.replica.reads = None  # type: ignore[assignment]  # causes the exception

        world.after(1.0, break_peer)

    outcome = play(generate_scenario(1, SHORT), observers=(observe,), runtime=serve_scripts)
    assert outcome.violation is not None
    assert outcome.violation.check == "no_exception"
    assert "AttributeError" in outcome.violation.text
    assert "peer.py" in outcome.violation.text


def test_run_raises_violation_when_cluster_cannot_make_progress() -> None:
    impossible = replace(SHORT, conditions=replace(SHORT.conditions, flush_s=(40.0, 40.0)), faults={"drop": 1.0})
    with pytest.raises(Violation, match=r"progress|outbox_delivered|blobs_settle"):
        run(1, impossible)


def test_every_task_operation_is_answered() -> None:
    kinds = ("cancel", "retry", "get", "read", "list")
    operations = tuple(Operation(at=3.0 + position / 10, do=do, key="k") for position, do in enumerate(kinds))
    scenario = Scenario(seed=1, seconds=4.0, operations=(Operation(at=1.5, do="submit", via="a", key="k"), *operations))
    outcome = record_run(scenario)
    assert outcome.violation is None
    responses = [event.fields["outcome"] for event in outcome.events if event.kind == "response"]
    assert len(responses) == len(operations) + 1
    assert "gone" not in responses


def test_running_task_attempts_end_when_their_peer_is_killed() -> None:
    scenario = Scenario(
        name="killed at work",
        seed=1,
        seconds=6.0,
        faults=(Fault(at=2.5, do="kill", on=("all",), for_s=1.0),),
        operations=tuple(
            Operation(at=2.0, do="submit", via="any", key=f"k{n}", flow=TaskFlow(run_s=1.2)) for n in range(12)
        ),
    )
    trace = Trace(keep=True)
    outcome = play(scenario, trace=trace)
    assert outcome.violation is None
    started = [event for event in trace.events if event.kind == "attempt" and event.at < 2.5]
    finished = {event.fields["fence"] for event in trace.events if event.kind == "attempt_over"}
    assert len(started) == 12
    assert not finished & {event.fields["fence"] for event in started}
