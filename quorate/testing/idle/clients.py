"""Find the timers of the simulated clients, and keep their sessions valid across a skip."""

import asyncio
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from quorate.client.sessions.acquisition import Acquisition
from quorate.client.sessions.session import KeepaliveSession, SessionPool
from quorate.client.transport.http import LONG_POLL_S
from quorate.consensus.peer import Peer
from quorate.netsim.world.clock import VirtualClock
from quorate.netsim.world.world import World


class PendingRequest(NamedTuple):
    peer: str
    is_repeated: bool
    """Whether it is a long poll or stream that continues for as long as nothing happens."""


@dataclass
class _Pause:
    """The pause of a background task between two of its requests."""

    ends_at: float
    timer: asyncio.TimerHandle
    set_timer: Callable[[float], asyncio.TimerHandle]


class ClientActivity:
    """Records what the clients of a simulated cluster are waiting for."""

    def __init__(self, world: World, clock: VirtualClock) -> None:
        self._world = world
        self._clock = clock
        self._clients: list[tuple[SessionPool, Sequence[str]]] = []
        self._requests: list[PendingRequest] = []
        self._deadlines: dict[object, float] = {}
        """The deadline of each asyncio task that repeats a request until then."""
        self._pauses: dict[object, _Pause] = {}

    def add_client(self, sessions: SessionPool, peers: Sequence[str]) -> None:
        self._clients.append((sessions, peers))

    def record_deadline(self, deadline: float) -> None:
        """Record that the current asyncio task repeats a request until a deadline, which may be infinite."""
        task = asyncio.current_task()
        assert task is not None
        if task not in self._deadlines:
            task.add_done_callback(self._deadlines.pop)
        self._deadlines[task] = deadline

    @contextmanager
    def track_request(self, request: PendingRequest) -> Iterator[None]:
        """Track a caller's wait for a response."""
        self._requests.append(request)
        try:
            yield
        finally:
            self._requests.remove(request)

    @contextmanager
    def track_pause(
        self, owner: object, seconds: float, set_timer: Callable[[float], asyncio.TimerHandle]
    ) -> Iterator[None]:
        """Set the timer of a background task. If it comes due in skipped time, it fires when the skip ends."""
        self._pauses[owner] = _Pause(self._world.now + seconds, set_timer(seconds), set_timer)
        try:
            yield
        finally:
            self._pauses.pop(owner).timer.cancel()

    def renewed_sessions(self, serving: Mapping[str, Peer]) -> dict[str, KeepaliveSession]:
        """Return the sessions that their clients will keep renewing in time, by ID."""
        return {
            session.id: session
            for session, peer in self._sessions(serving)
            if peer is not None and session in self._pauses and self._pauses[session].ends_at < session.trusted_until
        }

    def timers(self, serving: Mapping[str, Peer]) -> Iterator[float]:
        """Yield the time of each client timer that is not in the simulator's queue, or the current time if busy."""
        now = self._world.now
        if not all(request.is_repeated and request.peer in serving for request in self._requests):
            yield now
        # The last long poll before a deadline is shortened, so it must be sent after the skip.
        yield from (deadline - LONG_POLL_S for deadline in self._deadlines.values())
        for session, peer in self._sessions(serving):
            pause = self._pauses.get(session)
            if peer is None or pause is None or pause.ends_at >= session.trusted_until:
                if session.is_trusted:
                    yield session.trusted_until
                if peer is not None and session.is_renewing:
                    yield now if pause is None else pause.ends_at
            elif _is_unchanged(session, peer):
                yield max(pause.ends_at, session.closes_at)
            else:
                yield pause.ends_at  # This keepalive shows the client that it has lost a lock.

    def before_skip(self, seconds: float, renewed: Mapping[str, KeepaliveSession]) -> None:
        """Give the renewed sessions the state that keepalives and long polls in the skipped time would have left."""
        self._clock.skip(seconds)
        for session in renewed.values():
            session.trusted_until += seconds
            _postpone_last_polls(session._resources.values(), seconds)

    def after_skip(self) -> None:
        for pause in self._pauses.values():
            pause.timer.cancel()
            pause.timer = pause.set_timer(pause.ends_at - self._world.now)

    def _sessions(self, serving: Mapping[str, Peer]) -> Iterator[tuple[KeepaliveSession, Peer | None]]:
        """Yield each open session with a serving peer that its client can reach, if there is one."""
        for sessions, peers in self._clients:
            peer = next((serving[name] for name in peers if name in serving), None)
            yield from ((session, peer) for session in sessions if session.id and not session.has_ended)


def _is_unchanged(session: KeepaliveSession, peer: Peer) -> bool:
    """Return whether the cluster has the session, with the locks that its client expects."""
    coordination = peer.machine.coordination
    is_live = coordination.renewable_session(session.id) is not None
    is_revoked = bool(coordination.revoked_from(session.id))
    return is_live and not is_revoked and session.agrees_with(coordination.ticket_count_of(session.id))


def _postpone_last_polls(resources: Collection[object], seconds: float) -> None:
    """Update the waiters of token rings, which assume that their turn began at their last unsuccessful poll."""
    for resource in resources:
        if isinstance(resource, Acquisition) and not resource.fences:
            resource._sent_at += seconds
            resource._not_held_at += seconds
