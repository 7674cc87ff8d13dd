"""The two heartbeats from which the peer learns whether a worker is stalled, and in which way.

Invariant: both stop while a thread holds the GIL. Only the main one stops while attempts wait for a blocked event loop.
"""

import math
import time

from quorate.node.workers.process.event_loop import HandlerLoop
from quorate.node.workers.protocol.shared_state import SharedState

BLOCKED_LOOP_S = 0.5
"""The event loop counts as blocked if it has not run a heartbeat's callback within this time."""


class Heartbeat:
    def __init__(self, state: SharedState, loop: HandlerLoop) -> None:
        self._state = state
        self._loop = loop
        self._pending_since = math.inf
        """When the pending heartbeat was passed to the event loop, or infinity if none is pending."""

    @property
    def is_loop_blocked(self) -> bool:
        return time.monotonic() - self._pending_since > BLOCKED_LOOP_S

    def beat(self, *, through_loop: bool) -> None:
        """Update the two heartbeats from which the peer sees that the worker is alive.

        The thread heartbeat is always written at once. With `through_loop`, a callback on the event loop writes the
        main one, which therefore stops if the loop is blocked. At most one such callback is pending.
        """
        self._state.beat_from_thread()
        if not through_loop:
            self._state.beat()
            return
        has_pending_callback = self._pending_since < math.inf
        if not has_pending_callback:
            self._pending_since = time.monotonic()
            self._loop.call_soon(self._beat_on_loop)

    def _beat_on_loop(self) -> None:
        self._pending_since = math.inf
        self._state.beat()
