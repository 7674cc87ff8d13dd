"""Drive `Peer.step()` from the asyncio event loop.

Invariants:
- All input from one loop iteration results in a single step, and the next step is scheduled no later than
  `Peer.wake_at()`.
- A busy peer is not mistaken for a failed one. Raft's timeouts are deferred briefly after this peer's event loop was
  blocked, because messages may be waiting in its sockets, and after it received a large log entry, because the leader
  sends no heartbeats while it applies that entry.
"""

import asyncio
from collections.abc import Callable, Sequence

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.ports import PeerId

MIN_SLEEP_S = 0.001
"""Minimum timer delay, which prevents busy looping. It is the resolution of uvloop's timers."""
STALL_GRACE_FACTOR = 4
"""Timeouts are deferred by this multiple of a stall, because the same work can take longer on the other peers."""
GRACE_BYTES = 256 * 1024
"""The size of a frame that defers timeouts by one maximum election timeout."""
MAX_GRACE_TIMEOUTS = 2


class EventLoopDriver:
    """Schedules a peer's steps. Call `wake()` after every input.

    An exception in a step is fatal: the driver stops and calls `on_error` once.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, peer: Peer, on_error: Callable[[BaseException], None]) -> None:
        self._loop = loop
        self._peer = peer
        self._on_error = on_error
        self._step_scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = float("inf")
        self._wake_at = float("inf")
        """The time by which the next step is due."""
        self._stopped = False

    def wake(self) -> None:
        if not self._step_scheduled and not self._stopped:
            self._step_scheduled = True
            self._loop.call_soon(self._step)

    def on_frames(self, sender: PeerId, frames: Sequence[bytes]) -> None:
        """Pass frames from another peer to this one, and schedule a step."""
        peer = self._peer
        for frame in frames:
            peer.on_frame(sender, frame)
            if len(frame) >= GRACE_BYTES // 2 and sender == peer.raft.leader:
                self._defer_timeouts(peer.settings.election_max_s * len(frame) / GRACE_BYTES)
        self.wake()

    def stop(self) -> None:
        self._stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _step(self) -> None:
        self._step_scheduled = False
        if self._stopped:
            return
        peer = self._peer
        stall_s = peer.settings.heartbeat_s
        started = peer.now()
        if started - self._wake_at > stall_s:
            self._defer_timeouts(STALL_GRACE_FACTOR * (started - self._wake_at))
        try:
            peer.step()
        except Exception as error:  # noqa: BLE001 - any error may leave the peer's state inconsistent
            self.stop()
            self._on_error(error)
            return
        ended = peer.now()
        wake_at = peer.wake_at()
        if ended - started > stall_s:
            self._defer_timeouts(STALL_GRACE_FACTOR * (ended - started))
        self._wake_at = max(ended, wake_at)
        if wake_at < self._timer_at:  # An earlier timer is kept, because an extra step is harmless.
            self._schedule_timer(wake_at, ended)

    def _defer_timeouts(self, grace_s: float) -> None:
        peer = self._peer
        peer.raft.defer_timeouts(peer.now() + min(grace_s, MAX_GRACE_TIMEOUTS * peer.settings.election_max_s))

    def _schedule_timer(self, wake_at: float, now: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = wake_at
        self._timer = self._loop.call_later(max(MIN_SLEEP_S, wake_at - now), self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self._timer_at = float("inf")
        self.wake()
