"""Order, places and what is kept: the moments that drawn runs seldom meet."""

from collections.abc import Sequence

from msgspec.structs import replace

from quorate.consensus.protocol.commands import ChangeValue, Command, DeleteSchedule, MakeReady, PutConfig, SetSchedule
from quorate.consensus.protocol.events import TaskEvent
from quorate.consensus.replica.reactor import IndexedEvent
from quorate.netsim.checkers.scheduling.rounds import MAX_ROUNDS, LoggedTaskEvent, rounds_waited
from quorate.netsim.world.workers import HANDLER
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.configs import TaskConfig
from quorate.scheduling.model.effects import DeleteValue, PutValue
from quorate.scheduling.model.options import Constraint, PrecomputedRecovery, TaskOptions
from quorate.scheduling.model.task import NewTask, State, TaskId
from tests.mutation.scenarios.harness import SETUP, ReplyRecorder, ScenarioCluster, require

NAMESPACES, TASKS_PER_NAMESPACE = 30, 15
MIN_BACKLOG = 200
"""Of all those tasks, when one that came later has ended."""
FLOOD_TASKS, PROBE_TASKS = 1_400, 40


def many_namespaces_wait_and_one_comes_later() -> None:
    """It waits for a grant of each of the others, not for all they have."""
    stage = ScenarioCluster(121)
    leader = stage.leader()
    for peer in stage.ids:
        stage.workers(peer).run_s, stage.workers(peer).failure_rate = (0.02, 0.1), 0.0
    names = [f"a-{n:02}" for n in range(NAMESPACES)]
    many = [replace(stage.new_task(leader), namespace=name) for name in names for _ in range(TASKS_PER_NAMESPACE)]
    one = replace(stage.new_task(leader), namespace="z")
    stage.submit(leader, many)
    stage.run(0.1)
    stage.submit(leader, [one])
    stage.run_until(lambda: stage.ended_everywhere(one.id), 60.0, "the one ends")
    left = sum(stage.peer(leader).machine.live_in(name) for name in names)
    require(left > MIN_BACKLOG, "no_starvation", f"only {left} of the many are left when the one has ended")
    stage.finish()


def one_comes_beside_a_flood() -> None:
    """Each time it waits for two scheduling rounds at most, though every thread is busy with the tasks of the other."""
    stage = ScenarioCluster(123)
    leader = stage.leader()
    for peer in stage.ids:
        stage.workers(peer).run_s, stage.workers(peer).failure_rate = (0.01, 0.01), 0.0
    of_flood, of_one = list[LoggedTaskEvent](), list[LoggedTaskEvent]()

    def note(events: Sequence[IndexedEvent]) -> None:
        for at in events:
            if isinstance(at.event, TaskEvent):
                seen = of_one if at.event.namespace == "one" else of_flood
                seen.append(LoggedTaskEvent(at.at, at.n, at.event.kind, at.event.task, at.event.peer))

    stage.peer(leader).subscribe(None, note)
    stage.submit(leader, [replace(stage.new_task(leader), namespace="flood") for _ in range(FLOOD_TASKS)])
    stage.run(0.05)
    for n in range(PROBE_TASKS):
        peer = stage.ids[n % len(stage.ids)]
        stage.submit(peer, [replace(stage.new_task(peer), namespace="one")])
        stage.run(0.013)
    left = stage.peer(leader).machine.live_in("flood")
    require(left > 0, SETUP, "the flood had ended before the last one came")
    waits = rounds_waited(of_flood, of_one)
    require(
        len(waits) >= PROBE_TASKS - 1,
        "no_starvation",
        f"of {PROBE_TASKS} tasks beside the flood {len(waits)} were granted",
    )
    most = max(wait.rounds for wait in waits)
    require(most <= MAX_ROUNDS, "no_starvation", f"a task beside the flood has waited {most} scheduling rounds")
    stage.finish()


def a_frozen_holder_saves_when_it_comes_back() -> None:
    """What it saves then is not taken for the newest of those who took its task over."""
    stage = ScenarioCluster(122)
    frozen = stage.others(stage.leader())[0]
    task = replace(stage.new_task(frozen), args=b'{"run_s":20.0,"failures":0,"saves":1}')
    stage.submit(frozen, [task])
    stage.run_until(lambda: stage.peer(frozen).attempts.held > 0, 5.0, "the attempt has begun")
    stage.run(1.0)
    stage.world.freeze(frozen)

    def holder() -> str:
        found = stage.peer(stage.leader()).machine.tasks.get(task.id)
        return found.peer if found is not None and found.state is State.RUNNING else ""

    def saved() -> bool:
        kept = stage.peer(stage.leader()).machine.kv.checkpoints(task.id)
        return kept is not None and holder() not in ("", frozen)

    stage.run_until(saved, 30.0, "the second attempt has saved")
    second = holder()
    stage.world.thaw(frozen)
    stage.run(1.0)
    stage.world.kill(second)
    stage.run_until(lambda: holder() not in ("", second), 20.0, "a third attempt begins")
    stage.world.start(second)
    stage.finish()


def a_peer_restarts_with_all_there_is_of_a_resource() -> None:
    """What its last life held is free for the next one."""
    stage = ScenarioCluster(123, peers=1)
    (peer,) = stage.ids
    stage.world.info = replace(stage.world.info, resources={"gpu": 1_000})
    stage.peer(peer).describe(stage.world.info)
    stage.world.wake(peer)
    task = replace(
        stage.new_task(peer), args=b'{"run_s":1.0,"failures":0}', options=TaskOptions(requires={"gpu": 1_000})
    )
    stage.submit(peer, [task])
    stage.run_until(lambda: stage.peer(peer).attempts.held > 0, 10.0, "the attempt has begun")
    stage.world.kill(peer)
    stage.abandon(list(stage.replies))
    stage.run(0.5)
    stage.world.start(peer)
    stage.run_until(lambda: stage.ended_everywhere(task.id), 40.0, "the task runs again and ends")
    stage.finish()


def a_peer_dies_with_a_task_that_must_not_run_twice() -> None:
    """A recovery strategy has decided so when the task was taken in: it waits for a person, whoever leads by then."""
    stage = ScenarioCluster(125)
    leader = stage.leader()
    taker = stage.others(leader)[0]
    terms = TaskOptions(
        where=(Constraint("peer", "=", (leader,)),), foreseen=(PrecomputedRecovery("peer_lost", "hold", "careful"),)
    )
    task = replace(stage.new_task(taker), args=b'{"run_s":30.0,"failures":0}', options=terms)
    stage.submit(taker, [task])

    def runs() -> bool:
        found = stage.peer(taker).machine.tasks.get(task.id)
        return found is not None and found.state is State.RUNNING

    stage.run_until(runs, 10.0, "the attempt has begun")
    stage.world.kill(leader)
    stage.run_until(lambda: not runs(), 20.0, "the attempt is taken from the dead peer")
    found = stage.peer(taker).machine.tasks[task.id]
    require(found.reason == "needs_person", "plans_kept", f"it should be held for a person, and is {found.state}")
    _call(stage, taker, MakeReady(task.id))
    stage.world.start(leader)
    stage.run_until(lambda: stage.ended_everywhere(task.id), 60.0, "let go, it runs and ends")
    stage.finish()


def a_configuration_changes() -> None:
    """What was made with the old one is refused by whoever is asked, and made with the new one it is accepted; the
    tasks of a schedule follow."""
    stage = ScenarioCluster(126)
    leader = stage.leader()
    asker = stage.others(leader)[0]
    old = _call(stage, leader, PutConfig("c", TaskConfig(retries=1))).task
    template = NewTask(TaskId(""), HANDLER, b"{}")
    first_ms = stage.host(leader).clock.wall_ms() // 1_000 * 1_000 + 1_000
    recurring = ScheduleSpec("every 1s", "UTC", template, overlap="allow", config="c")
    _call(stage, leader, SetSchedule("default", "beat", recurring, first_ms))
    new = _call(stage, leader, PutConfig("c", TaskConfig(retries=2))).task
    for version, accepted in ((old, False), (new, True)):
        task = replace(stage.new_task(asker, held=True), options=TaskOptions(config=f"c@{version}"))
        asked = stage.submit(asker, [task])
        stage.run_until(asked.answered, 10.0, "it is answered")
        require(asked.done == accepted, "configurations_kept", f"made with version {version} of {new}: {asked.outcome}")

    def fired() -> int:
        beat = stage.peer(asker).machine.schedules.get("default", "beat")
        return 0 if beat is None else beat.fired

    stage.run_until(lambda: fired() > 1, 10.0, "the schedule goes on after the change")
    _call(stage, leader, DeleteSchedule("default", "beat"))
    stage.finish()


def a_value_deleted_and_written_again() -> None:
    """Its version is another than it ever had: who knows the old one changes nothing."""
    stage = ScenarioCluster(124)
    leader = stage.leader()
    first = _change(stage, leader, PutValue("default", "k", b"1", expect=0))
    _change(stage, leader, DeleteValue("default", "k", expect=int(first)))
    second = _change(stage, leader, PutValue("default", "k", b"2", expect=0))
    require(int(second) > int(first), "values_linearizable", f"version {second} after {first}")
    late = _call(stage, leader, ChangeValue(PutValue("default", "k", b"3", expect=int(first))))
    require(late.rejected, "values_linearizable", f"a change that expected version {first} was made: {late.outcome}")
    stage.finish()


def _change(stage: ScenarioCluster, peer: str, change: PutValue | DeleteValue) -> TaskId:
    """The new version."""
    return _call(stage, peer, ChangeValue(change)).task


def _call(stage: ScenarioCluster, peer: str, command: Command) -> ReplyRecorder:
    asked = ReplyRecorder()
    stage.peer(peer).propose(command, stage.peer(peer).now() + 10.0, asked)
    stage.world.wake(peer)
    stage.run_until(asked.answered, 10.0, "it is answered")
    return asked
