"""Tests of placement constraints, resource limits and placement strategies in a cluster of three peers."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import PeerDescriptor
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.world.peer_config import HANDLERS
from quorate.netsim.world.workers import SLOTS
from quorate.netsim.world.world import World
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.placement.score import Candidate, PlacementRequest, Weights
from quorate.scheduling.placement.strategies import PlacementPolicy
from tests.netsim.cluster import (
    cluster,
    ended_everywhere,
    has_session,
    running,
    submit_tasks,
    wait_for_reply,
)

IN_EU = (Constraint("region", "=", ("eu",)),)
REGIONS = {"a": "eu", "b": "eu", "c": "us"}
GPUS = {"a": 1_000, "b": 2_000, "c": 4_000}


def describe(world: World, peer_id: str, **more: Any) -> None:
    running(world, peer_id).describe(PeerDescriptor(http="", slots=SLOTS, handlers=HANDLERS, **more))
    world.wake(peer_id)


def describe_with_gpus(world: World, peer_id: str) -> None:
    describe(world, peer_id, region=REGIONS[peer_id], resources={"gpu": GPUS[peer_id]})


def submit(world: World, via: str, count: int, **options: Any) -> list[TaskId]:
    peer = running(world, via)
    tasks = [
        NewTask(id=peer.new_id(), handler="sim.work", args=b"{}", options=TaskOptions(**options) if options else None)
        for _ in range(count)
    ]
    assert wait_for_reply(world, submit_tasks(world, via, tasks))
    return [task.id for task in tasks]


class PlacementObserver:
    """Records which peer starts each task, and checks after each simulation step that no peer is over capacity."""

    def __init__(self, world: World) -> None:
        self.started_on: dict[TaskId, set[str]] = {}
        self._world = world
        for peer_id in world.ids:
            self._follow(running(world, peer_id))
        world.watchers.append(lambda _host: self._check_capacity())

    def _follow(self, peer: Peer) -> None:
        follow: Callable[[Sequence[object]], None] = peer.attempts.on_events  # type: ignore[assignment]

        def record_events(events: Sequence[object]) -> None:
            for event in events:
                if isinstance(event, TaskEvent) and event.kind == "running":
                    self.started_on.setdefault(event.task, set()).add(event.peer)
            follow(events)

        peer.attempts.on_events = record_events  # type: ignore[method-assign]  # a pass-through spy

    def _check_capacity(self) -> None:
        for peer_id in self._world.ids:
            peer = self._world.running(peer_id)
            for at, session in peer.machine.sessions.items() if peer is not None else ():
                held = peer.machine.held_by(at).get("gpu", 0) if peer is not None else 0
                assert held <= session.info.resources.get("gpu", 0), f"{at} is over capacity"


def test_placement_respects_constraints_and_capacity() -> None:
    world = cluster()
    for peer_id in world.ids:
        describe_with_gpus(world, peer_id)
    world.run(1.0)
    observer = PlacementObserver(world)
    tasks = submit(world, "c", 30, where=IN_EU, requires={"gpu": 1_000})
    free = submit(world, "a", 30, requires={"gpu": 2_000})
    world.kill("b")
    world.run(1.0)
    world.start("b")
    assert world.run_until(lambda: has_session(world, "b"), 20.0)
    describe_with_gpus(world, "b")
    assert world.run_until(lambda: all(ended_everywhere(world, task)() for task in tasks + free), 240.0)
    for task in tasks:
        assert observer.started_on[task] <= {"a", "b"}, "the task ran outside its region"
    for task in free:
        assert observer.started_on[task] <= {"b", "c"}, "the task ran on a peer with too few resources"
    assert all(not replica.machine.held_by(peer) for replica in peers(world) for peer in world.ids)


def peers(world: World) -> list[Peer]:
    return [running(world, peer_id) for peer_id in world.ids]


def test_unplaceable_task_runs_when_suitable_peer_appears() -> None:
    world = cluster()
    (task,) = submit(world, "a", 1, where=IN_EU)
    world.run(5.0)
    for peer in peers(world):
        assert peer.machine.tasks[task].attempt == 0
        assert peer.machine.blocking_reason(peer.machine.tasks[task]) == "no_suitable_peer"
    describe(world, "c", region="eu")
    assert world.run_until(ended_everywhere(world, task), 10.0)


def last_name(_wanted: PlacementRequest, candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    return sorted((candidate.peer for candidate in candidates), reverse=True)


def broken(_wanted: PlacementRequest, _candidates: Sequence[Candidate], _weights: Weights) -> Iterable[str]:
    raise RuntimeError("plugin bug")


def test_replicas_stay_identical_when_peers_have_different_placement_plugins() -> None:
    """The peers disagree about how to place tasks.

    Their default strategies differ, one plugin name refers to different code on different peers, and one of those
    plugins raises an exception.
    """
    strategies = {
        "a": PlacementPolicy("mine", plugins={"mine": last_name}),
        "b": PlacementPolicy("load", plugins={"mine": broken}),
        "c": PlacementPolicy("round-robin", Weights(1.0, 0.0, 0.0)),
    }
    world = cluster()
    for peer_id, config in strategies.items():
        describe_with_gpus(world, peer_id)
        planner = running(world, peer_id).attempts.planner
        planner._policy = config
    world.run(1.0)
    tasks = [
        task
        for strategy in ("mine", "", "cost", "geographic")
        for task in submit(world, "a", 10, strategy=strategy, requires={"gpu": 500})
    ]
    assert world.run_until(lambda: all(ended_everywhere(world, task)() for task in tasks), 240.0)
    assert world.run_until(lambda: len({peer.machine.index for peer in peers(world)}) == 1, 10.0)
    assert len({peer.machine.state_hash for peer in peers(world)}) == 1
