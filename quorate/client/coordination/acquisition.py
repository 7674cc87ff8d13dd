"""One request for a lock or its like, from the asking to the letting go.

Laws:
- It has a key of its own, which no other request ever has: whichever peer is asked, it is the same place in line.
- What is returned as held can be trusted at that moment.
"""

import asyncio
import secrets
from collections.abc import Iterable
from typing import Any

import msgspec

from quorate.client.coordination.batcher import STATUS_HELD, STATUS_WAITING, AcquireResult
from quorate.client.coordination.session import KeepaliveSession, PlaceInfo, SessionPool, boottime_s, withdraw
from quorate.client.coordination.specs import VERBS, LockSpec, Slot, path_of
from quorate.client.protocol.messages import ClientRequest, Effect
from quorate.errors import ConflictError, NotFoundError, QuorateError, RequestRejectedError, make_rejection_error
from quorate.scheduling.policy.lease import safe_lease_s

MAX_WAIT_S = 365 * 24 * 3600.0
"""As long as a place may wait."""
POLL_HOLD_FRACTION = 1 / 8
"""Of the time it may be held: that counts from the last moment at which it surely was not."""
GRACE_S = 1.0
"""That a wait is over is for the cluster to say. If it says nothing for so long, whoever waited goes."""


class Acquisition:
    def __init__(self, sign: KeepaliveSession, wanted: LockSpec, owner: str) -> None:
        self.key = secrets.token_urlsafe(16)
        self.session = sign
        self.spec = wanted
        self.owner = owner
        self.fences: dict[str, int] = {}
        """By name; empty while it waits."""
        self.held_until = float("inf")
        """By `boot_s`: then it goes to the next, however well we are."""
        self._hold_s = float(wanted.options.get("hold", 0))
        self.poll_interval_s = self._hold_s * POLL_HOLD_FRACTION or float("inf")
        self._granted: asyncio.Future[dict[str, int]] = asyncio.get_running_loop().create_future()
        self._deadline = 0.0
        self._sent_at = self._not_held_at = boottime_s()
        self._is_queued = False
        self.has_ended = False
        """Let go, or gone."""
        self.was_released = False

    # --- what its session knows of it ---------------------------------------------------------------------------------

    @property
    def is_held(self) -> bool:
        return bool(self.fences)

    @property
    def slots(self) -> Iterable[Slot]:
        return self.spec.slots(self.owner, self.key)

    def end(self) -> None:
        self.has_ended = True
        self.fail(NotFoundError(404, {"type": "urn:quorate:problem:no_session", "detail": "its session has ended"}))

    @property
    def is_trusted(self) -> bool:
        return not self.has_ended and self.session.is_trusted and boottime_s() < self.held_until

    # --- asking -------------------------------------------------------------------------------------------------------

    async def acquire(self, until: float) -> None:
        """until: by `boot_s`. Raises Conflict if it was not free until then, or would never be; NotFound if the session
        has ended; another QuorateError."""
        self.session.attach(self)
        self._deadline = until
        over = asyncio.get_running_loop().call_later(max(0.0, until - boottime_s()) + GRACE_S, self._on_deadline)
        try:
            self.session.batcher.add(self)
            self.fences = await self._granted
            self.session.mark_held(self)
            if self._hold_s:
                self.held_until = self._not_held_at + safe_lease_s(self._hold_s)
            await self.session.ensure_trusted()  # whoever was frozen when he got it makes sure that he has it still
        except BaseException as error:
            self.end()
            self.session.detach(self)
            if not isinstance(error, RequestRejectedError) or _may_be_queued(error):
                self.session.run_in_background(self._withdraw)
            raise
        finally:
            over.cancel()

    def build_request(self) -> dict[str, Any]:
        """As a peer takes it. Asked again, it has the rest of its time to wait."""
        self._sent_at = boottime_s()
        wanted = self.spec
        name, *also = wanted.names
        wait_s = min(max(0.0, self._deadline - self._sent_at), MAX_WAIT_S)
        body = {"owner": self.owner, "wait": wait_s, **wanted.options, **({"also": also} if also else {})}
        return {"kind": wanted.kind, "namespace": wanted.namespace, "name": name, "key": self.key, "body": body}

    def on_result(self, told: AcquireResult) -> None:
        if self.has_ended:  # it was given up while it was asked for
            if told.status in (STATUS_HELD, STATUS_WAITING):
                self.session.run_in_background(self._withdraw)
        elif told.status == STATUS_WAITING:
            self._not_held_at, self._is_queued = self._sent_at, True
        elif told.status == STATUS_HELD:
            if not self._granted.done():  # who has just been cancelled takes it back himself
                self._granted.set_result(told.fences)
        else:
            self.fail(make_rejection_error(told.status, told.problem))

    def fail(self, error: Exception) -> None:
        """It waits no more. Nothing happens to who has had his turn."""
        if not self._granted.done():
            self._granted.set_exception(error)

    def _on_deadline(self) -> None:
        if self._is_queued:  # otherwise no peer has answered yet, and that is what will be told
            names = ", ".join(map(repr, self.spec.names))
            detail = f"{self.spec.kind} {names}: it was not free before the wait was over"
            self.fail(ConflictError(409, {"type": "urn:quorate:problem:held", "status": 409, "detail": detail}))
            self.session.run_in_background(self._withdraw)

    async def _withdraw(self) -> None:
        wanted = self.spec
        name, *also = wanted.names
        await withdraw(self.session, PlaceInfo(wanted.kind, wanted.namespace, name, self.owner), self.key, tuple(also))

    # --- letting go ---------------------------------------------------------------------------------------------------

    async def release(self) -> bool:
        """Whether it was held until now: no other can have had it meanwhile. Raises nothing: what no peer hears now,
        the session sees to, or it ends with it."""
        was_trusted, self.was_released = self.is_trusted, True
        released = [True]
        if not self.has_ended:
            released = await asyncio.gather(*[self._release(*one) for one in self.fences.items()])
        self.end()
        self.session.detach(self)
        return was_trusted and all(released)

    async def _release(self, name: str, fence: int) -> bool:
        wanted = self.spec
        body = {"session": self.session.id, "owner": self.owner, "fence": fence, "key": self.key}
        call = ClientRequest(
            "POST",
            path_of(wanted.kind, name, VERBS[wanted.kind][1]),
            Effect.ONCE,
            query={"namespace": wanted.namespace},
            body=msgspec.json.encode(body),
        )
        try:
            await self.session.transport.send(call)
        except (ConflictError, NotFoundError):
            return False
        except QuorateError:
            return True  # nobody said that it was lost
        return True


async def acquire(signs: SessionPool, wanted: LockSpec, owner: str, wait_s: float | None) -> Acquisition:
    """wait_s: None for as long as it takes. Raises as `Request.take`, but for a session that ended: a new one begins,
    at the end of the line."""
    until = boottime_s() + (MAX_WAIT_S if wait_s is None else wait_s)
    while True:
        sign = await signs.get(wanted.ttl_s, wanted.renew_interval_s, wanted.slots(owner, ""))
        request = Acquisition(sign, wanted, owner)
        try:
            await request.acquire(until)
        except NotFoundError as gone:
            if gone.kind != "no_session":
                raise
            request.session.mark_ended()
            continue
        if not request.has_ended:
            return request


def _may_be_queued(error: RequestRejectedError) -> bool:
    """A refusal for good leaves none; one of a peer that could not say may follow an earlier one that did something."""
    return error.status not in (400, 403, 404, 409, 413)
