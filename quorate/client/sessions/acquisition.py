"""The life cycle of one lock acquisition, from request to release.

Invariants:
- Each acquisition has a unique idempotency key, so it keeps its queue position when it fails over to another peer.
- `acquire` reports success only while the session's lease is valid.
"""

import asyncio
import secrets
from collections.abc import Iterable

import msgspec

from quorate.api import locks as locks_api
from quorate.api.endpoint import RetrySafety
from quorate.api.locks import MAX_QUEUE_WAIT_S, ReleaseRequest
from quorate.api.sessions import BatchItemInfo, BatchItemRequest
from quorate.client.sessions.batcher import STATUS_HELD, STATUS_WAITING
from quorate.client.sessions.session import KeepaliveSession, SessionPool, boottime_s, withdraw
from quorate.client.sessions.specs import LockSpec, Slot
from quorate.errors import ConflictError, NotFoundError, QuorateError, RequestRejectedError, make_rejection_error
from quorate.scheduling.policy.lease import safe_lease_s

POLL_HOLD_FRACTION = 1 / 8
"""How often a waiter in a token ring polls, as a fraction of the time for which it may hold the token.

The client cannot know exactly when it received the token, so it counts its time from the last poll at which it was
still waiting. Frequent polls keep the time lost this way small.
"""
GRACE_S = 1.0
"""Extra seconds that the client waits past its deadline for the cluster to report the timeout, before giving up."""


class Acquisition:
    """A pending or granted request for a lock, semaphore, election, membership or ring."""

    def __init__(self, session: KeepaliveSession, spec: LockSpec, owner: str) -> None:
        self.key = secrets.token_urlsafe(16)
        self.session = session
        self.spec = spec
        self.owner = owner
        self.fences: dict[str, int] = {}
        """Fencing tokens by lock name. Empty while the request waits."""
        self.held_until = float("inf")
        """For a token ring, the `boottime_s` time at which this holder's turn ends. Keepalives do not extend it."""
        self._hold_s = float(spec.options.get("hold", 0))
        self.poll_interval_s = self._hold_s * POLL_HOLD_FRACTION or float("inf")
        self._granted: asyncio.Future[dict[str, int]] = asyncio.get_running_loop().create_future()
        self._deadline = 0.0
        self._sent_at = self._not_held_at = boottime_s()
        self._is_queued = False
        self.has_ended = False
        """Whether the acquisition was released, abandoned or lost."""
        self.was_released = False

    @property
    def is_held(self) -> bool:
        return bool(self.fences)

    @property
    def slots(self) -> Iterable[Slot]:
        return self.spec.slots(self.owner, self.key)

    def end(self) -> None:
        self.has_ended = True
        self.fail(NotFoundError(404, {"type": "urn:quorate:problem:no_session", "detail": "the session has ended"}))

    @property
    def is_trusted(self) -> bool:
        return not self.has_ended and self.session.is_trusted and boottime_s() < self.held_until

    async def acquire(self, deadline: float) -> None:
        """Wait until the lock is acquired, or until `deadline` on the `boottime_s` clock.

        Raises:
            ConflictError: The deadline passed, or waiting would deadlock.
            NotFoundError: The session has ended.
        """
        self.session.attach(self)
        self._deadline = deadline
        timer = asyncio.get_running_loop().call_later(max(0.0, deadline - boottime_s()) + GRACE_S, self._on_deadline)
        try:
            self.session.batcher.add(self)
            self.fences = await self._granted
            self.session.mark_held(self)
            if self._hold_s:
                self.held_until = self._not_held_at + safe_lease_s(self._hold_s)
            await self.session.ensure_trusted()  # the process may have been frozen since the grant
        except BaseException as error:
            self.end()
            self.session.detach(self)
            if not isinstance(error, RequestRejectedError) or _may_be_queued(error):
                self.session.run_in_background(self._withdraw)
            raise
        finally:
            timer.cancel()

    def build_request(self) -> BatchItemRequest:
        """Build the entry for this lock request in the next batch, with the time left until its deadline."""
        self._sent_at = boottime_s()
        spec = self.spec
        name, *also = spec.names
        wait_s = min(max(0.0, self._deadline - self._sent_at), MAX_QUEUE_WAIT_S)
        body = {"owner": self.owner, "wait": wait_s, **spec.options, **({"also": also} if also else {})}
        return BatchItemRequest(spec.kind, name, self.key, msgspec.Raw(msgspec.json.encode(body)), spec.namespace)

    def on_result(self, result: BatchItemInfo) -> None:
        if self.has_ended:  # abandoned while the request was in flight
            if result.status in (STATUS_HELD, STATUS_WAITING):
                self.session.run_in_background(self._withdraw)
        elif result.status == STATUS_WAITING:
            self._not_held_at, self._is_queued = self._sent_at, True
        elif result.status == STATUS_HELD:
            if not self._granted.done():  # a cancelled `acquire` withdraws the request itself
                self._granted.set_result(result.fences)
        else:
            self.fail(make_rejection_error(result.status, msgspec.to_builtins(result.problem) or {}))

    def fail(self, error: Exception) -> None:
        """End the wait with an error, unless it has already ended."""
        if not self._granted.done():
            self._granted.set_exception(error)

    def _on_deadline(self) -> None:
        if self._is_queued:  # otherwise no peer has responded, and the transport reports that
            detail = f"timed out waiting for {self.spec}"
            self.fail(ConflictError(409, {"type": "urn:quorate:problem:held", "status": 409, "detail": detail}))
            self.session.run_in_background(self._withdraw)

    async def _withdraw(self) -> None:
        await withdraw(self.session, self.spec, self.owner, self.key)

    async def release(self) -> bool:
        """Release the lock, and return whether it was held without interruption.

        This method does not raise. If no peer is reachable, the client releases the lock after a later keepalive, or
        the cluster does so when the session expires.
        """
        was_trusted, self.was_released = self.is_trusted, True
        released = [True]
        if not self.has_ended:
            released = await asyncio.gather(*[self._release(*item) for item in self.fences.items()])
        self.end()
        self.session.detach(self)
        return was_trusted and all(released)

    async def _release(self, name: str, fence: int) -> bool:
        spec = self.spec
        body = ReleaseRequest(session=self.session.id, owner=self.owner, fence=fence, key=self.key)
        # A retry of a successful release is rejected, which must not be mistaken for a lost grant.
        retry = RetrySafety.NOT_IDEMPOTENT
        try:
            await self.session.transport.call(
                locks_api.RELEASE[spec.kind], name, body=body, query={"namespace": spec.namespace}, retry=retry
            )
        except (ConflictError, NotFoundError):
            return False
        except QuorateError:
            return True  # there is no evidence that the grant was lost
        return True


async def acquire(sessions: SessionPool, spec: LockSpec, owner: str, wait_s: float | None) -> Acquisition:
    """Acquire `spec`, waiting up to `wait_s` or indefinitely if that is None.

    If the session ends during the wait, the request joins the end of the queue with a new session.
    """
    deadline = boottime_s() + (MAX_QUEUE_WAIT_S if wait_s is None else wait_s)
    while True:
        session = await sessions.get(spec.ttl_s, spec.renew_interval_s, spec.slots(owner, ""))
        acquisition = Acquisition(session, spec, owner)
        try:
            await acquisition.acquire(deadline)
        except NotFoundError as error:
            if error.kind != "no_session":
                raise
            acquisition.session.mark_ended()
            continue
        if not acquisition.has_ended:
            return acquisition


def _may_be_queued(error: RequestRejectedError) -> bool:
    """Return whether a lock request may be in the cluster's wait queue despite this error.

    That is possible after a transient error, because an earlier try on another peer may have succeeded.
    """
    return error.status not in (400, 403, 404, 409, 413)
