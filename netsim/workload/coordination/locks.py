"""One program that wants to hold something: a lock or several, permits, or an office.

Laws:
- Before it writes it looks whether it may still trust its session. It may stand still between the look and the write:
  only the guard can help then.
- Whoever loses the peer he waits at asks another under the same key, and keeps his place.
- What may be held only so long is trusted from the last moment at which it surely was not held yet.
"""

import math
from functools import partial

from quorate.consensus.protocol.commands import Acquire, Refused, Release
from quorate.consensus.protocol.commands.coordination import EXCLUSIVE, MEMBERS_MAX, UNLIMITED
from quorate.consensus.replica.waiters import WaitResult
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, ObservedAcquisition
from quorate.netsim.scenario.operations import LockParams
from quorate.netsim.workload.coordination.fenced_resources import FencedResources
from quorate.netsim.workload.coordination.long_poll import LongPoll
from quorate.netsim.workload.coordination.requester import SimRequester, SimResponse
from quorate.netsim.workload.coordination.session import SimSession
from quorate.scheduling.policy.lease import safe_lease_s

NAMESPACE = "default"
WRITES = 3
POLL_FRACTION = 1 / 8
"""Of the time for which it may be held, while it waits: to know when it was not held yet."""


class SimLockClient:
    def __init__(
        self, asking: SimRequester, record: CoordinationRecord, guarded: FencedResources, name: str, ask: LockParams
    ) -> None:
        self._requester = asking
        self._host = asking.host
        self._record = record
        self._resources = guarded
        self._params = ask
        self._session = SimSession(asking, record, ask.ttl_s, self._on_session_lost)
        names = tuple(dict.fromkeys((name, *ask.also)))
        share, limit = EXCLUSIVE, UNLIMITED
        if ask.kind == "semaphore":
            share, limit = ask.permits, ask.limit
        elif ask.kind == "membership":
            share, limit = 1, MEMBERS_MAX
        elif ask.shared:
            share = 1
        self._acquisition = ObservedAcquisition(ask.kind, NAMESPACE, names, share, limit, ask.priority, self._host.name)
        self._acquisition.assumes_held = self._assumes_held
        self._remaining = ask.times
        self._max_hold_s = ask.turn_s if ask.kind == "ring" else 0.0
        self._request = 0
        """The number under which it waits, or has waited."""
        self._sent_at = self._not_held_at = 0.0
        self._held_until = -math.inf
        """By the program's clock, if the session lasts."""

    def start(self) -> None:
        self._record.add_acquisition(self._acquisition)
        self._session.open(self._enqueue)

    @property
    def _is_valid(self) -> bool:
        return self._session.is_valid and self._host.now() < self._held_until

    def _assumes_held(self) -> bool:
        return self._is_valid and not self._host.is_dead

    # --- getting it

    def _enqueue(self) -> None:
        """Anew: what was held before is not held any more."""
        self._sent_at = self._host.now()
        self._acquire()

    def _acquire(self) -> None:
        if self._acquisition.is_finished:
            return
        self._not_held_at, self._sent_at = self._sent_at, self._host.now()
        ask, wish = self._params, self._acquisition
        command = Acquire(
            wish.kind, wish.namespace, wish.names, wish.session, "", f"{wish.session} {self._remaining}", wish.share,
            wish.limit, wish.priority, round(ask.wait_s * 1000), round(ask.delay_s * 1000),
            hold_ms=round(self._max_hold_s * 1000),
        )  # fmt: skip
        self._requester.call(f"acquire {wish}", command, self._on_response)

    def _on_response(self, answer: SimResponse) -> None:
        if self._acquisition.is_finished:
            return
        if isinstance(answer.outcome, Refused):
            self._host.log(f"is refused {self._acquisition}: {answer.outcome.reason}")
            self._stop()
            return
        request, *fences = map(int, answer.outcome.value)
        if fences:
            self._on_grant(request, fences)
        elif answer.host is None:
            self._acquire()
        else:
            if request != self._request:
                self._host.log(f"waits for {self._acquisition}")
            self._request = request
            patience_s = self._max_hold_s * POLL_FRACTION or math.inf
            LongPoll(self._host, answer.host, request, partial(self._on_wakeup, request), self._acquire, patience_s)

    def _on_wakeup(self, request: int, turn: WaitResult, fences: list[int]) -> None:
        if self._acquisition.is_finished:
            return
        if turn.kind == "granted" and fences:
            self._on_grant(request, fences)
        else:
            self._host.log(f"no longer waits for {self._acquisition}: {turn.kind.replace('_', ' ')}")
            self._stop()

    # --- using it

    def _on_grant(self, request: int, fences: list[int]) -> None:
        self._held_until = self._not_held_at + safe_lease_s(self._max_hold_s) if self._max_hold_s else math.inf
        self._acquisition.fences = fences
        self._record.grants.append((self._acquisition, fences))
        self._host.log(f"is given {self._acquisition} (fence {', '.join(map(str, fences))})")
        self._work(request, fences, WRITES)

    def _work(self, request: int, fences: list[int], left: int) -> None:
        ask = self._params
        if self._acquisition.is_finished:
            return
        if not self._is_valid:
            self._stop()
            return
        if not left:
            self._release(fences)
            return
        if left == WRITES - 1 and ask.dies:
            self._host.crash()
            self._acquisition.is_finished = True
            return
        if left == WRITES - 1 and ask.stands_still_s:
            self._host.freeze(ask.stands_still_s)
        self._host.deliver(self._write, request, fences)
        self._host.after(ask.for_s / WRITES, self._work, request, fences, left - 1)

    def _write(self, request: int, fences: list[int]) -> None:
        """It has looked, and looks no more."""
        if self._acquisition.share == EXCLUSIVE:
            for name, fence in zip(self._acquisition.names, fences, strict=False):
                if not self._resources.write((self._acquisition.kind, NAMESPACE, name), request, fence):
                    self._host.log(f"writes to what {name} guards, and is refused: fence {fence} is an old one")

    # --- leaving it

    def _release(self, fences: list[int]) -> None:
        """One after the other; then, if it wants it again, it stands in line anew."""
        self._held_until = -math.inf
        self._host.log(f"lets go of {self._acquisition}")
        wish, held = self._acquisition, list(zip(self._acquisition.names, fences, strict=False))

        def release(_answer: SimResponse | None = None) -> None:
            if held:
                name, fence = held.pop()
                command = Release(wish.kind, NAMESPACE, name, wish.session, "", fence)
                self._requester.call(f"release {name}", command, release)
                return
            self._remaining -= 1
            if self._remaining:
                self._enqueue()
            else:
                self._stop()

        release()

    def _on_session_lost(self) -> None:
        """The session is gone."""
        self._stop()

    def _stop(self) -> None:
        self._held_until = -math.inf
        if not self._acquisition.is_finished:
            self._acquisition.is_finished = True
            self._session.close(lambda: None)
