"""A simulated client of locks, semaphores, elections and token rings, and the resources that they protect."""

import math
from functools import partial

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Acquire, ForceRelease, Refused, Release
from quorate.consensus.protocol.commands.coordination import EXCLUSIVE, MEMBERS_MAX, UNLIMITED
from quorate.netsim.checkers.core.client_record import (
    FencedWrite,
    ObservedAcquisition,
)
from quorate.netsim.scenario.operations import LockParams
from quorate.netsim.workload.coordination.base import NAMESPACE, SessionClient, SimResponse
from quorate.scheduling.policy.lease import safe_lease_s

WRITES = 3
POLL_FRACTION = 1 / 8
"""How often a client polls for its turn in a token ring, as a fraction of the time that it may hold the token.

The client knows only that its turn began after its last unsuccessful poll, so it counts its time from there. Frequent
polling therefore wastes less of its turn.
"""


class LockClient(SessionClient):
    _request = _revoked_fence = 0
    """The number of the latest acquire request, and the fencing token whose release the client has forced."""
    _sent_at = _not_held_at = 0.0
    _held_until = -math.inf
    """The time on the client's clock until which it may hold the lock, provided that its session stays valid."""

    def run(self) -> None:
        params = self._params = self.operation.params_as(LockParams)
        counted = {"semaphore": (params.permits, params.limit), "membership": (1, MEMBERS_MAX)}
        share, limit = counted.get(params.kind, (1 if params.shared else EXCLUSIVE, UNLIMITED))
        names = tuple(dict.fromkeys((self.key, *params.also)))
        self._lock = ObservedAcquisition(params.kind, NAMESPACE, names, share, limit, params.priority, self.name)
        self._lock.assumes_held = self._assumes_held
        self._remaining = params.times
        self._max_hold_s = params.max_hold_s if params.kind == "ring" else 0.0
        self.record.coordination.acquisitions[self.name] = self._lock
        self.open_session(self._enqueue)

    def _assumes_held(self) -> bool:
        return self.has_session() and self.clock.monotonic() < self._held_until

    # --- Acquire

    def _enqueue(self) -> None:
        self._sent_at = self.clock.monotonic()
        self._acquire()

    def _acquire(self) -> None:
        params = self._params
        lock = self._lock
        if lock.is_finished:
            return
        self._not_held_at, self._sent_at = self._sent_at, self.clock.monotonic()
        key = f"{self.name} {self._remaining}"
        weight = (lock.share, lock.limit, lock.priority)
        wait_ms, delay_ms, hold_ms = (round(s * 1000) for s in (params.wait_s, params.delay_s, self._max_hold_s))
        command = Acquire(
            lock.kind, NAMESPACE, lock.names, self.name, "", key, *weight, wait_ms, delay_ms, hold_ms=hold_ms
        )
        self.propose(f"acquire {lock}", command, self._on_response)

    def _on_response(self, response: SimResponse) -> None:
        if self._lock.is_finished:
            return
        if isinstance(response.outcome, Refused):
            self.log(f"fails to acquire {self._lock}: {response.outcome.reason}")
            self.stop()
            return
        request, *fences = map(int, response.outcome.value)
        if fences:
            self._on_wakeup(request, "granted", fences)
        elif response.connection.is_open:
            if request != self._request:
                self.log(f"waits for {self._lock}")
            self._request = request
            timeout_s = self._max_hold_s * POLL_FRACTION or math.inf
            self.wait(response.connection, request, partial(self._on_wakeup, request), self._acquire, timeout_s)
        else:
            self._acquire()

    def _on_wakeup(self, request: int, outcome: str, fences: list[int]) -> None:
        lock = self._lock
        if lock.is_finished:
            return
        if outcome != "granted" or not fences:
            self.log(f"stops waiting for {lock}: {outcome.replace('_', ' ')}")
            self.stop()
            return
        self._held_until = self._not_held_at + safe_lease_s(self._max_hold_s) if self._max_hold_s else math.inf
        lock.fences = fences
        self.record.coordination.grants.append((lock, fences))
        self.log(f"acquires {lock} (fence {', '.join(map(str, fences))})")
        if self._params.is_revoked:
            self._revoked_fence = fences[0]
            self.propose(
                f"force the release of {lock}", ForceRelease(lock.kind, NAMESPACE, self.key, fences[0], "", "")
            )
        self._work(request, list(zip(lock.names, fences, strict=False)), WRITES)

    # --- Use

    def on_keepalive_reply(self, peer: Peer) -> None:
        """Stop extending a lock that a keepalive does not confirm. The client uses it for as long as is safe."""
        if self._revoked_fence:
            held = peer.machine.coordination.held_by(self.name, len(self._lock.names))
            if not any(ticket.fence == self._revoked_fence and not ticket.is_revoked for ticket in held):
                self._held_until = min(self._held_until, self.valid_until)

    def _work(self, request: int, held: list[tuple[str, int]], remaining: int) -> None:
        params = self._params
        if not self._assumes_held():
            self.stop()
        elif not remaining:
            self._held_until = -math.inf
            self.log(f"releases {self._lock}")
            self._release(held)
        elif remaining == WRITES - 1 and params.crashes:
            self.crash()
            self._lock.is_finished = True
        else:
            if remaining == WRITES - 1 and params.freeze_s:
                self.freeze(params.freeze_s)
            self.deliver(self._write, request, held)
            self.after(params.for_s / WRITES, self._work, request, held, remaining - 1)

    def _write(self, request: int, held: list[tuple[str, int]]) -> None:
        """Write to the resources that the locks protect, even if the session has expired since it was last checked.

        A resource remembers the highest token that it has seen and rejects writes with a lower one. It knows nothing
        else about the lock.
        """
        for name, fence in held if self._lock.share == EXCLUSIVE else ():
            address = (self._lock.kind, NAMESPACE, name)
            highest = self.shared.highest_fences
            highest[address] = max(fence, highest.get(address, 0))
            self.record.coordination.writes.append(FencedWrite(address, request, fence, fence == highest[address]))
            if fence < highest[address]:
                self.log(f"cannot write to the resource protected by {name}: fence {fence} is stale")

    # --- Release

    def _release(self, held: list[tuple[str, int]]) -> None:
        """Release the locks one at a time, then acquire them again if the scenario asks for another round."""
        if held:
            name, fence = held[-1]
            command = Release(self._lock.kind, NAMESPACE, name, self.name, "", fence)
            self.propose(f"release {name}", command, lambda _response: self._release(held[:-1]))
        elif self._remaining > 1:
            self._remaining -= 1
            self._enqueue()
        else:
            self.stop()

    def stop(self) -> None:
        self._held_until = -math.inf
        self._lock.is_finished = True
        super().stop()
