"""The session of a client: kept alive in the background, and trusted by the client's own clock alone.

Laws:
- Trust counts from before an opening or renewal was sent, for the TTL less the clock-rate bound (promise 4). The clock
  goes on while the machine sleeps, so whoever wakes knows at once that his session may be gone.
- What the cluster says hangs on the session and the client knows nothing of is taken back: a request that was given up,
  and carried out later all the same.
"""

import asyncio
import contextlib
import math
import os
import secrets
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Mapping
from pathlib import Path
from typing import Any, Protocol

import msgspec

from quorate.calls import Calls
from quorate.coordination.turns import Turns
from quorate.coordination.wanted import VERBS, Slot, path_of
from quorate.errors import NotFound, QuorateError
from quorate.protocol.call import Call, Effect
from quorate.scheduling.trust import trusted_s

RENEWED_EVERY = 1 / 5
"""Of the TTL, if nothing else was asked for."""
PATIENCE_S = 0.1, 2.0
"""Least and most, with a peer that says nothing, before the next one is asked."""
IDLE_TTLS = 2
"""A session on which nothing hangs is kept for so many TTLs, and then ended."""
LAST_WORD_S = 1.0

_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def boot_s() -> float:
    """Seconds since the machine started, sleep included where the system can say so."""
    return time.clock_gettime(_BOOT_CLOCK)


class PlaceInfo(msgspec.Struct, frozen=True):
    kind: str
    namespace: str
    name: str
    owner: str = ""
    fence: int | None = None
    keys: tuple[str, ...] = ()


class Hanging(Protocol):
    """Something that hangs on a session: a request on its way, or what it was granted."""

    key: str

    @property
    def is_held(self) -> bool: ...

    @property
    def slots(self) -> Iterable[Slot]: ...

    def end(self) -> None:
        """It is gone: its session has ended, or somebody took it away."""


class _Session(msgspec.Struct, frozen=True):
    id: str
    places: int = 0
    holds: list[PlaceInfo] = []


_read = msgspec.json.Decoder(_Session).decode


class LifeSign:
    """Used from one event loop; whether it is trusted may be asked from any thread."""

    def __init__(self, calls: Calls, ttl_s: float, every_s: float) -> None:
        """every_s: from one renewal to the next; infinite if only `renew` is to do it."""
        self.id = ""
        """Empty until the cluster knows it."""
        self.ttl_s = ttl_s
        self._every_s = every_s
        self.trusted_until = float("-inf")
        """By `boot_s`."""
        self.has_ended = False
        self.calls = calls
        self.turns = Turns(self)
        self._key = secrets.token_urlsafe(16)
        self._hanging: dict[str, Hanging] = {}
        self._asked: Counter[Slot] = Counter()
        """How many of those have each slot, or wait for it. Looked at with every request, however many there are."""
        self._held: Counter[Slot] = Counter()
        self._idle_since = boot_s()
        self._asking = asyncio.Lock()
        self._keeping: asyncio.Task[None] | None = None
        self._errands: set[asyncio.Task[None]] = set()

    @property
    def is_trusted(self) -> bool:
        return not self.has_ended and boot_s() < self.trusted_until

    def hang(self, what: Hanging) -> None:
        self._hanging[what.key] = what
        self._asked.update(what.slots)

    def granted(self, what: Hanging) -> None:
        """It is held from now on."""
        if what.key in self._hanging:
            self._held.update(what.slots)

    def drop(self, what: Hanging) -> None:
        if self._hanging.pop(what.key, None) is None:
            return
        for slots in (self._asked, self._held) if what.is_held else (self._asked,):
            for slot in what.slots:
                slots[slot] -= 1
                if not slots[slot]:
                    del slots[slot]
        if not self._hanging:
            self._idle_since = boot_s()

    def holds(self, slot: Slot) -> bool:
        return slot in self._held

    async def begin(self) -> None:
        """It can be trusted now. Raises NotFound if it has ended, or another QuorateError."""
        async with self._asking:
            while not self.is_trusted:  # an answer may come too late to give any trust
                if self.id:
                    await self._renew()
                else:
                    await self._open()

    def send(self, errand: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """For what nobody waits for. Should no peer hear it, the next renewals tell what is left to do."""

        async def run() -> None:
            with contextlib.suppress(QuorateError):
                await errand()

        task = asyncio.get_running_loop().create_task(run())
        self._errands.add(task)
        task.add_done_callback(self._errands.discard)

    async def _open(self) -> None:
        body = {"ttl": self.ttl_s, "label": label(Path(sys.argv[0]).name)}
        try:
            await self._say(self._call("/v1/sessions", body, {"Idempotency-Key": self._key}))
        except NotFound as missing:
            if missing.kind == "no_session":  # opened by an earlier try, whose answer was lost, and ended since
                self.gone()
            raise
        if self._every_s < math.inf:
            self._keeping = asyncio.get_running_loop().create_task(self._keep())

    async def renew(self) -> None:
        """Now. Raises NotFound if it has ended, or another QuorateError."""
        async with self._asking:
            await self._renew()

    async def close(self) -> None:
        """All that hangs on it is free."""
        running = [*self._errands, *([self._keeping] if self._keeping else [])]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, self.turns.close(), return_exceptions=True)
        await self._close()

    def gone(self) -> None:
        """The cluster has said so."""
        self.has_ended = True
        hanging, self._hanging = self._hanging, {}
        self._asked.clear()
        self._held.clear()
        for what in hanging.values():
            what.end()

    async def _close(self) -> None:
        is_known = bool(self.id) and not self.has_ended
        self.gone()
        if is_known:
            # Should nobody hear it, the session ends by itself.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(LAST_WORD_S):
                    await self.calls.ask(Call("DELETE", f"/v1/sessions/{self.id}", Effect.SAFE))

    # --- keeping it alive ---------------------------------------------------------------------------------------------

    async def _keep(self) -> None:
        while not self.has_ended:
            await asyncio.sleep(self._every_s)
            if not self._hanging and boot_s() > self._idle_since + self.ttl_s * IDLE_TTLS:
                await self._close()
                return
            # What does not succeed in time is begun again, and then counts from a later moment.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(self.ttl_s / 2):
                    await self.renew()

    async def _renew(self) -> None:
        try:
            places = await self._say(self._call(f"/v1/sessions/{self.id}/renew", {}))
        except NotFound:
            self.gone()
            raise
        if not len(self._held) <= places <= len(self._asked):
            await self._compare()

    async def _say(self, call: Call) -> int:
        """How many places hang on it."""
        sent_at = boot_s()
        told = _read((await self.calls.ask(call)).body)
        self.id = told.id
        self.trusted_until = max(self.trusted_until, sent_at + trusted_s(self.ttl_s))
        return told.places

    def _call(self, path: str, body: Any, headers: Mapping[str, str] | None = None) -> Call:
        """With so little patience that a second and a third peer can be asked while the session is trusted."""
        least_s, most_s = PATIENCE_S
        patience_s = max(least_s, min(most_s, self.ttl_s * RENEWED_EVERY))
        encoded = msgspec.json.encode(body)
        return Call("POST", path, Effect.SAFE, body=encoded, headers=headers or {}, patience_s=patience_s)

    async def _compare(self) -> None:
        """What we hold and the cluster does not know is gone; what it knows and we do not is taken back."""
        before = dict(self._hanging)
        held = [what for what in before.values() if what.is_held]
        told = _read((await self.calls.ask(Call("GET", f"/v1/sessions/{self.id}", Effect.READ))).body)
        known = {key for place in told.holds for key in place.keys}
        if told.places == len(told.holds):
            for what in held:
                if what.key not in known and what.key in self._hanging:
                    self.drop(what)
                    what.end()
        for place in told.holds:
            for key in place.keys:
                if key not in before and key not in self._hanging:
                    await take_back(self, place, key)


async def take_back(sign: LifeSign, place: PlaceInfo, key: str, also: tuple[str, ...] = ()) -> None:
    """Whatever the request with this key got there, or still waits for. Raises a QuorateError."""
    body = {"session": sign.id, "owner": place.owner, "key": key, "also": also}
    path, query = path_of(place.kind, place.name, VERBS[place.kind][1]), {"namespace": place.namespace}
    await sign.calls.ask(Call("POST", path, Effect.SAFE, query=query, body=msgspec.json.encode(body)))


def label(program: str) -> str:
    """For people who ask who holds what."""
    return f"{socket.gethostname()}:{os.getpid()} {program}"[:256]


class LifeSigns:
    """Of one client: a session for each TTL and interval it asks for, renewed whatever hangs on it."""

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._signs: dict[tuple[float, float], LifeSign] = {}

    async def begin(self, ttl_s: float, every_s: float | None = None, slots: Iterable[Slot] = ()) -> LifeSign:
        """One that can be trusted now: that of whoever holds one of `slots` already, whatever its TTL. every_s: from
        one renewal to the next. Raises a QuorateError."""
        asked = ttl_s, ttl_s * RENEWED_EVERY if every_s is None else every_s
        while True:
            sign = self._holding(slots) or self._signs.get(asked)
            if sign is None or sign.has_ended:
                sign = self._signs[asked] = LifeSign(self._calls, *asked)
            try:
                await sign.begin()
            except NotFound:
                if not sign.has_ended:
                    raise
                continue
            return sign

    def _holding(self, slots: Iterable[Slot]) -> LifeSign | None:
        held = (sign for sign in self._signs.values() for slot in slots if not sign.has_ended and sign.holds(slot))
        return next(held, None)

    async def close(self) -> None:
        await asyncio.gather(*[sign.close() for sign in self._signs.values()])
