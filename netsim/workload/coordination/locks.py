"""A simulated client of locks, semaphores, elections and token rings, and the resources that they protect."""

import math
from functools import partial

from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Acquire, ForceRelease, Refused, Release
from quorate.consensus.protocol.commands.coordination import EXCLUSIVE, MEMBERS_MAX, UNLIMITED
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.client_record import (
    CoordinationRecord,
    FencedWrite,
    ObservedAcquisition,
    PrimitiveKey,
)
from quorate.netsim.scenario.operations import LockParams
from quorate.netsim.workload.coordination.requester import LongPoll, SimRequester, SimResponse, SimSession
from quorate.scheduling.policy.lease import safe_lease_s


class FencedResources:
    """The simulated external resources that locks protect, one per lock. Each rejects stale fencing tokens.

    A resource remembers the highest token that it has seen and rejects writes with a lower one. It knows nothing else
    about the lock.
    """

    def __init__(self, record: CoordinationRecord) -> None:
        self._record = record
        self._highest: dict[PrimitiveKey, int] = {}

    def write(self, address: PrimitiveKey, request: int, fence: int) -> bool:
        """Attempt a write and return whether it was accepted.

        `request` is the number of the request that acquired the lock.
        """
        accepted = fence >= self._highest.get(address, 0)
        if accepted:
            self._highest[address] = fence
        self._record.writes.append(FencedWrite(address, request, fence, accepted))
        return accepted


NAMESPACE = "default"
WRITES = 3
POLL_FRACTION = 1 / 8
"""How often a client polls for its turn in a token ring, as a fraction of the time that it may hold the token.

The client knows only that its turn began after its last unsuccessful poll, so it counts its time from there. Frequent
polling therefore wastes less of its turn.
"""


class SimLockClient:
    def __init__(
        self,
        requester: SimRequester,
        record: CoordinationRecord,
        resources: FencedResources,
        name: str,
        params: LockParams,
    ) -> None:
        self._requester = requester
        self._host = requester.host
        self._record = record
        self._resources = resources
        self._params = params
        self._session = SimSession(requester, record, params.ttl_s, self._stop)
        names = tuple(dict.fromkeys((name, *params.also)))
        share, limit = EXCLUSIVE, UNLIMITED
        if params.kind == "semaphore":
            share, limit = params.permits, params.limit
        elif params.kind == "membership":
            share, limit = 1, MEMBERS_MAX
        elif params.shared:
            share = 1
        self._acquisition = ObservedAcquisition(
            params.kind, NAMESPACE, names, share, limit, params.priority, self._host.name
        )
        self._acquisition.assumes_held = self._assumes_held
        self._remaining = params.times
        self._max_hold_s = params.max_hold_s if params.kind == "ring" else 0.0
        self._request = 0
        """The number of the current or most recent acquire request."""
        self._sent_at = self._not_held_at = 0.0
        self._held_until = -math.inf
        """The time on the client's clock until which it may hold the lock, provided that its session stays valid."""

    def start(self) -> None:
        self._record.acquisitions[self._host.name] = self._acquisition
        self._session.open(self._enqueue)

    @property
    def _is_valid(self) -> bool:
        return self._session.is_valid and self._host.now() < self._held_until

    def _assumes_held(self) -> bool:
        return self._is_valid and not self._host.is_dead

    # --- Acquire

    def _enqueue(self) -> None:
        self._sent_at = self._host.now()
        self._acquire()

    def _acquire(self) -> None:
        if self._acquisition.is_finished:
            return
        self._not_held_at, self._sent_at = self._sent_at, self._host.now()
        params, acquisition = self._params, self._acquisition
        command = Acquire(
            acquisition.kind,
            acquisition.namespace,
            acquisition.names,
            acquisition.session,
            "",
            f"{acquisition.session} {self._remaining}",
            acquisition.share,
            acquisition.limit,
            acquisition.priority,
            round(params.wait_s * 1000),
            round(params.delay_s * 1000),
            hold_ms=round(self._max_hold_s * 1000),
        )
        self._requester.call(f"acquire {acquisition}", command, self._on_response)

    def _on_response(self, response: SimResponse) -> None:
        if self._acquisition.is_finished:
            return
        if isinstance(response.outcome, Refused):
            self._host.log(f"fails to acquire {self._acquisition}: {response.outcome.reason}")
            self._stop()
            return
        request, *fences = map(int, response.outcome.value)
        if fences:
            self._on_grant(request, fences)
        elif response.host is None:
            self._acquire()
        else:
            if request != self._request:
                self._host.log(f"waits for {self._acquisition}")
            self._request = request
            timeout_s = self._max_hold_s * POLL_FRACTION or math.inf
            LongPoll(self._host, response.host, request, partial(self._on_wakeup, request), self._acquire, timeout_s)

    def _on_wakeup(self, request: int, result: WaitResult, fences: list[int]) -> None:
        if self._acquisition.is_finished:
            return
        if result.kind == "granted" and fences:
            self._on_grant(request, fences)
        else:
            self._host.log(f"stops waiting for {self._acquisition}: {result.kind.replace('_', ' ')}")
            self._stop()

    # --- Use

    def _on_grant(self, request: int, fences: list[int]) -> None:
        self._held_until = self._not_held_at + safe_lease_s(self._max_hold_s) if self._max_hold_s else math.inf
        self._acquisition.fences = fences
        self._record.grants.append((self._acquisition, fences))
        self._host.log(f"acquires {self._acquisition} (fence {', '.join(map(str, fences))})")
        if self._params.is_revoked:
            self._session.on_keepalive_reply = partial(self._notice_revocation, fences[0])
            command = ForceRelease(self._acquisition.kind, NAMESPACE, self._acquisition.names[0], fences[0], "", "")
            self._requester.call(f"force the release of {self._acquisition}", command, lambda _response: None)
        self._work(request, fences, WRITES)

    def _notice_revocation(self, fence: int, peer: Peer) -> None:
        """Stop extending a lock that a keepalive does not confirm. The client uses it for as long as is safe."""
        held = peer.machine.coordination.held_by(self._session.name, len(self._acquisition.names))
        if not any(ticket.fence == fence and not ticket.is_revoked for ticket in held):
            self._held_until = min(self._held_until, self._session.valid_until)

    def _work(self, request: int, fences: list[int], remaining: int) -> None:
        params = self._params
        if self._acquisition.is_finished:
            return
        if not self._is_valid:
            self._stop()
            return
        if not remaining:
            self._release(fences)
            return
        if remaining == WRITES - 1 and params.crashes:
            self._host.crash()
            self._acquisition.is_finished = True
            return
        if remaining == WRITES - 1 and params.freeze_s:
            self._host.freeze(params.freeze_s)
        self._host.deliver(self._write, request, fences)
        self._host.after(params.for_s / WRITES, self._work, request, fences, remaining - 1)

    def _write(self, request: int, fences: list[int]) -> None:
        """Write to the resources that the locks protect, even if the session has expired since it was last checked."""
        if self._acquisition.share == EXCLUSIVE:
            for name, fence in zip(self._acquisition.names, fences, strict=False):
                if not self._resources.write((self._acquisition.kind, NAMESPACE, name), request, fence):
                    self._host.log(f"cannot write to the resource protected by {name}: fence {fence} is stale")

    # --- Release

    def _release(self, fences: list[int]) -> None:
        """Release the locks one at a time, then acquire them again if the scenario asks for another round."""
        self._held_until = -math.inf
        self._host.log(f"releases {self._acquisition}")
        acquisition, held = self._acquisition, list(zip(self._acquisition.names, fences, strict=False))

        def release(_response: SimResponse | None = None) -> None:
            if held:
                name, fence = held.pop()
                command = Release(acquisition.kind, NAMESPACE, name, acquisition.session, "", fence)
                self._requester.call(f"release {name}", command, release)
                return
            self._remaining -= 1
            if self._remaining:
                self._enqueue()
            else:
                self._stop()

        release()

    def _stop(self) -> None:
        self._held_until = -math.inf
        if not self._acquisition.is_finished:
            self._acquisition.is_finished = True
            self._session.close()
