"""Helpers for tests of workers (temporary peers) in a simulated cluster."""

from typing import Any

from quorate.consensus.peer import Peer
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.workers import HANDLER, HandlerBehavior
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, State, Task, TaskId
from tests.netsim.cluster import leader_id, running, start_peers, submit_tasks, wait_for_reply

QUICK = HandlerBehavior(0.01, 0)


def build_world(**conditions: Any) -> World:
    """Return a stopped cluster whose tasks run only on workers, and leave the replicated state after two seconds."""
    defaults: dict[str, Any] = {"workers": 1, "only_workers_run_tasks": True, "tombstone_bytes": 1}
    return World(1, conditions=Conditions(**(defaults | conditions)))


def start_with_worker(**conditions: Any) -> tuple[World, Peer]:
    world = start_peers(build_world(**conditions))
    return world, join(world)


def join(world: World, name: str = "w1") -> Peer:
    """Start a worker, and run the simulation until it has a session and all of its connections."""
    service = world.workers[name]
    service.start()

    def has_joined() -> bool:
        host = service.host
        if host is None or not host.has_lease:
            return False
        return len(host.live_peer.raft.connected_peers()) == len(world.live())

    assert world.run_until(has_joined, 30.0), f"{name} has not joined"
    assert service.host is not None
    return service.host.live_peer


def get_leader(world: World) -> Peer:
    return running(world, leader_id(world))


def is_forgotten(world: World, worker: Peer) -> bool:
    peers = world.live_peers()
    return not any(worker.id in peer.raft.config.members or worker.id in peer.machine.proposers for peer in peers)


def submit_task(world: World, behavior: HandlerBehavior = QUICK, **fields: Any) -> TaskId:
    leader = get_leader(world)
    reply = submit_tasks(world, leader.id, [NewTask(leader.new_id(), HANDLER, behavior.encode(), **fields)])
    assert wait_for_reply(world, reply)
    return reply.task


def wait_for_state(world: World, task: TaskId, *states: State) -> Task:
    """Wait until a task has one of the states on the leader. By default, wait for its end."""

    def find() -> Task | None:
        found = world.find_on_leader(task)
        return found if found is not None and found.state in (states or TERMINAL_STATES) else None

    assert world.run_until(lambda: find() is not None, 20.0)
    found = find()
    assert found is not None
    return found


def wait_until_only_in_history(world: World, task: TaskId) -> Task:
    ended = wait_for_state(world, task)
    machines = [host.live_peer.machine for host in world.live_replicas()]
    assert world.run_until(lambda: not any(task in each.tasks or task in each.tombstones for each in machines), 10.0)
    return ended
