"""A simulated cluster with helpers for writing scripted test scenarios.

The invariant checkers of the random simulations are active here too, except the one that requires every task to finish,
because scenarios often submit tasks that stay on hold. A scenario normally ends with `finish`, which removes all faults
and checks that the replicas converge and that no acknowledged task was lost.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import AbstractContextManager

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Command, Done, Limits, Outcome, Refused
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.levels import OLDEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.checkers import ALL_CHECKERS
from quorate.netsim.checkers.core.client_record import ClientRecord
from quorate.netsim.checkers.core.liveness import SETTLE_WITHIN_S, TasksFinish, detect_busy_loop
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import HANDLER, SimWorkers
from quorate.netsim.world.world import World
from quorate.scheduling.model.shards import ShardMap
from quorate.scheduling.model.task import TERMINAL_STATES, NewTask, Task, TaskId

STARTUP_TIMEOUT_S = 15.0
SETUP = "directed"
"""The check name that is reported when a scenario's setup fails. Such a failure does not count as detecting a bug."""


def require(condition: object, check: str, text: str) -> None:
    """Raise `Violation`, labelled with the name of the failed check, if the condition is false."""
    if not condition:
        raise Violation(check, text)


class ReplyRecorder:
    """A reply callback that records the outcome of a request."""

    def __init__(self) -> None:
        self.outcome: Outcome | None = None
        self.reply_count = 0

    def __call__(self, outcome: Outcome, _index: int) -> None:
        self.outcome = outcome
        self.reply_count += 1

    def answered(self) -> bool:
        return self.outcome is not None

    @property
    def done(self) -> bool:
        return isinstance(self.outcome, Done)

    @property
    def rejected(self) -> bool:
        return isinstance(self.outcome, Refused)

    @property
    def task(self) -> TaskId:
        require(isinstance(self.outcome, Done), "progress", f"the request did not succeed: {self.outcome}")
        assert isinstance(self.outcome, Done)
        return TaskId(self.outcome.value[0])


class ScenarioCluster:
    """A bootstrapped cluster in which every peer has a session. `settings` overrides fields of `PeerSettings`."""

    def __init__(self, seed: int, peers: int = 3, **settings: int | str | LeaderConfig | Limits | ShardMap) -> None:
        world = self.world = World(seed, peers)
        world.settings_of = lambda peer: PeerSettings(
            me=peer,
            voters=world.ids,
            cluster="sim",
            build=f"sim+{world.hosts[peer].release}",
            levels=(OLDEST, world.hosts[peer].release),  # Release 2 supports a trial level.
            **settings,  # type: ignore[arg-type]
        )
        self.replies: list[ReplyRecorder] = []
        self.record = ClientRecord()
        """A record of client requests and the replies to them, kept for the invariant checkers."""
        self._install_checkers()
        detect_busy_loop(world)
        for peer in world.ids:
            world.start(peer)
        self.run_until(
            lambda: all(self.has_session(peer) for peer in world.ids), STARTUP_TIMEOUT_S, "every peer has a session"
        )

    def _install_checkers(self) -> None:
        checkers = [each for each in ALL_CHECKERS if each is not TasksFinish]
        self._checkers = InvariantMonitor(self.world, self.record, checkers)

    # --- queries

    @property
    def ids(self) -> tuple[PeerId, ...]:
        return self.world.ids

    def peer(self, peer_id: PeerId) -> Peer:
        peer = self.world.running(peer_id)
        assert peer is not None, f"peer {peer_id} is not running"
        return peer

    def host(self, peer_id: PeerId) -> SimHost:
        return self.world.hosts[peer_id]

    def workers(self, peer_id: PeerId) -> SimWorkers:
        work = self.host(peer_id).work
        assert isinstance(work, SimWorkers), f"peer {peer_id} is not running"
        return work

    def has_session(self, peer_id: PeerId) -> bool:
        peer = self.world.running(peer_id)
        return peer is not None and peer.proctor.trusted(peer.now())

    def leader(self) -> PeerId:
        """Wait for a leader and return its ID."""
        self.run_until(lambda: self.world.leader() is not None, STARTUP_TIMEOUT_S, "there is a leader")
        leader = self.world.leader()
        assert leader is not None
        return leader.id

    def others(self, *peers: PeerId) -> list[PeerId]:
        return [peer for peer in self.ids if peer not in peers]

    def find(self, peer_id: PeerId, task: TaskId) -> Task | None:
        return self.peer(peer_id).find(task)

    # --- time

    def run(self, seconds: float) -> None:
        self.world.run(seconds)

    def run_until(self, condition: Callable[[], bool], timeout_s: float, description: str) -> None:
        require(
            self.world.run_until(condition, timeout_s),
            "progress",
            f"timed out after {timeout_s} s waiting until {description}",
        )

    # --- requests

    def new_task(self, peer_id: PeerId, *, key: str = "", held: bool = False, after: Sequence[TaskId] = ()) -> NewTask:
        digest = key.encode().ljust(16, b".") if key else b""
        return NewTask(
            id=self.peer(peer_id).new_id(),
            handler=HANDLER,
            args=b"{}",
            key=key,
            digest=digest,
            held=held,
            after=tuple(after),
        )

    def submit(self, peer_id: PeerId, tasks: Iterable[NewTask] = (), deadline_s: float = 10.0) -> ReplyRecorder:
        """Submit tasks without waiting for the reply.

        By default, submit one task that is on hold and so never runs.
        """
        reply = ReplyRecorder()
        peer = self.peer(peer_id)
        peer.submit(tuple(tasks) or (self.new_task(peer_id, held=True),), peer.now() + deadline_s, reply)
        self.world.wake(peer_id)
        self.replies.append(reply)
        return reply

    def commit(self, peer_id: PeerId, command: Command) -> None:
        """Propose a command that must be accepted, and wait until the peer has applied it."""
        reply, peer = ReplyRecorder(), self.peer(peer_id)
        peer.propose(command, peer.now() + 5.0, reply)
        self.world.wake(peer_id)
        self.run_until(reply.answered, 6.0, "the command is answered")
        require(reply.done, SETUP, f"{command} was not applied: {reply.outcome}")

    def write(self, peer_id: PeerId, count: int = 1) -> list[TaskId]:
        """Submit `count` tasks that stay on hold, one at a time, waiting for each acknowledgement."""
        tasks = []
        for _ in range(count):
            reply = self.submit(peer_id)
            self.run_until(reply.answered, 10.0, "a request is answered")
            tasks.append(reply.task)
        return tasks

    def write_without_waiting(self, peer_id: PeerId, count: int, deadline_s: float = 10.0) -> list[ReplyRecorder]:
        """Submit `count` tasks that stay on hold, in separate log entries, without waiting for replies."""
        replies = []
        for _ in range(count):
            replies.append(self.submit(peer_id, deadline_s=deadline_s))
            self.run(0.003)
        return replies

    def read(self, peer_id: PeerId, deadline_s: float = 5.0) -> list[int | None]:
        """Start a linearizable read and return a list for its outcome.

        The read index is appended to the list when the read completes. None is appended if the read times out.
        """
        seen: list[int | None] = []
        peer = self.peer(peer_id)
        peer.read(peer.now() + deadline_s, seen.append)
        self.world.wake(peer_id)
        return seen

    def ended_everywhere(self, task: TaskId) -> bool:
        found = [host.peer.find(task) for host in self.world.live() if host.peer is not None]
        return all(item is not None and item.state in TERMINAL_STATES for item in found)

    # --- faults

    def partition(self, *side: PeerId) -> AbstractContextManager[object]:
        return self.world.fault("partition", *side)

    def isolate(self, *peers: PeerId) -> list[tuple[PeerId, PeerId]]:
        """Disconnect each of the peers from all others, and return the links to pass to `reconnect`."""
        links = [(a, b) for a in self.ids for b in self.ids if a < b and (a in peers or b in peers)]
        for a, b in links:
            self.world.network.block(a, b)
            self.world.network.block(b, a)
        return links

    def reconnect(self, links: Sequence[tuple[PeerId, PeerId]]) -> None:
        for a, b in links:
            self.world.network.unblock(a, b)
            self.world.network.unblock(b, a)

    def abandon(self, replies: Iterable[ReplyRecorder]) -> None:
        """Exclude these requests from the final checks, because their peer is killed before it can reply."""
        for reply in replies:
            self.replies.remove(reply)

    # --- final checks

    def finish(self) -> None:
        """Heal all faults. Raise `Violation` if the cluster does not converge or has lost an acknowledged task."""
        world = self.world
        world.heal_everything()
        self._settle()
        self.write(self.leader())
        self._settle()
        self._checkers.end()
        for reply in self.replies:
            require(
                reply.reply_count <= 1,
                "one_reply_per_request",
                f"a request was answered {reply.reply_count} times",
            )
            for peer in self.ids:
                is_present = not reply.done or self.find(peer, reply.task) is not None
                require(is_present, "durability", f"{peer} has no task {reply.task if reply.done else ''}")

    def _settle(self) -> None:
        self.run_until(self._has_settled, SETTLE_WITHIN_S, "all peers converge")

    def _has_settled(self) -> bool:
        serves = any(host.peer is not None and host.peer.raft.ready_to_serve for host in self.world.live())
        return serves and not self._checkers.outstanding()
