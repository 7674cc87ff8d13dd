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

from quorate.client.coordination.batcher import AcquireBatcher
from quorate.client.coordination.specs import VERBS, Slot, path_of
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.client.transport.http import HttpTransport
from quorate.errors import NotFoundError, QuorateError
from quorate.scheduling.policy.lease import safe_lease_s

RENEWAL_TTL_FRACTION = 1 / 5
"""Of the TTL, if nothing else was asked for."""
PEER_TIMEOUT_RANGE_S = 0.1, 2.0
"""Least and most, with a peer that says nothing, before the next one is asked."""
IDLE_TTLS = 2
"""A session on which nothing hangs is kept for so many TTLs, and then ended."""
CLOSE_TIMEOUT_S = 1.0

_BOOT_CLOCK = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)


def boottime_s() -> float:
    """Seconds since the machine started, sleep included where the system can say so."""
    return time.clock_gettime(_BOOT_CLOCK)


class PlaceInfo(msgspec.Struct, frozen=True):
    kind: str
    namespace: str
    name: str
    owner: str = ""
    fence: int | None = None
    keys: tuple[str, ...] = ()


class SessionResource(Protocol):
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


class KeepaliveSession:
    """Used from one event loop; whether it is trusted may be asked from any thread."""

    def __init__(self, calls: HttpTransport, ttl_s: float, every_s: float) -> None:
        """every_s: from one renewal to the next; infinite if only `renew` is to do it."""
        self.id = ""
        """Empty until the cluster knows it."""
        self.ttl_s = ttl_s
        self._renew_interval_s = every_s
        self.trusted_until = float("-inf")
        """By `boot_s`."""
        self.has_ended = False
        self.transport = calls
        self.batcher = AcquireBatcher(self)
        self._key = secrets.token_urlsafe(16)
        self._resources: dict[str, SessionResource] = {}
        self._requested: Counter[Slot] = Counter()
        """How many of those have each slot, or wait for it. Looked at with every request, however many there are."""
        self._held: Counter[Slot] = Counter()
        self._idle_since = boottime_s()
        self._renew_lock = asyncio.Lock()
        self._keepalive_task: asyncio.Task[None] | None = None
        self._background_tasks: set[asyncio.Task[None]] = set()

    @property
    def is_trusted(self) -> bool:
        return not self.has_ended and boottime_s() < self.trusted_until

    def attach(self, what: SessionResource) -> None:
        self._resources[what.key] = what
        self._requested.update(what.slots)

    def mark_held(self, what: SessionResource) -> None:
        """It is held from now on."""
        if what.key in self._resources:
            self._held.update(what.slots)

    def detach(self, what: SessionResource) -> None:
        if self._resources.pop(what.key, None) is None:
            return
        for slots in (self._requested, self._held) if what.is_held else (self._requested,):
            for slot in what.slots:
                slots[slot] -= 1
                if not slots[slot]:
                    del slots[slot]
        if not self._resources:
            self._idle_since = boottime_s()

    def holds(self, slot: Slot) -> bool:
        return slot in self._held

    async def ensure_trusted(self) -> None:
        """It can be trusted now. Raises NotFound if it has ended, or another QuorateError."""
        async with self._renew_lock:
            while not self.is_trusted:  # an answer may come too late to give any trust
                if self.id:
                    await self._renew()
                else:
                    await self._open()

    def run_in_background(self, errand: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """For what nobody waits for. Should no peer hear it, the next renewals tell what is left to do."""

        async def run() -> None:
            with contextlib.suppress(QuorateError):
                await errand()

        task = asyncio.get_running_loop().create_task(run())
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)

    async def _open(self) -> None:
        body = {"ttl": self.ttl_s, "label": process_label(Path(sys.argv[0]).name)}
        try:
            await self._send_keepalive(self._call("/v1/sessions", body, {"Idempotency-Key": self._key}))
        except NotFoundError as missing:
            if missing.kind == "no_session":  # opened by an earlier try, whose answer was lost, and ended since
                self.mark_ended()
            raise
        if self._renew_interval_s < math.inf:
            self._keepalive_task = asyncio.get_running_loop().create_task(self._keep_alive())

    async def renew(self) -> None:
        """Now. Raises NotFound if it has ended, or another QuorateError."""
        async with self._renew_lock:
            await self._renew()

    async def close(self) -> None:
        """All that hangs on it is free."""
        running = [*self._background_tasks, *([self._keepalive_task] if self._keepalive_task else [])]
        for task in running:
            task.cancel()
        await asyncio.gather(*running, self.batcher.close(), return_exceptions=True)
        await self._close()

    def mark_ended(self) -> None:
        """The cluster has said so."""
        self.has_ended = True
        hanging, self._resources = self._resources, {}
        self._requested.clear()
        self._held.clear()
        for what in hanging.values():
            what.end()

    async def _close(self) -> None:
        is_known = bool(self.id) and not self.has_ended
        self.mark_ended()
        if is_known:
            # Should nobody hear it, the session ends by itself.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await self.transport.send(ClientRequest("DELETE", f"/v1/sessions/{self.id}", Effect.SAFE))

    # --- keeping it alive ---------------------------------------------------------------------------------------------

    async def _keep_alive(self) -> None:
        while not self.has_ended:
            await asyncio.sleep(self._renew_interval_s)
            if not self._resources and boottime_s() > self._idle_since + self.ttl_s * IDLE_TTLS:
                await self._close()
                return
            # What does not succeed in time is begun again, and then counts from a later moment.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with asyncio.timeout(self.ttl_s / 2):
                    await self.renew()

    async def _renew(self) -> None:
        try:
            places = await self._send_keepalive(self._call(f"/v1/sessions/{self.id}/renew", {}))
        except NotFoundError:
            self.mark_ended()
            raise
        if not len(self._held) <= places <= len(self._requested):
            await self._reconcile()

    async def _send_keepalive(self, call: ClientRequest) -> int:
        """How many places hang on it."""
        sent_at = boottime_s()
        told = _read((await self.transport.send(call)).body)
        self.id = told.id
        self.trusted_until = max(self.trusted_until, sent_at + safe_lease_s(self.ttl_s))
        return told.places

    def _call(self, path: str, body: Any, headers: Mapping[str, str] | None = None) -> ClientRequest:
        """With so little patience that a second and a third peer can be asked while the session is trusted."""
        least_s, most_s = PEER_TIMEOUT_RANGE_S
        patience_s = max(least_s, min(most_s, self.ttl_s * RENEWAL_TTL_FRACTION))
        encoded = msgspec.json.encode(body)
        return ClientRequest("POST", path, Effect.SAFE, body=encoded, headers=headers or {}, peer_timeout_s=patience_s)

    async def _reconcile(self) -> None:
        """What we hold and the cluster does not know is gone; what it knows and we do not is taken back."""
        before = dict(self._resources)
        held = [what for what in before.values() if what.is_held]
        told = _read((await self.transport.send(ClientRequest("GET", f"/v1/sessions/{self.id}", Effect.READ))).body)
        known = {key for place in told.holds for key in place.keys}
        if told.places == len(told.holds):
            for what in held:
                if what.key not in known and what.key in self._resources:
                    self.detach(what)
                    what.end()
        for place in told.holds:
            for key in place.keys:
                if key not in before and key not in self._resources:
                    await withdraw(self, place, key)


async def withdraw(sign: KeepaliveSession, place: PlaceInfo, key: str, also: tuple[str, ...] = ()) -> None:
    """Whatever the request with this key got there, or still waits for. Raises a QuorateError."""
    body = {"session": sign.id, "owner": place.owner, "key": key, "also": also}
    path, query = path_of(place.kind, place.name, VERBS[place.kind][1]), {"namespace": place.namespace}
    await sign.transport.send(ClientRequest("POST", path, Effect.SAFE, query=query, body=msgspec.json.encode(body)))


def process_label(program: str) -> str:
    """For people who ask who holds what."""
    return f"{socket.gethostname()}:{os.getpid()} {program}"[:256]


class SessionPool:
    """Of one client: a session for each TTL and interval it asks for, renewed whatever hangs on it."""

    def __init__(self, calls: HttpTransport) -> None:
        self._transport = calls
        self._sessions: dict[tuple[float, float], KeepaliveSession] = {}

    async def get(self, ttl_s: float, every_s: float | None = None, slots: Iterable[Slot] = ()) -> KeepaliveSession:
        """One that can be trusted now: that of whoever holds one of `slots` already, whatever its TTL. every_s: from
        one renewal to the next. Raises a QuorateError."""
        asked = ttl_s, ttl_s * RENEWAL_TTL_FRACTION if every_s is None else every_s
        while True:
            sign = self._find_holder(slots) or self._sessions.get(asked)
            if sign is None or sign.has_ended:
                sign = self._sessions[asked] = KeepaliveSession(self._transport, *asked)
            try:
                await sign.ensure_trusted()
            except NotFoundError:
                if not sign.has_ended:
                    raise
                continue
            return sign

    def _find_holder(self, slots: Iterable[Slot]) -> KeepaliveSession | None:
        held = (sign for sign in self._sessions.values() for slot in slots if not sign.has_ended and sign.holds(slot))
        return next(held, None)

    async def close(self) -> None:
        await asyncio.gather(*[sign.close() for sign in self._sessions.values()])
