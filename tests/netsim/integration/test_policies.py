"""Policies of order and recovery strategies that differ between peers: the peers agree all the same."""

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Command, Pause, SetPriority, SetSchedule, TriggerSchedule
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.world.world import World
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.group import NewGroup
from quorate.scheduling.model.options import Constraint
from quorate.scheduling.model.task import NewTask, State, TaskId, TaskOptions
from quorate.scheduling.policy.priority import PriorityInputs, PriorityPolicy
from quorate.scheduling.policy.recovery import FAILURE_TYPES, FailureContext, RecoveryAction, RecoveryDecision
from tests.netsim.cluster import ReplyRecorder, has_session, running, submit, wait_for_reply


class LastFirst:
    """Whatever comes later goes first."""

    def head_start_ms(self, facts: PriorityInputs) -> int:
        return 2 * (facts.now_ms % 1_000_000_000)


class BrokenPolicy:
    def head_start_ms(self, facts: PriorityInputs) -> int:
        raise RuntimeError(f"no idea about {facts.handler}")


POLICIES: dict[str, PriorityPolicy | None] = {"a": LastFirst(), "b": None, "c": BrokenPolicy()}


class MixedPolicyWorld(World):
    """Each peer has a policy of its own."""

    def _settings(self, peer: str) -> PeerSettings:
        return replace(super()._settings(peer), policy=POLICIES[peer])


def propose(world: World, command: Command) -> None:
    asked, peer = ReplyRecorder(), running(world, "a")
    peer.propose(command, peer.now() + 10.0, asked)
    world.wake("a")
    assert wait_for_reply(world, asked, 11.0)


def priority_offsets(world: World, peer: str) -> list[int | None]:
    tasks = sorted(running(world, peer).machine.tasks.values(), key=lambda task: task.seq)
    return [task.options.head_start_ms if task.options is not None else None for task in tasks]


def test_peers_with_different_policies_have_equal_states_and_a_broken_policy_refuses_nobody() -> None:
    """What a policy decides is part of the submission, made by the peer that was asked."""
    world = MixedPolicyWorld(1, 3)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in world.ids), 15.0)
    propose(world, Pause("cluster", reason="nothing is to run"))
    asked = []
    for peer in ("a", "b", "c", "a"):
        asked.append(submit(world, peer))
        assert wait_for_reply(world, asked[-1], 11.0)
    decided = priority_offsets(world, "a")
    assert [one is not None for one in decided] == [True, False, False, True]
    propose(world, SetPriority(asked[1].task, 7))
    world.run(2.0)
    assert [priority_offsets(world, peer) for peer in world.ids] == [priority_offsets(world, "a")] * 3
    assert priority_offsets(world, "a")[1] is not None, "the policy of the peer that was asked"
    order = [[task.id for task in running(world, peer).machine.ready_head(("sim.work",), 9)] for peer in world.ids]
    assert order[0] == order[1] == order[2]
    assert order[0][0] in (asked[1].task, asked[3].task), "what came last goes first"
    machines = [running(world, peer).machine for peer in world.ids]
    assert world.run_until(lambda: len({machine.index for machine in machines}) == 1, 10.0)
    assert len({machine.state_hash for machine in machines}) == 1


def test_a_policy_decides_for_members_of_groups_and_tasks_of_schedules_too() -> None:
    """There is no way in that passes it by."""
    world = MixedPolicyWorld(1, 1)
    world.start("a")
    assert world.run_until(lambda: has_session(world, "a"), 15.0)
    propose(world, Pause("cluster", reason="nothing is to run"))
    peer, asked = running(world, "a"), ReplyRecorder()
    group = peer.new_id()
    member = NewTask(peer.new_id(), "sim.work", b"{}", options=TaskOptions(group=group, stage="step"))
    peer.groups.submit(NewGroup(group, "sequential"), (member,), (), peer.now() + 10.0, asked)
    world.wake("a")
    assert wait_for_reply(world, asked, 11.0)
    recurring = ScheduleSpec("every 1s", "UTC", NewTask(TaskId(""), "sim.work", b"{}"), overlap="allow")
    first_ms = world.hosts["a"].clock.wall_ms() // 1000 * 1000 + 1000
    propose(world, SetSchedule("default", "beat", recurring, first_ms))
    propose(world, TriggerSchedule("default", "beat", peer.new_id()))
    assert world.run_until(lambda: len(peer.machine.tasks) > 3, 10.0)
    assert None not in priority_offsets(world, "a")


class FixedStrategy:
    """The same whatever happens."""

    def __init__(self, action: RecoveryAction) -> None:
        self.name, self._action = f"always {action}", action

    def decide(self, _case: FailureContext) -> RecoveryDecision:
        return RecoveryDecision(self._action)


class MixedRecoveryWorld(World):
    """Each peer has recovery strategies of its own, or none."""

    def _settings(self, peer: str) -> PeerSettings:
        actions: dict[str, RecoveryAction] = {"a": "hold", "b": "fail"}
        own = {failure: FixedStrategy(actions[peer]) for failure in FAILURE_TYPES} if peer in actions else {}
        return replace(super()._settings(peer), recoveries=own)


def test_peers_with_different_recovery_strategies_have_equal_states() -> None:
    """A lost peer is judged as the one that took the task in has decided, an error as the one that ran it."""
    world = MixedRecoveryWorld(2, 3)
    for peer in world.ids:
        world.start(peer)
    assert world.run_until(lambda: all(has_session(world, peer) for peer in world.ids), 15.0)
    survivor, lost = "a", "c"
    there = TaskOptions(where=(Constraint("peer", "=", (lost,)),))
    states = {}
    for name, state in (("a", State.HELD), ("b", State.FAILED), ("c", State.READY)):
        taker, asked = running(world, name), ReplyRecorder()
        task = NewTask(taker.new_id(), "sim.work", b'{"run_s":60.0,"failures":0}', options=there)
        taker.submit([task], taker.now() + 10.0, asked)
        world.wake(name)
        assert wait_for_reply(world, asked, 11.0)
        states[task.id] = state
    machines = [running(world, peer).machine for peer in ("a", "b")]
    assert world.run_until(lambda: len(machines[0].running_on(lost)) == len(states), 10.0)
    world.kill(lost)
    assert world.run_until(lambda: not any(machine.running_on(lost) for machine in machines), 20.0)
    told = [running(world, survivor).find(task) for task in states]
    assert [task and task.state for task in told] == list(states.values())
    assert world.run_until(lambda: len({machine.index for machine in machines}) == 1, 10.0)
    assert len({machine.state_hash for machine in machines}) == 1
