"""Tests for where a woken workflow continues, and for the number of log entries that this takes.

The tests play the part of the workflow runtime, so that they decide the order of the outcomes.
"""

from collections.abc import Callable
from typing import Any

import msgspec
import pytest

from quorate.consensus.protocol.commands import AppendJournal, IdempotentCommand, Pause, SendSignal, StageTasks
from quorate.netsim.world.workers import HANDLER, SLOTS, StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.journal import Called, Suspend, WorkflowStatus
from quorate.scheduling.model.options import Constraint, HandlerCall, TaskOptions
from quorate.scheduling.model.task import AttemptOutcome, NewTask, Succeeded, TaskId, decode_timeline
from tests.netsim.cluster import (
    commit,
    has_session,
    leader_id,
    others,
    running,
    submit_tasks,
    wait_for_reply,
    workers_of,
)
from tests.netsim.integration.test_round_trips import quiet_cluster

pytestmark = pytest.mark.exhaustive

ENDLESS = b'{"run_s":200.0,"failures":0}'
PROMPTLY_S = 0.4


def on(peer: str) -> TaskOptions:
    return TaskOptions(where=(Constraint("peer", "in", (peer,)),))


class Flow:
    """A workflow whose first attempt runs on the peer `home`."""

    def __init__(self, world: World, home: str, options: TaskOptions | None = None) -> None:
        self.world, self.home = world, home
        self.id = self.start_on(home, lambda: self.submit(options))
        self.fence = self.starts(self.id)[0].attempt.fence
        commit(world, home, AppendJournal(self.id, self.fence, 0, WorkflowStatus(0), ()))  # This opens the journal.

    def submit(self, options: TaskOptions | None = None, count: int = 1) -> TaskId:
        peer = running(self.world, self.home)
        tasks = [NewTask(peer.new_id(), HANDLER, ENDLESS, options=options) for _ in range(count)]
        reply = submit_tasks(self.world, self.home, tasks)
        assert wait_for_reply(self.world, reply)
        return reply.task

    def start_on(self, peer: str, create: Callable[[], TaskId]) -> TaskId:
        """Create a task while no other peer has slots."""
        self._set_other_slots(peer, 0)
        task = create()
        self._set_other_slots(peer, SLOTS, after_s=PROMPTLY_S)
        assert [start.peer for start in self.starts(task)] == [peer]
        return task

    def _set_other_slots(self, peer: str, slots: int, after_s: float = 0.0) -> None:
        self.world.run(after_s)
        for other in others(self.world, peer):
            running(self.world, other).set_slots(slots)
            self.world.wake(other)
        self.world.run(2.0)

    def starts(self, task: TaskId) -> list[StartedAttempt]:
        return [start for start in self.world.started_attempts if start.attempt.task == task]

    def status(self) -> WorkflowStatus:
        return WorkflowStatus(running(self.world, self.home).machine.workflows.read(self.id).length)

    def call(self) -> TaskId:
        peer = running(self.world, self.home)
        child = NewTask(peer.new_id(), HANDLER, ENDLESS)
        records, stage = (Called(child.id, "task", HANDLER),), StageTasks((child,), peer.machine.index)
        commit(self.world, self.home, AppendJournal(self.id, self.fence, 1, self.status(), records, stage))
        return child.id

    def end(self, task: TaskId, outcome: AttemptOutcome) -> None:
        start = self.starts(task)[-1]
        workers_of(self.world, start.peer).finish(start.attempt, "ended", outcome)
        self.world.wake(start.peer)

    def suspend(self, wake_at_ms: int | None = None, *, is_cached: bool = True) -> None:
        self.end(self.id, Suspend(self.status(), wake_at_ms, "something", is_cached=is_cached))

    def wait_for_signal(self, **fields: Any) -> None:
        self.suspend(**fields)
        self.world.run(1.0)

    def signal(self, via: str) -> None:
        commit(self.world, via, SendSignal(self.id, "go", b"1"))

    def continuation(self) -> tuple[str, bool]:
        """Return the peer of the second attempt, and whether the log entry that woke the workflow has claimed it."""
        assert self.world.run_until(lambda: len(self.starts(self.id)) == 2, PROMPTLY_S)
        start = self.starts(self.id)[1]
        *_, woken, claimed = decode_timeline(start.attempt.timeline, start.attempt.event_count)
        return start.peer, woken.stamp == claimed.stamp


@pytest.mark.parametrize("home", "abc")
@pytest.mark.parametrize("via", "abc")
def test_signal_claims_the_workflow_for_its_caching_peer(home: str, via: str) -> None:
    flow = Flow(quiet_cluster(), home)
    flow.wait_for_signal()
    flow.signal(via)
    assert flow.continuation() == (home, True)
    assert flow.starts(flow.id)[1].attempt.resumed_fence == flow.fence


def test_signal_with_an_idempotency_key_claims_the_workflow() -> None:
    flow = Flow(quiet_cluster(), "b")
    flow.wait_for_signal()
    commit(flow.world, "a", IdempotentCommand("key", msgspec.msgpack.encode(SendSignal(flow.id, "go", b"1"))))
    assert flow.continuation() == ("b", True)


def test_signal_claims_an_uncached_workflow_for_the_least_loaded_peer() -> None:
    flow = Flow(quiet_cluster(), "b")
    flow.wait_for_signal(is_cached=False)
    for peer in "ab":
        flow.submit(on(peer))
    flow.world.run(1.0)
    flow.signal("a")
    assert flow.continuation() == ("c", True)


@pytest.mark.parametrize("home", "abc")
def test_timer_wakes_the_workflow_on_its_caching_peer(home: str) -> None:
    flow = Flow(quiet_cluster(), home)
    flow.submit(on(home), SLOTS - 2)
    flow.wait_for_signal(wake_at_ms=running(flow.world, home).wall_ms() + 1_050)
    assert flow.continuation()[0] == home


@pytest.mark.parametrize("fault", ["busy", "drain", "freeze", "kill"])
def test_workflow_moves_promptly_if_its_caching_peer_is_unavailable(fault: str) -> None:
    world = quiet_cluster()
    leader = leader_id(world)
    home = others(world, leader)[0]
    flow = Flow(world, home)
    flow.wait_for_signal()
    if fault == "busy":
        flow.submit(on(home), SLOTS)
    elif fault == "drain":
        commit(world, leader, Pause("peer", home, drain_ms=0))
    world.run(1.0)
    if fault in ("freeze", "kill"):
        getattr(world, fault)(home)
    flow.signal(leader)
    assert flow.continuation()[0] != home


def test_restarted_peer_has_no_cache() -> None:
    world = quiet_cluster()
    leader = leader_id(world)
    home = others(world, leader)[0]
    flow = Flow(world, home)
    flow.wait_for_signal()
    world.kill(home)
    world.start(home)
    assert world.run_until(lambda: has_session(world, home), 10.0)
    world.run(1.0)
    flow.signal(leader)
    assert flow.continuation() == (leader, True)


@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("home", "abc")
@pytest.mark.parametrize("child_peer", "ab")
@pytest.mark.parametrize("lead_s", [-1.0, -0.0003, 0.0003, 1.0])
def test_later_of_suspension_and_result_claims_the_parent(home: str, child_peer: str, lead_s: float) -> None:
    """`lead_s` is the time by which the suspension of the parent precedes the end of its child."""
    flow = Flow(quiet_cluster(), home)
    child = flow.start_on(child_peer, flow.call)
    suspension = Suspend(flow.status(), None, "a child", is_cached=True)
    outcomes: list[tuple[TaskId, AttemptOutcome]] = [(flow.id, suspension), (child, Succeeded(b"1"))]
    first, second = outcomes if lead_s >= 0 else reversed(outcomes)
    first_index = running(flow.world, home).machine.index
    flow.end(*first)
    flow.world.run(abs(lead_s))
    flow.end(*second)
    assert flow.continuation() == (home, True)
    assert running(flow.world, home).machine.index - first_index <= 2
    flow.world.run(1.0)
    for peer in flow.world.ids:
        attempts = running(flow.world, peer).attempts
        assert (attempts.planner.claiming, attempts.finishing) == (0, 0)


@pytest.mark.parametrize("home", "abc")
def test_workflow_that_hands_over_is_claimed_again_at_once(home: str) -> None:
    flow = Flow(quiet_cluster(), home)
    flow.suspend(wake_at_ms=0)
    assert flow.continuation() == (home, True)


@pytest.mark.parametrize("wake", ["signal", "handover"])
def test_woken_workflow_does_not_overtake_a_backlog(wake: str) -> None:
    flow = Flow(quiet_cluster(1), "a")
    if wake == "signal":
        flow.wait_for_signal()
    flow.submit(count=2 * SLOTS)
    flow.world.run(1.0)
    started = len(flow.world.started_attempts)
    if wake == "signal":
        flow.end(flow.world.started_attempts[-1].attempt.task, Succeeded(b"1"))
        flow.signal("a")
    else:
        flow.suspend(wake_at_ms=0)
    flow.world.run(1.0)
    assert len(flow.world.started_attempts) == started + 1
    assert len(flow.starts(flow.id)) == 1


@pytest.mark.parametrize(
    "options",
    [
        TaskOptions(on_failure=HandlerCall(HANDLER, b"{}")),
        TaskOptions(where=(Constraint("peer", "in", ("a", "b")),)),
        TaskOptions(prefer=(Constraint("peer", "in", ("a", "b")),)),
    ],
)
@pytest.mark.parametrize("home", "ab")
def test_planner_returns_a_workflow_with_options_to_its_caching_peer(options: TaskOptions, home: str) -> None:
    flow = Flow(quiet_cluster(), home, options)
    flow.wait_for_signal()
    flow.signal("c")
    assert flow.continuation() == (home, False)


def test_preferred_peer_takes_a_workflow_back_from_the_caching_peer() -> None:
    flow = Flow(quiet_cluster(), "a", TaskOptions(prefer=(Constraint("peer", "in", ("b",)),)))
    flow.wait_for_signal()
    flow.signal("c")
    assert flow.continuation()[0] == "b"
