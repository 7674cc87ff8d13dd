"""Helpers that start a simulated cluster, send requests to it and inspect it."""

from collections.abc import Callable

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Command, Done, Outcome
from quorate.netsim.runner.play import RunResult, play
from quorate.netsim.runner.profiles import Profile
from quorate.netsim.runner.swarm import generate_scenario
from quorate.netsim.world.workers import SimWorkers
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import NewTask, State, TaskId
from quorate.testing.scripted import serve_scripts


class ReplyRecorder:
    """A reply callback that records the outcome of a request."""

    def __init__(self) -> None:
        self.outcome: Outcome | None = None
        self.reply_count = 0
        self.index = 0
        """The Raft log index of the cluster state on which the reply is based."""

    def __call__(self, outcome: Outcome, index: int) -> None:
        self.outcome, self.index = outcome, index
        self.reply_count += 1

    @property
    def answered(self) -> bool:
        return self.outcome is not None

    def is_answered(self) -> bool:
        """Return whether the reply has arrived. This is a method so that it can be passed to `run_until`."""
        return self.answered

    @property
    def task(self) -> TaskId:
        assert isinstance(self.outcome, Done), self.outcome
        return TaskId(self.outcome.value[0])


def cluster(seed: int = 1, peers: int = 3) -> World:
    return start_peers(World(seed, peers))


def start_peers(world: World) -> World:
    """Start every peer, and run the simulation until all voters have a session."""
    for peer in world.ids:
        world.start(peer)
    is_up = world.run_until(lambda: all(has_session(world, peer) for peer in world.initial_voters), 15.0)
    assert is_up, "the cluster did not come up"
    return world


def has_session(world: World, peer_id: str) -> bool:
    peer = world.running(peer_id)
    return peer is not None and peer.proctor.trusted(peer.now())


def submit(
    world: World,
    peer_id: str,
    *,
    key: str = "",
    digest: bytes = b"",
    handler: str = "sim.work",
    deadline_s: float = 10.0,
    held: bool = False,
    args: bytes = b"{}",
) -> ReplyRecorder:
    task = NewTask(id=running(world, peer_id).new_id(), handler=handler, args=args, key=key, digest=digest, held=held)
    return submit_tasks(world, peer_id, [task], deadline_s)


def submit_tasks(world: World, peer_id: str, tasks: list[NewTask], deadline_s: float = 10.0) -> ReplyRecorder:
    peer, reply = running(world, peer_id), ReplyRecorder()
    peer.submit(tasks, peer.now() + deadline_s, reply)
    world.wake(peer_id)
    return reply


def propose(world: World, peer_id: str, command: Command, deadline_s: float = 10.0) -> ReplyRecorder:
    peer, reply = running(world, peer_id), ReplyRecorder()
    peer.propose(command, peer.now() + deadline_s, reply)
    world.wake(peer_id)
    return reply


def commit(world: World, peer_id: str, command: Command) -> Done:
    """Propose a command, run the simulation until the reply arrives, and assert that the command has succeeded."""
    reply = propose(world, peer_id, command)
    assert wait_for_reply(world, reply)
    assert isinstance(reply.outcome, Done), reply.outcome
    return reply.outcome


def wait_for_reply(world: World, reply: ReplyRecorder, within_s: float = 10.0) -> bool:
    """Run the simulation until the reply arrives. Returns False after `within_s` virtual seconds."""
    return world.run_until(lambda: reply.answered, within_s)


def leader_id(world: World) -> str:
    leader = world.leader()
    assert leader is not None
    return leader.id


def others(world: World, peer_id: str) -> list[str]:
    return [peer for peer in world.ids if peer != peer_id]


def ended_everywhere(world: World, task: TaskId) -> Callable[[], bool]:
    def condition() -> bool:
        for host in world.live():
            assert host.peer is not None
            found = host.peer.find(task)
            if found is None or (found.state is not State.SUCCEEDED and found.state is not State.FAILED):
                return False
        return True

    return condition


def running(world: World, peer_id: str) -> Peer:
    """Return a peer, asserting that it is running."""
    peer = world.running(peer_id)
    assert peer is not None, f"{peer_id} is not running"
    return peer


def workers_of(world: World, peer_id: str) -> SimWorkers:
    work = world.hosts[peer_id].work
    assert isinstance(work, SimWorkers), f"{peer_id} is not running"
    return work


def run(seed: int, profile: Profile) -> RunResult:
    """Generate a scenario from a seed and run it. Raises `Violation` if a check fails."""
    result = play(generate_scenario(seed, profile), runtime=serve_scripts)
    if result.violation is not None:
        raise result.violation
    return result
