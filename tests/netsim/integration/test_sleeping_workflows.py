"""Tests that many sleeping workflows cost no work, and that they hold nothing up when they wake together."""

import cProfile

import pytest

from quorate.consensus.fsm.housekeeping import BUDGET
from quorate.consensus.protocol.commands import Limits
from quorate.netsim.world.workers import SLOTS, SimWorkers
from quorate.netsim.world.world import World
from quorate.scheduling.model.journal import Suspend, WorkflowStatus
from quorate.scheduling.model.task import Attempt, AttemptOutcome, State
from tests.netsim.cluster import leader_id, running, submit, wait_for_reply
from tests.netsim.integration.test_round_trips import quiet_cluster
from tests.netsim.integration.test_spreading import QUICK, submit_batch

SLEEPER = b'{"run_s":0.01,"failures":0}'
SLEEP_S = 20.0


def put_to_sleep(world: World, count: int, monkeypatch: pytest.MonkeyPatch) -> float:
    """Start workflows whose timers are all due at the same time, and return that virtual time."""
    peer, finish = running(world, "a"), SimWorkers.finish
    due_s = world.now + SLEEP_S
    sleep = Suspend(WorkflowStatus(1), peer.wall_ms() + round(SLEEP_S * 1000), "a timer", is_cached=True)

    def suspend_first_attempt(workers: SimWorkers, attempt: Attempt, label: str, outcome: AttemptOutcome) -> None:
        finish(workers, attempt, label, sleep if attempt.args == SLEEPER and attempt.attempt == 1 else outcome)

    monkeypatch.setattr(SimWorkers, "finish", suspend_first_attempt)
    submit_batch(world, "a", count, SLEEPER)
    assert world.run_until(lambda: peer.machine.counts() == {"default": {State.SCHEDULED: count}}, SLEEP_S / 4)
    return due_s


def count_idle_calls(world: World) -> int:
    """Count the function calls of all peers during five idle seconds, and those of a request for their status."""
    world.run(2.0)
    with cProfile.Profile() as profile:
        world.run(5.0)
        for peer in world.ids:
            running(world, peer).status()
    return sum(row.callcount for row in profile.getstats())


def test_idle_work_does_not_depend_on_the_number_of_sleeping_workflows(monkeypatch: pytest.MonkeyPatch) -> None:
    calls = []
    for count in (1, 500):
        with monkeypatch.context() as patch:
            world = quiet_cluster()
            put_to_sleep(world, count, patch)
            calls.append(count_idle_calls(world))
    assert calls[1] < 1.02 * calls[0]


def test_default_limits_admit_100_000_sleeping_workflows(monkeypatch: pytest.MonkeyPatch) -> None:
    """New workflows are refused above half of either limit. Each may also have 4 KB of arguments and results."""
    world = quiet_cluster(1)
    put_to_sleep(world, 10, monkeypatch)
    size_bytes = running(world, "a").machine.live_bytes / 10 + 4_000
    assert min(Limits().live_tasks, Limits().live_bytes / size_bytes) / 2 > 100_000


@pytest.mark.slow
def test_new_task_starts_promptly_while_many_timers_are_due(monkeypatch: pytest.MonkeyPatch) -> None:
    count = BUDGET + 200
    world = quiet_cluster()
    due_s = put_to_sleep(world, count, monkeypatch)
    leader = running(world, leader_id(world))
    term = leader.raft.term
    world.run(due_s + 0.05 - world.now)
    assert State.SCHEDULED not in leader.machine.counts()["default"]
    reply = submit(world, leader.id, args=QUICK)
    assert wait_for_reply(world, reply)
    started = len(world.started_attempts)
    assert world.run_until(lambda: not leader.machine.tasks, 10.0)
    order = [start.attempt.task for start in world.started_attempts[started:]]
    assert len(order) > count / 2
    assert order.index(reply.task) < 2 * len(world.ids) * SLOTS
    assert leader.raft.term == term
