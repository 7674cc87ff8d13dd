"""Tests that replicas stay identical when peers have different priority policies and recovery strategies."""

from typing import get_args

from msgspec.structs import replace

from quorate.consensus.protocol.commands import (
    IdempotentCommand,
    Pause,
    SetPriority,
    SetSchedule,
    TriggerSchedule,
)
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.task import NewTask, State, TaskId, TaskOptions
from quorate.scheduling.policy.priority import PriorityInputs, PriorityPolicy
from quorate.scheduling.policy.recovery import FailureContext, FailureType, RecoveryAction, RecoveryDecision
from tests.consensus.fsm.harness import ready_head
from tests.netsim.cluster import (
    commit,
    has_session,
    running,
    start_peers,
    submit,
    submit_tasks,
    wait_for_reply,
)


class LastFirst:
    """A last-in, first-out priority policy."""

    def priority_offset_ms(self, facts: PriorityInputs) -> int:
        return 2 * (facts.now_ms % 1_000_000_000)


class BrokenPolicy:
    def priority_offset_ms(self, facts: PriorityInputs) -> int:
        raise RuntimeError(f"plugin bug for {facts.handler}")


POLICIES: dict[str, PriorityPolicy | None] = {"a": LastFirst(), "b": None, "c": BrokenPolicy()}


class MixedPolicyWorld(World):
    """A simulated cluster in which each peer has a different priority policy."""

    def _settings(self, peer: str) -> PeerSettings:
        return replace(super()._settings(peer), policy=POLICIES[peer])


def priority_offsets(world: World, peer: str) -> list[int | None]:
    tasks = sorted(running(world, peer).machine.tasks.values(), key=lambda task: task.seq)
    return [task.options.priority_offset_ms if task.options is not None else None for task in tasks]


def test_priority_policy_gets_the_cluster_time_on_a_host_with_a_wrong_clock() -> None:
    world = MixedPolicyWorld(1, 3)
    start_peers(world)
    commit(world, "a", Pause("cluster", reason="keep tasks queued"))
    for jump_ms in (0, 3_600_000):
        world.hosts["a"].clock.wall_offset_ms += jump_ms
        assert wait_for_reply(world, submit(world, "a"), 11.0)
    before, after = priority_offsets(world, "a")
    assert before is not None
    assert after is not None
    assert 0 <= after - before < 60_000


def test_different_or_failing_priority_policies_do_not_cause_divergence() -> None:
    """Only the peer that receives a submission computes the task's priority. The others replicate that value."""
    world = MixedPolicyWorld(1, 3)
    start_peers(world)
    commit(world, "a", Pause("cluster", reason="keep tasks queued"))
    replies = []
    for peer in ("a", "b", "c", "a"):
        replies.append(submit(world, peer))
        assert wait_for_reply(world, replies[-1], 11.0)
    offsets = priority_offsets(world, "a")
    assert [offset is not None for offset in offsets] == [True, False, False, True]
    commit(world, "a", SetPriority(replies[1].task, 7))
    world.run(2.0)
    assert [priority_offsets(world, peer) for peer in world.ids] == [priority_offsets(world, "a")] * 3
    assert priority_offsets(world, "a")[1] is not None, "the receiving peer's policy must apply"
    order = [[task.id for task in ready_head(running(world, peer).machine, ("sim.work",), 9)] for peer in world.ids]
    assert order[0] == order[1] == order[2]
    assert order[0][0] in (replies[1].task, replies[3].task), "the newest task must be first"
    machines = [running(world, peer).machine for peer in world.ids]
    assert world.run_until(lambda: len({machine.index for machine in machines}) == 1, 10.0)
    assert len({machine.state_hash for machine in machines}) == 1


def test_priority_policy_applies_to_scheduled_tasks() -> None:
    world = MixedPolicyWorld(1, 1)
    world.start("a")
    assert world.run_until(lambda: has_session(world, "a"), 15.0)
    commit(world, "a", Pause("cluster", reason="keep tasks queued"))
    peer = running(world, "a")
    spec = ScheduleSpec("every 1s", "UTC", NewTask(TaskId(""), "sim.work", b"{}"), overlap="allow")
    first_ms = world.hosts["a"].clock.wall_ms() // 1000 * 1000 + 1000
    commit(world, "a", SetSchedule("default", "beat", spec, first_ms))
    commit(world, "a", TriggerSchedule("default", "beat", peer.new_id()))
    commit(world, "a", IdempotentCommand("k", pack(TriggerSchedule("default", "beat", peer.new_id()))))
    assert world.run_until(lambda: len(peer.machine.tasks) > 3, 10.0)
    assert None not in priority_offsets(world, "a")


class FixedStrategy:
    """A recovery strategy that always chooses the same action."""

    def __init__(self, action: RecoveryAction) -> None:
        self.name, self._action = f"always {action}", action

    def decide(self, _case: FailureContext) -> RecoveryDecision:
        return RecoveryDecision(self._action)


class MixedRecoveryWorld(World):
    """A simulated cluster in which each peer has different strategies for recovering failed tasks."""

    def _settings(self, peer: str) -> PeerSettings:
        actions: dict[str, RecoveryAction] = {"a": "hold", "b": "fail"}
        strategies = (
            {failure: FixedStrategy(actions[peer]) for failure in get_args(FailureType)} if peer in actions else {}
        )
        return replace(super()._settings(peer), recoveries=strategies)


def test_different_recovery_strategies_do_not_cause_divergence() -> None:
    """A task interrupted by a peer failure is recovered with the strategy of the peer to which it was submitted."""
    world = MixedRecoveryWorld(2, 3)
    start_peers(world)
    survivor, lost = "a", "c"
    pinned = TaskOptions(where=(Constraint("peer", "=", (lost,)),))
    states = {}
    for name, state in (("a", State.HELD), ("b", State.FAILED), ("c", State.READY)):
        task = NewTask(running(world, name).new_id(), "sim.work", b'{"run_s":60.0,"failures":0}', options=pinned)
        assert wait_for_reply(world, submit_tasks(world, name, [task]), 11.0)
        states[task.id] = state
    machines = [running(world, peer).machine for peer in ("a", "b")]
    assert world.run_until(lambda: len(machines[0].running_on(lost)) == len(states), 10.0)
    world.kill(lost)
    assert world.run_until(lambda: not any(machine.running_on(lost) for machine in machines), 20.0)
    records = [running(world, survivor).find(task) for task in states]
    assert [task and task.state for task in records] == list(states.values())
    assert world.run_until(lambda: len({machine.index for machine in machines}) == 1, 10.0)
    assert len({machine.state_hash for machine in machines}) == 1
