"""Long-poll a peer until a lock is acquired or a barrier has an outcome.

Invariant: a wait ends exactly once, either with the result or with the loss of the peer.
"""

import math
from collections.abc import Callable

from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.workload.coordination.host import ClientHost
from quorate.netsim.world.host import SimHost

HEALTH_CHECK_S = 0.3
"""Interval at which the client checks that the peer is still responsive."""

WakeupCallback = Callable[[WaitResult, list[int]], None]
"""A callback that receives the result of the wait and the fencing tokens of any locks that were acquired."""


class LongPoll:
    """Waits on one peer for the outcome of a pending lock or barrier request, whose number is `request`.

    Calls `on_wakeup` with the outcome, or `on_lost` if the peer fails or `timeout_s` passes first.
    """

    def __init__(
        self,
        host: ClientHost,
        peer_host: SimHost,
        request: int,
        on_wakeup: WakeupCallback,
        on_lost: Callable[[], None],
        timeout_s: float = math.inf,
    ) -> None:
        self._host = host
        self._peer_host = peer_host
        self._boot_id = peer_host.boot_id
        self._on_wakeup = on_wakeup
        self._on_lost = on_lost
        self._is_finished = False
        self._until = host.now() + timeout_s
        self._check_interval_s = min(HEALTH_CHECK_S, timeout_s)
        peer = peer_host.peer
        assert peer is not None, "the peer must be running, because it has just responded"

        def on_result(result: WaitResult) -> None:
            holders = peer.machine.coordination.tickets_of(request)
            host.deliver(self._on_result, result, [holder.fence for holder in holders])

        peer.replica.waiters.wait(request, on_result)
        host.after(self._check_interval_s, self._check_peer)

    def _on_result(self, result: WaitResult, fences: list[int]) -> None:
        if not self._is_finished:
            self._is_finished = True
            self._on_wakeup(result, fences)

    def _check_peer(self) -> None:
        if self._is_finished:
            return
        is_reachable = self._peer_host.boot_id == self._boot_id and not self._peer_host.frozen
        if is_reachable and self._host.now() < self._until:
            self._host.after(self._check_interval_s, self._check_peer)
            return
        self._is_finished = True
        self._on_lost()
