"""The life cycle of one lock acquisition, from request to release.

Invariants:
- Each acquisition has a unique idempotency key, so it keeps its queue position when it fails over to another peer.
- `acquire` reports success only while the session's lease is valid.
"""

from functools import partial

import msgspec

from quorate.api import locks as locks_api
from quorate.api.compatibility import omit_defaults
from quorate.api.endpoint import RetrySafety
from quorate.api.locks import MAX_QUEUE_WAIT_S, ReleaseRequest
from quorate.api.sessions import BatchItemInfo, BatchItemRequest
from quorate.client.sessions.batcher import STATUS_HELD, STATUS_WAITING
from quorate.client.sessions.session import (
    KeepaliveSession,
    SessionPool,
    SessionResource,
    session_ended_error,
    withdraw,
)
from quorate.client.sessions.specs import LockSpec
from quorate.errors import ConflictError, NotFoundError, QuorateError, RequestRejectedError, make_rejection_error
from quorate.scheduling.policy.lease import safe_lease_s

POLL_HOLD_FRACTION = 1 / 8
"""How often a client polls while waiting for its turn in a token ring, as a fraction of the length of a turn.

A turn has a time limit, but the client cannot know exactly when its turn began. To be safe, it assumes that the turn
began at its last unsuccessful poll. Frequent polls keep this assumption from wasting much of the turn.
"""
GRACE_S = 1.0
"""Extra seconds to wait after a lock request's timeout, so that the cluster's own response can still arrive."""
REFUSAL_STATUSES = frozenset({400, 403, 404, 409, 413})
"""The HTTP statuses which show that the cluster has neither granted nor queued a lock request."""


class Acquisition(SessionResource):
    """A pending or granted request for a lock, semaphore, election, membership or ring."""

    def __init__(self, session: KeepaliveSession, spec: LockSpec, owner: str) -> None:
        super().__init__(session)
        self.spec = spec
        self.owner = owner
        self.tickets = spec.tickets(owner, self.key)
        """The identifiers under which the cluster lists this request as a holder or waiter, one for each lock name."""
        self.held_until = float("inf")
        """The `Backend.lease_time` at which a turn in a token ring or a revoked lock ends, despite keepalives."""
        # Only a token ring has the option `hold`, the length of a turn. For any other kind, this is 0.
        self._hold_s = float(spec.options.get("hold", 0))
        self.poll_interval_s = self._hold_s * POLL_HOLD_FRACTION if self._hold_s else float("inf")
        """Maximum seconds between the polls of this lock request while it waits. Only a token ring has a limit."""
        self._backend = session.transport.backend
        self._outcome: dict[str, int] | Exception | None = None
        """The fencing tokens by lock name, the error that has ended the wait, or None while the request is pending."""
        self._has_outcome = self._backend.signal()
        self._deadline = 0.0
        """The `Backend.lease_time` at which the caller stops waiting. `acquire` sets it."""
        self._sent_at = self._backend.lease_time()
        """When the latest poll was sent."""
        self._not_held_at = self._sent_at
        """The earliest time at which the lock can have been granted. A turn in a token ring is measured from it."""
        self._is_queued = False
        """Whether a peer has confirmed that the request is in the lock's wait queue."""
        self._withdraw = partial(withdraw, session, spec, owner, self.key)
        self.has_ended = False
        """Whether the acquisition was released, abandoned or lost."""
        self.was_released = False
        self.was_lost = False
        """Whether the lock was lost, or its lease was no longer certain, before the holder released it."""
        self.is_revoked_unreleased = False
        """Whether an operator has revoked the lock, and the cluster waits for this client to release it."""

    def end(self) -> None:
        self.has_ended = True
        self.is_revoked_unreleased = False
        self.settle(session_ended_error())

    def revoke(self) -> None:
        """Record that an operator has forced the release of the lock, and fail a pending `acquire` call.

        The holder must stop, so the lock counts as lost at once. But the cluster admits the next waiter only when this
        client has released the lock or its lease has ended, so `release` must still send its request.
        """
        self.has_ended = True
        self.is_revoked_unreleased = True
        # Later keepalives still extend the session's lease, but must not extend that of this lock.
        self.held_until = min(self.held_until, self.session.trusted_until)
        self.settle(self._revoked_error())

    def _revoked_error(self) -> ConflictError:
        return _conflict("broken", f"{self.spec} was force-released by an operator")

    @property
    def is_trusted(self) -> bool:
        """Whether the holder can be certain that it still has the lock."""
        return not self.has_ended and self.session.is_trusted and self._backend.lease_time() < self.held_until

    @property
    def remaining_s(self) -> float:
        """The time for which the caller is still willing to wait."""
        return max(0.0, self._deadline - self._backend.lease_time())

    async def acquire(self, deadline: float) -> None:
        """Wait until the lock is acquired, or until `deadline` on the `Backend.lease_time` clock.

        Raises:
            ConflictError: The deadline passed, waiting would deadlock, or an operator has revoked the lock.
            NotFoundError: The session has ended.
        """
        self.session.attach(self)
        self._deadline = deadline
        try:
            # The batcher sends the request to the cluster, and reports the answer to `_wait_for_grant`.
            self.session.batcher.add(self)
            self.fences = await self._wait_for_grant()
            self.session.mark_held(self)
            # A turn in a token ring is limited. Its exact start is unknown, so assume the earliest possible time.
            if self._hold_s:
                self.held_until = self._not_held_at + safe_lease_s(self._hold_s)
            # The lease may have run out if this process was frozen after it got the lock. If so, renew it, and keep
            # trying through an outage until the deadline.
            await self.session.transport.retry_during_outage(self.session.ensure_valid_lease, self.remaining_s)
            if self.is_revoked_unreleased:  # An operator has revoked the lock since it was granted.
                raise self._revoked_error()
        except BaseException as error:
            self._abandon(error)
            raise

    def _abandon(self, error: BaseException) -> None:
        """End the acquisition after an error, and withdraw its request if the cluster may still have it."""
        # Only a definite refusal shows that the cluster has no record of the request. After any other error, the
        # request is in doubt. A revoked lock also stays in the cluster until it is released.
        is_refused = isinstance(error, RequestRejectedError) and error.status in REFUSAL_STATUSES
        may_be_queued = self.is_revoked_unreleased or not is_refused
        self.end()
        self.session.detach(self)
        if may_be_queued:
            self.session.run_in_background(self._withdraw)

    async def _wait_for_grant(self) -> dict[str, int]:
        """Return the fencing tokens once the request is granted, or raise the error that ends the wait.

        The session's `AcquireBatcher` resends the request until it is granted or fails, and then sets `_outcome`.

        The cluster normally reports the caller's timeout itself. If that answer is more than `GRACE_S` late, and the
        request is known to be queued behind a holder, this method raises the `ConflictError` and withdraws the request.
        """
        await self._backend.wait(self._has_outcome, self.remaining_s + GRACE_S)
        # If no peer has confirmed that the request is queued, the lock may be free, and "held" would be a false report.
        # The wait then continues below until the batcher delivers an answer or the error of the outage.
        if self._outcome is None and self._is_queued:
            self.settle(_conflict("held", f"timed out waiting for {self.spec}"))
            self.session.run_in_background(self._withdraw)
        await self._has_outcome.wait()
        assert self._outcome is not None
        if isinstance(self._outcome, Exception):
            raise self._outcome
        return self._outcome

    def build_request(self) -> BatchItemRequest:
        """Build this lock request for sending in a batch.

        Its wait time is the time left until the caller's deadline.
        """
        self._sent_at = self._backend.lease_time()
        spec = self.spec
        name, *also = spec.names
        wait_s = min(max(0.0, self._deadline - self._sent_at), MAX_QUEUE_WAIT_S)
        fields = {"owner": self.owner, "wait": wait_s, **spec.options}
        # A request for several locks at once names the first, and lists the others in `also`.
        if also:
            fields["also"] = also
        body = omit_defaults(locks_api.REQUEST_TYPES[spec.kind], fields)
        return BatchItemRequest(spec.kind, name, self.key, msgspec.Raw(msgspec.json.encode(body)), spec.namespace)

    def on_result(self, result: BatchItemInfo) -> None:
        """Handle a peer's answer to the request: the lock is granted, still awaited, or refused."""
        if self.has_ended:  # The caller gave up while the request was in flight, so nobody would release the lock.
            if result.status in (STATUS_HELD, STATUS_WAITING):
                self.session.run_in_background(self._withdraw)
        elif result.status == STATUS_WAITING:
            # The lock was not yet granted when this poll was sent.
            self._not_held_at = self._sent_at
            self._is_queued = True
        elif result.status == STATUS_HELD:
            self.settle(result.fences)
        else:
            self.settle(make_rejection_error(result.status, msgspec.to_builtins(result.problem) or {}))

    def settle(self, outcome: dict[str, int] | Exception) -> None:
        """End the pending `acquire` call with fencing tokens or an error, unless it already has an outcome."""
        if self._outcome is None:
            self._outcome = outcome
            self._has_outcome.set()

    async def release(self) -> None:
        """Release the lock, and set `was_lost` unless the holder could still be certain of having it (`is_trusted`).

        If no peer is reachable, no error is raised. The client releases the lock once it has reconnected, or the
        cluster does so when the session expires. If the caller is interrupted, the release continues in the background,
        because the session would otherwise renew the lock for as long as the client is open.
        """
        self.was_lost |= not self.is_trusted
        self.was_released = True
        confirmations: list[bool] = []  # For each lock name, whether the cluster has confirmed the release.
        # An acquisition that has ended needs no request, unless it was revoked and the cluster waits for the release.
        if not self.has_ended or self.is_revoked_unreleased:
            releases = [partial(self._release, name, fence) for name, fence in self.fences.items()]
            try:
                confirmations = await self._backend.gather(releases)
            except BaseException as error:
                self._abandon(error)
                raise
        self.end()
        self.session.detach(self)
        if not all(confirmations):  # The session repeats the release after its next keepalive.
            self.session.unreleased.add(self.key)

    async def _release(self, name: str, fence: int) -> bool:
        """Release one lock. Return whether the cluster has confirmed that this acquisition no longer holds it.

        A rejection is such a confirmation too, but shows that the lock was lost earlier, so it sets `was_lost`.
        """
        body = ReleaseRequest(session=self.session.id, owner=self.owner, fence=fence, key=self.key)
        # If a release succeeds but its response is lost, the cluster rejects the retry. With `NOT_IDEMPOTENT`, the
        # transport reports that as `OutcomeUnknownError`, so it is not mistaken for a lost lock.
        retry = RetrySafety.NOT_IDEMPOTENT
        try:
            await self.session.transport.call(locks_api.RELEASE, name, body=body, query=self.spec.query, retry=retry)
        except (ConflictError, NotFoundError):
            self.was_lost = True
        except QuorateError:  # Other errors are no evidence that the lock was lost.
            return False
        return True


async def acquire(sessions: SessionPool, spec: LockSpec, owner: str, wait_s: float | None) -> Acquisition:
    """Acquire the lock that `spec` describes, waiting up to `wait_s` seconds, or indefinitely if that is None.

    If the client's session expires during the wait, open a new session and rejoin the lock's wait queue at the back.

    If the cluster reports that the session is in another shard than the lock, try once more with another session.
    """
    deadline = sessions.backend.lease_time() + (MAX_QUEUE_WAIT_S if wait_s is None else wait_s)
    has_changed_shard = False
    # A lock is reentrant only within one session, so the pool prefers a session in which `owner` already holds it.
    # The pool finds that session by `tickets`, which pair each lock name with `owner`. The idempotency key is left
    # empty, because only the tickets of a semaphore include it, and a semaphore is not reentrant.
    tickets = spec.tickets(owner, key="")
    get_session = partial(sessions.get, spec.ttl_s, spec.renew_interval_s, tickets, spec.namespace)
    while True:
        session = await sessions.transport.retry_during_outage(get_session, deadline - sessions.backend.lease_time())
        acquisition = Acquisition(session, spec, owner)
        try:
            await acquisition.acquire(deadline)
        except RequestRejectedError as error:
            if error.kind == "no_session":
                session.mark_ended()
            elif error.kind == "cross_shard" and not has_changed_shard:  # The client's shard map is outdated.
                session.foreign_namespaces.add(spec.namespace)
                has_changed_shard = True
            else:
                raise
            continue
        if not acquisition.has_ended:  # Otherwise, the lock was lost just after it was granted.
            return acquisition


def _conflict(kind: str, detail: str) -> ConflictError:
    return ConflictError(409, {"type": f"urn:quorate:problem:{kind}", "status": 409, "detail": detail})
