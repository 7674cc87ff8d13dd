"""Run simulated workers (temporary peers), as `quorate worker` and its supervisor do for real ones.

Invariants:
- Each membership has a new ID and a new host, so nothing survives it.
- A worker starts only while the cluster has a leader, because a real one must first obtain the settings.
"""

from collections.abc import Callable

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.members import ConfChange
from quorate.netsim.world.cluster import SimCluster
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.workers import SLOW_STOP_S, SimWorkers

POLL_S = 0.05
SHUTDOWN_S = 0.3
"""How long a stopping worker lets its attempts finish. Most simulated tasks are shorter, and some are longer."""
CANCEL_GRACE_S = SLOW_STOP_S + 0.1
CLOSE_SESSION_S = 3.0
LEAVE_S = 1.5


class WorkerService:
    """The successive processes of one worker. Their IDs begin with its name."""

    def __init__(self, world: SimCluster, name: str) -> None:
        self._world = world
        self._name = name
        self._memberships = 0
        self._is_wanted = False
        self._is_supervised = False
        self.host: SimHost | None = None
        """The host of the current process, which may be stopping."""

    def start(self) -> None:
        """Keep the worker running. A process that is stopping is replaced once it has ended."""
        self._is_wanted = True
        if not self._is_supervised:
            self._is_supervised = True
            self._supervise()

    def stop(self, shutdown_s: float = SHUTDOWN_S) -> None:
        """Stop the worker like SIGTERM. A frozen process receives the signal when it resumes."""
        self._is_wanted = False
        if self.host is not None:
            self._world.deliver_input(self.host, _Shutdown(self._world, self.host, shutdown_s).begin)

    def kill(self) -> None:
        self._is_wanted = False
        if self.host is not None:
            self._world.kill(self.host.id)

    def _supervise(self) -> None:
        world = self._world
        host = self.host
        if host is not None and not host.frozen and _has_lost_membership(host):
            world.end_process(host, "rejoin")
        if host is not None and host.peer is None:
            self.host = None
        if self.host is None and self._is_wanted and (leader := world.leader()) and leader.raft.ready_to_serve:
            self._memberships += 1
            self.host = world.add_temporary_host(f"{self._name}.{self._memberships:08d}")
            world.start(self.host.id)
        self._is_supervised = self._is_wanted or self.host is not None
        if self._is_supervised:
            world.after(POLL_S, self._supervise)


def _has_lost_membership(host: SimHost) -> bool:
    peer = host.peer
    if peer is None or peer.replica.stopping:
        return False
    return host.was_told_removed or peer.raft.removed or bool(peer.replica.superseded)


class _Shutdown:
    """The graceful stop of one process, in the same steps as in `TemporaryNode.stop`."""

    def __init__(self, world: SimCluster, host: SimHost, shutdown_s: float) -> None:
        self._world = world
        self._host = host
        self._shutdown_s = shutdown_s
        self._is_answered = False

    def begin(self, peer: Peer) -> None:
        if peer.replica.stopping:
            return
        self._world.record("sigterm", peer.id)
        peer.set_slots(0)
        peer.replica.stopping = True
        peer.journals.check_drain()
        self._wait(lambda: not peer.attempts.held, self._world.now + self._shutdown_s, self._cancel_attempts)

    def _cancel_attempts(self, peer: Peer) -> None:
        work = self._host.work
        assert isinstance(work, SimWorkers)
        for task, fence in list(work.running):
            work.cancel(task, fence)
        self._wait(lambda: not peer.attempts.held, self._world.now + CANCEL_GRACE_S, self._close_session)

    def _close_session(self, peer: Peer) -> None:
        if not peer.raft.bootstrapped or peer.raft.removed or peer.replica.retirement:
            self._exit(peer)
            return
        peer.stop(peer.now() + CLOSE_SESSION_S, self._on_answer)
        self._wait(lambda: self._is_answered, self._world.now + CLOSE_SESSION_S, self._leave)

    def _on_answer(self, _outcome: object, _index: int) -> None:
        self._is_answered = True

    def _leave(self, peer: Peer) -> None:
        if peer.replica.own_session() is not None:
            self._exit(peer)
            return
        answers: list[int] = []
        peer.membership.change(ConfChange(peer.id, None), peer.now() + LEAVE_S, lambda _, index: answers.append(index))
        self._wait(lambda: bool(answers), self._world.now + LEAVE_S, self._exit)

    def _exit(self, _peer: Peer) -> None:
        self._world.end_process(self._host, "exit")

    def _wait(self, is_done: Callable[[], bool], until: float, then: Callable[[Peer], None]) -> None:
        def check(peer: Peer) -> None:
            if is_done() or self._world.now >= until:
                then(peer)
            else:
                self._wait(is_done, until, then)

        self._world.after(POLL_S, self._world.deliver_input, self._host, check)
