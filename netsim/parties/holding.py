"""One program that wants to hold something: a lock or several, permits, or an office.

Laws:
- Before it writes it looks whether it may still trust its session. It may stand still between the look and the write:
  only the guard can help then.
- Whoever loses the peer he waits at asks another under the same key, and keeps his place.
- What may be held only so long is trusted from the last moment at which it surely was not held yet.
"""

import math
from functools import partial

from quorate.consensus.commands import Acquire, Refused, Release
from quorate.consensus.commands.coordination import EVERYTHING, MEMBERS_MAX, UNLIMITED
from quorate.consensus.turns import Turn
from quorate.netsim.checkers.parties import Parties, Wish
from quorate.netsim.demands import Hold
from quorate.netsim.parties.asking import Answer, Asking
from quorate.netsim.parties.guarded import Guarded
from quorate.netsim.parties.session import Session
from quorate.netsim.parties.waiting import Waiting
from quorate.scheduling.trust import trusted_s

NAMESPACE = "default"
WRITES = 3
ASKED_EVERY = 1 / 8
"""Of the time for which it may be held, while it waits: to know when it was not held yet."""


class Holding:
    def __init__(self, asking: Asking, record: Parties, guarded: Guarded, name: str, ask: Hold) -> None:
        self._asking = asking
        self._host = asking.host
        self._record = record
        self._guarded = guarded
        self._ask = ask
        self._session = Session(asking, record, ask.ttl_s, self._lose)
        names = tuple(dict.fromkeys((name, *ask.also)))
        share, limit = EVERYTHING, UNLIMITED
        if ask.kind == "semaphore":
            share, limit = ask.permits, ask.limit
        elif ask.kind == "membership":
            share, limit = 1, MEMBERS_MAX
        elif ask.shared:
            share = 1
        self._wish = Wish(ask.kind, NAMESPACE, names, share, limit, ask.priority, self._host.name)
        self._wish.is_believed = self._is_believed
        self._left = ask.times
        self._turn_s = ask.turn_s if ask.kind == "ring" else 0.0
        self._request = 0
        """The number under which it waits, or has waited."""
        self._asked_at = self._not_held_at = 0.0
        self._held_until = -math.inf
        """By the program's clock, if the session lasts."""

    def begin(self) -> None:
        self._record.wish(self._wish)
        self._session.begin(self._stand_in_line)

    @property
    def _is_trusted(self) -> bool:
        return self._session.is_trusted and self._host.now() < self._held_until

    def _is_believed(self) -> bool:
        return self._is_trusted and not self._host.is_dead

    # --- getting it

    def _stand_in_line(self) -> None:
        """Anew: what was held before is not held any more."""
        self._asked_at = self._host.now()
        self._acquire()

    def _acquire(self) -> None:
        if self._wish.is_over:
            return
        self._not_held_at, self._asked_at = self._asked_at, self._host.now()
        ask, wish = self._ask, self._wish
        command = Acquire(
            wish.kind, wish.namespace, wish.names, wish.session, "", f"{wish.session} {self._left}", wish.share,
            wish.limit, wish.priority, round(ask.wait_s * 1000), round(ask.delay_s * 1000),
            hold_ms=round(self._turn_s * 1000),
        )  # fmt: skip
        self._asking.call(f"acquire {wish}", command, self._told)

    def _told(self, answer: Answer) -> None:
        if self._wish.is_over:
            return
        if isinstance(answer.outcome, Refused):
            self._host.tell(f"is refused {self._wish}: {answer.outcome.reason}")
            self._leave()
            return
        request, *fences = map(int, answer.outcome.value)
        if fences:
            self._use(request, fences)
        elif answer.by is None:
            self._acquire()
        else:
            if request != self._request:
                self._host.tell(f"waits for {self._wish}")
            self._request = request
            patience_s = self._turn_s * ASKED_EVERY or math.inf
            Waiting(self._host, answer.by, request, partial(self._woken, request), self._acquire, patience_s)

    def _woken(self, request: int, turn: Turn, fences: list[int]) -> None:
        if self._wish.is_over:
            return
        if turn.kind == "granted" and fences:
            self._use(request, fences)
        else:
            self._host.tell(f"no longer waits for {self._wish}: {turn.kind.replace('_', ' ')}")
            self._leave()

    # --- using it

    def _use(self, request: int, fences: list[int]) -> None:
        self._held_until = self._not_held_at + trusted_s(self._turn_s) if self._turn_s else math.inf
        self._wish.fences = fences
        self._record.given.append((self._wish, fences))
        self._host.tell(f"is given {self._wish} (fence {', '.join(map(str, fences))})")
        self._work(request, fences, WRITES)

    def _work(self, request: int, fences: list[int], left: int) -> None:
        ask = self._ask
        if self._wish.is_over:
            return
        if not self._is_trusted:
            self._leave()
            return
        if not left:
            self._let_go(fences)
            return
        if left == WRITES - 1 and ask.dies:
            self._host.die()
            self._wish.is_over = True
            return
        if left == WRITES - 1 and ask.stands_still_s:
            self._host.stand_still(ask.stands_still_s)
        self._host.give(self._write, request, fences)
        self._host.after(ask.for_s / WRITES, self._work, request, fences, left - 1)

    def _write(self, request: int, fences: list[int]) -> None:
        """It has looked, and looks no more."""
        if self._wish.share == EVERYTHING:
            for name, fence in zip(self._wish.names, fences, strict=False):
                if not self._guarded.write((self._wish.kind, NAMESPACE, name), request, fence):
                    self._host.tell(f"writes to what {name} guards, and is refused: fence {fence} is an old one")

    # --- leaving it

    def _let_go(self, fences: list[int]) -> None:
        """One after the other; then, if it wants it again, it stands in line anew."""
        self._held_until = -math.inf
        self._host.tell(f"lets go of {self._wish}")
        wish, held = self._wish, list(zip(self._wish.names, fences, strict=False))

        def release(_answer: Answer | None = None) -> None:
            if held:
                name, fence = held.pop()
                command = Release(wish.kind, NAMESPACE, name, wish.session, "", fence)
                self._asking.call(f"release {name}", command, release)
                return
            self._left -= 1
            if self._left:
                self._stand_in_line()
            else:
                self._leave()

        release()

    def _lose(self) -> None:
        """The session is gone."""
        self._leave()

    def _leave(self) -> None:
        self._held_until = -math.inf
        if not self._wish.is_over:
            self._wish.is_over = True
            self._session.end(lambda: None)
