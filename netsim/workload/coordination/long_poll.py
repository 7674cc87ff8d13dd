"""Waiting at a peer: for one's turn at a lock, or for the others at a barrier.

Law: it ends once, with what the peer said, or with the loss of the peer.
"""

import math
from collections.abc import Callable

from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.workload.coordination.host import ClientHost
from quorate.netsim.world.host import SimHost

HEALTH_CHECK_S = 0.3
"""Whether the peer still answers."""

WakeupCallback = Callable[[WaitResult, list[int]], None]
"""(what became of the request, the fences of what it holds)."""


class LongPoll:
    """`request`: its number, as the peer said it. `lost`: the peer has died, or has said nothing for `patience_s`."""

    def __init__(
        self,
        host: ClientHost,
        machine: SimHost,
        request: int,
        woken: WakeupCallback,
        lost: Callable[[], None],
        patience_s: float = math.inf,
    ) -> None:
        self._host = host
        self._peer_host = machine
        self._boot_id = machine.boot_id
        self._on_wakeup = woken
        self._on_lost = lost
        self._is_finished = False
        self._until = host.now() + patience_s
        self._check_interval_s = min(HEALTH_CHECK_S, patience_s)
        peer = machine.peer
        assert peer is not None, "it has just answered"

        def turned(turn: WaitResult) -> None:
            places = peer.machine.coordination.tickets_of(request)
            host.deliver(self._on_result, turn, [place.fence for place in places])

        peer.waiters.wait(request, turned)
        host.after(self._check_interval_s, self._check_peer)

    def _on_result(self, turn: WaitResult, fences: list[int]) -> None:
        if not self._is_finished:
            self._is_finished = True
            self._on_wakeup(turn, fences)

    def _check_peer(self) -> None:
        if self._is_finished:
            return
        is_there = self._peer_host.boot_id == self._boot_id and not self._peer_host.frozen
        if is_there and self._host.now() < self._until:
            self._host.after(self._check_interval_s, self._check_peer)
            return
        self._is_finished = True
        self._on_lost()
