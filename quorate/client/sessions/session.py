"""Client sessions, which are renewed in the background and own the client's locks.

Invariants:
- A session expires on the client before it can expire in the cluster (the lease safety guarantee). The client counts
  the TTL from just before it sent the last successful keepalive, and subtracts a margin for clock drift. Its clock
  keeps running while the host is suspended.
- If the cluster lists a lock request for the session that the client does not know, the client withdraws it. This
  happens when a request reaches the cluster after the caller has given up on it.
- A keepalive never extends the lease of a lock that an operator has revoked. The lock stays attached until the
  application releases it, which tells the cluster that the holder has stopped.
- After a keepalive has failed, the next one is sent only once a peer has answered a read of the session. A client that
  can send but not receive would otherwise keep extending a lease that it cannot use.
- A forked child never renews, uses or closes a session of its parent.
"""

import contextlib
import math
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any, Unpack, cast

from quorate.api import locks as locks_api
from quorate.api import sessions as sessions_api
from quorate.api.endpoint import Endpoint
from quorate.api.locks import ReleaseRequest
from quorate.api.sessions import SessionInfo, SessionRequest
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.client.protocol.messages import RequestOptions, build_request
from quorate.client.sessions.batcher import AcquireBatcher
from quorate.client.sessions.specs import LockSpec, TicketKey
from quorate.client.transport.backend import BackgroundTask
from quorate.client.transport.http import HttpTransport
from quorate.errors import NotFoundError, QuorateError, RequestRejectedError
from quorate.scheduling.model.limits import PrimitiveKind
from quorate.scheduling.policy.lease import safe_lease_s

RENEWAL_TTL_FRACTION = 1 / 5
"""Default renewal interval, as a fraction of the TTL."""
PEER_TIMEOUT_RANGE_S = 0.1, 2.0
"""Minimum and maximum time to wait for one peer before sending a keepalive to the next."""
IDLE_TTLS = 2
"""A session that holds and awaits no locks is closed after it has been idle for this multiple of its TTL."""
CLOSE_TIMEOUT_S = 1.0
FIRST_RESPONSE_S = 1.0
"""The longest wait for the first response, which shows whether different namespaces can share a session."""


class SessionResource:
    """Something that keeps a session in use, such as a wait at a barrier. Locks and lock requests extend it."""

    def __init__(self, session: "KeepaliveSession") -> None:
        self.key = session.transport.backend.random_token(16)
        """Identifies the resource in its session. For a lock request, it is also the idempotency key."""
        self.session = session
        self.tickets: Sequence[TicketKey] = ()
        """Identifies the cluster's ticket for each requested lock. Empty if the resource is not a lock."""
        self.fences: dict[str, int] = {}
        """Fencing tokens by lock name. Empty unless locks are held."""

    def end(self) -> None:
        """Mark a lock or request as lost, because the session ended or an operator forced its release."""

    def revoke(self) -> None:
        """Mark a lock as lost, although the cluster waits for its release."""


class KeepaliveSession:
    """A client session (a lease) that renews itself in the background.

    Only the client's coroutines may use it. Other code may only check whether the lease is still valid.
    """

    def __init__(
        self, transport: HttpTransport, ttl_s: float, renew_interval_s: float, namespace: str = DEFAULT_NAMESPACE
    ) -> None:
        """Create an unopened session in the shard of `namespace`.

        An infinite `renew_interval_s` disables automatic renewal.
        """
        self.id = ""
        """The session ID, which is empty until the session has been opened."""
        self.ttl_s = ttl_s
        self._renew_interval_s = renew_interval_s
        # A short per-peer timeout leaves time to try three peers before the lease expires.
        min_s, max_s = PEER_TIMEOUT_RANGE_S
        self._peer_timeout_s = max(min_s, min(max_s, ttl_s * RENEWAL_TTL_FRACTION))
        self._has_unconfirmed_keepalive = False
        """Whether the latest keepalive has not succeeded, so that `_renew` must read the session before the next."""
        self._namespace = namespace
        self.foreign_namespaces: set[str] = set()
        """The namespaces that have rejected this session because they belong to another shard."""
        self.trusted_until = float("-inf")
        """Lease deadline, on the `Backend.lease_time` clock."""
        self.has_ended = False
        self.is_inherited = False
        """Whether the session belongs to the parent of this process."""
        self.transport = transport
        self._backend = transport.backend
        self.batcher = AcquireBatcher(transport, ttl_s, lambda: self.id)
        self._key = self._backend.random_token(16)
        """The idempotency key of the request that opens the session, so that a retry does not open a second one."""
        self._resources: dict[str, SessionResource] = {}
        self._held_or_pending_tickets: Counter[TicketKey] = Counter()
        """How many of this session's granted or pending lock requests refer to each ticket in the cluster."""
        self._held_tickets: Counter[TicketKey] = Counter()
        """Like `_held_or_pending_tickets`, but only for the requests that have been granted."""
        self.unreleased: set[str] = set()
        """The keys of the locks whose release has failed.

        The next acquisition releases them first. It would otherwise reenter the old grant and get its fencing token.
        """
        self._idle_since = self._backend.lease_time()
        self._renew_lock = self._backend.mutex()
        """Held while the session is being opened or renewed."""
        self._keepalive_task: BackgroundTask | None = None
        self._background_tasks: set[BackgroundTask] = set()

    @property
    def is_trusted(self) -> bool:
        """Whether the lease is certain to be valid, according to the client's own clock."""
        return not self.has_ended and self._backend.lease_time() < self.trusted_until

    @property
    def is_renewing(self) -> bool:
        """Whether the session renews itself in the background."""
        return self._keepalive_task is not None

    @property
    def closes_at(self) -> float:
        """The `Backend.lease_time` after which the next keepalive closes the session because nothing uses it."""
        return math.inf if self._resources else self._idle_since + self.ttl_s * IDLE_TTLS

    def serves(self, namespace: str, ttl_s: float, renew_interval_s: float) -> bool:
        """Return whether a lock in `namespace` with this TTL and renewal interval can use this session.

        The session must not have ended, must have the same timing, and must be in the same shard as the namespace.
        The shard map can be outdated, so `foreign_namespaces` lists the namespaces that have rejected the session.
        """
        has_same_timing = ttl_s == self.ttl_s and renew_interval_s == self._renew_interval_s
        if self.has_ended or not has_same_timing or namespace in self.foreign_namespaces:
            return False
        router = self.transport.router
        # `is_sharded` is None until a peer has responded. While the shards are unknown, namespaces share no session.
        if namespace == self._namespace or router.is_sharded is False:
            return True
        shard = router.shard_of(namespace)
        return bool(shard) and shard == router.shard_of(self._namespace, self.id)

    def holds_any(self, tickets: Sequence[TicketKey]) -> bool:
        return any(ticket in self._held_tickets for ticket in tickets)

    async def wait_for_response(self) -> None:
        """Wait until the request that is opening or renewing the session, if there is one, has ended."""
        async with self._renew_lock:
            pass

    def agrees_with(self, acquisition_count: int) -> bool:
        """Return whether the cluster's count of this session's locks and lock requests matches the client's list.

        A pending request may or may not have reached the cluster, so the count can be anything from the number of held
        locks to the number of held and requested ones.
        """
        return len(self._held_tickets) <= acquisition_count <= len(self._held_or_pending_tickets)

    def attach(self, resource: SessionResource) -> None:
        """Register a resource, which keeps the session open until it is detached."""
        self._resources[resource.key] = resource
        self._held_or_pending_tickets.update(resource.tickets)

    def mark_held(self, resource: SessionResource) -> None:
        """Count the locks of a resource as held, unless it was detached in the meantime."""
        if resource.key in self._resources:
            self._held_tickets.update(resource.tickets)

    def detach(self, resource: SessionResource) -> None:
        """Forget a resource, and undo what `attach` and `mark_held` have counted for it."""
        if self._resources.pop(resource.key, None) is None:
            return
        _decrement(self._held_or_pending_tickets, resource.tickets)
        if resource.fences:
            _decrement(self._held_tickets, resource.tickets)
        if not self._resources:
            self._idle_since = self._backend.lease_time()

    async def ensure_valid_lease(self) -> None:
        """Open or renew the session until its lease is valid. Raise `NotFoundError` if the session has ended.

        If a release has failed (`unreleased`), the session is renewed even with a valid lease, because `_renew` repeats
        that release. Locks are reentrant, so the owner's next acquisition would otherwise join the old grant and get
        its old fencing token.
        """
        async with self._renew_lock:
            while not self.is_trusted or self.unreleased:  # a late response may carry an already expired lease
                if self.has_ended:
                    raise session_ended_error()
                await (self._renew() if self.id else self._open())

    def run_in_background(self, operation: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run a cleanup request, such as a lock release, in the background and ignore cluster errors.

        Ignoring them is safe: after a later keepalive, the client notices any lock that the cluster still lists for
        this session, and releases it again. A forked child runs nothing, because the session belongs to its parent.
        """

        async def run() -> None:
            try:
                with contextlib.suppress(QuorateError):
                    await operation()
            finally:
                self._background_tasks.discard(task)

        if not self.is_inherited:
            task = self._backend.spawn(run)
            self._background_tasks.add(task)

    async def _open(self) -> None:
        """Create the session in the cluster, and start its keepalives."""
        # The request omits an interval that could not keep the lease alive, such as the infinite one that disables
        # automatic renewal. The API also rejects an interval of 0.
        interval_s = self._renew_interval_s if 0 < self._renew_interval_s < self.ttl_s else None
        body = SessionRequest(self.ttl_s, self._backend.process_label(), interval_s)
        namespace = self._namespace
        query = {"namespace": None if namespace == DEFAULT_NAMESPACE else namespace}
        try:
            await self._send_keepalive(sessions_api.OPEN, body=body, key=self._key, query=query, namespace=namespace)
        except NotFoundError as error:
            # An earlier try opened the session, but its response was lost and the session has since ended.
            if error.kind == "no_session":
                self.mark_ended()
            raise
        if self._renew_interval_s < math.inf:
            self._keepalive_task = self._backend.spawn(self._keep_alive)

    async def renew(self) -> None:
        """Renew the session now. Raise `NotFoundError` if it has ended."""
        async with self._renew_lock:
            await self._renew()

    async def close(self) -> None:
        """End the session, releasing everything that it owns."""
        await self._backend.cancel(filter(None, [*self._background_tasks, self._keepalive_task]))
        await self.batcher.close()
        await self._close()

    def disown(self) -> None:
        """In a forked child, give up the session and its locks, which remain with the parent."""
        self.is_inherited = True
        self.has_ended = True
        self.trusted_until = 0.0
        self.batcher.disown()

    def mark_ended(self) -> None:
        """Record that the session has ended, and mark its locks and pending lock requests as lost."""
        self.has_ended = True
        resources = self._resources
        self._resources = {}
        self._held_or_pending_tickets.clear()
        self._held_tickets.clear()
        for resource in resources.values():
            resource.end()

    async def _close(self) -> None:
        """Mark the session and its locks as ended, and briefly try to close it in the cluster."""
        is_open = bool(self.id) and not self.has_ended
        self.mark_ended()
        if is_open:
            # If this request fails, the session expires after its TTL.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with self._backend.timeout(CLOSE_TIMEOUT_S):
                    await self.transport.call(sessions_api.CLOSE, self.id)

    async def _keep_alive(self) -> None:
        """Renew the session periodically, until it ends or has been idle for long enough to close."""
        while not self.has_ended:
            await self._backend.sleep(self._renew_interval_s)
            if self._backend.lease_time() > self.closes_at:  # `closes_at` is infinite while the session is in use.
                await self._close()
                return
            # Give up on a slow keepalive and send a new one. The lease runs from the send time, so a late reply adds
            # little.
            with contextlib.suppress(QuorateError, TimeoutError):
                async with self._backend.timeout(self.ttl_s / 2):
                    await self.renew()

    async def _renew(self) -> None:
        """Send one keepalive. The caller must hold `_renew_lock`. Raise `NotFoundError` if the session has ended.

        After a failed keepalive, a read of the session (`probe`) must succeed before the next is sent. That applies
        both to a later call and to the transport's retries within this call. A client that can send but not receive
        would otherwise keep a lease alive that it cannot use, and no standby could take over.

        Afterwards, `_reconcile` runs if a release has failed earlier, or if the number of locks and lock requests that
        the cluster reports for the session does not match the client's list.
        """
        probe = build_request(sessions_api.GET, self.id, peer_timeout_s=self._peer_timeout_s)
        try:
            if self._has_unconfirmed_keepalive:
                await self.transport.send(probe)
            self._has_unconfirmed_keepalive = True
            count = await self._send_keepalive(sessions_api.RENEW, probe=probe)
            self._has_unconfirmed_keepalive = False
        except NotFoundError:
            self.mark_ended()
            raise
        unreleased = set(self.unreleased)  # A release that fails during `_reconcile` must stay listed.
        if unreleased or not self.agrees_with(count):
            await self._reconcile()
            self.unreleased -= unreleased

    async def _send_keepalive(self, endpoint: Endpoint[SessionInfo], **options: Unpack[RequestOptions]) -> int:
        """Open or renew the session, extend `trusted_until`, and return the cluster's count of its locks and requests.

        A holder relies on its lock for as long as the lease is valid. The locks that an operator has revoked, or that
        the cluster no longer lists, are therefore marked as lost before the lease is extended.
        """
        options["peer_timeout_s"] = self._peer_timeout_s
        sent_at = self._backend.lease_time()
        info = await self.transport.call(endpoint, self.id, **options)
        self.id = info.id
        for key in info.revoked:
            if key in self._resources:
                self._resources[key].revoke()
        if info.acquisition_count < len(self._held_tickets):
            await self._reconcile()  # The new lease must not cover a lock that is gone.
        self.trusted_until = max(self.trusted_until, sent_at + safe_lease_s(self.ttl_s))
        return info.acquisition_count

    async def _reconcile(self) -> None:
        """Bring the client's list of locks into agreement with the cluster's list for this session.

        Locks that only the client lists are marked as lost. Locks and requests that only the cluster lists are
        released.
        """
        # Other callers can acquire and release locks while the cluster's list is being fetched. A lock is therefore
        # marked as lost only if the client held it both before and after the request, and an entry is withdrawn only if
        # the client knew it at neither time.
        known_before = dict(self._resources)
        held_before = [resource for resource in known_before.values() if resource.fences]
        info = await self.transport.call(sessions_api.GET, self.id)
        listed_keys = {key for entry in info.acquisitions for key in entry.keys}
        is_list_complete = info.acquisition_count == len(info.acquisitions)  # A peer truncates a long list.
        if is_list_complete:
            for resource in held_before:
                if resource.key not in listed_keys and resource.key in self._resources:
                    self.detach(resource)
                    resource.end()
        for entry in info.acquisitions:
            for key in entry.keys:
                if key not in known_before and key not in self._resources:
                    spec = LockSpec(cast(PrimitiveKind, entry.kind), (entry.name,), entry.namespace, self.ttl_s)
                    await withdraw(self, spec, entry.owner, key)


def _decrement(counts: Counter[TicketKey], tickets: Sequence[TicketKey]) -> None:
    """Decrease the count of each ticket, and remove it at zero so that `len` counts only the tickets in use."""
    for ticket in tickets:
        counts[ticket] -= 1
        if not counts[ticket]:
            del counts[ticket]


def session_ended_error() -> NotFoundError:
    return NotFoundError(404, {"type": "urn:quorate:problem:no_session", "detail": "the session has ended"})


async def withdraw(session: KeepaliveSession, spec: LockSpec, owner: str, key: str) -> None:
    """Undo the lock request with this idempotency key: release the lock if it is held, or else stop waiting for it."""
    name, *also = spec.names
    body = ReleaseRequest(session=session.id, owner=owner, key=key, also=also)
    await session.transport.call(locks_api.RELEASE, name, body=body, query=spec.query)


class SessionPool:
    """The sessions of one client: one for each combination of shard, TTL and renewal interval."""

    def __init__(self, transport: HttpTransport) -> None:
        self.transport = transport
        self.backend = transport.backend
        self._sessions: list[KeepaliveSession] = []

    def __iter__(self) -> Iterator[KeepaliveSession]:
        return iter(self._sessions)

    async def get(
        self,
        ttl_s: float,
        renew_interval_s: float | None = None,
        tickets: Sequence[TicketKey] = (),
        namespace: str = DEFAULT_NAMESPACE,
    ) -> KeepaliveSession:
        """Return a session with a valid lease, in the shard of `namespace`.

        If a session already holds one of the requested locks (`tickets`), return it even if its TTL differs, because a
        lock is reentrant only within one session.
        """
        if renew_interval_s is None:
            renew_interval_s = ttl_s * RENEWAL_TTL_FRACTION
        if self.transport.router.is_sharded is None and self._sessions:
            # Only a response shows whether the cluster is sharded. Without this wait, concurrent first locks would open
            # a session for each namespace. It is limited, because the shard of the first session may be unreachable.
            with contextlib.suppress(TimeoutError):
                async with self.backend.timeout(FIRST_RESPONSE_S):
                    await self._sessions[-1].wait_for_response()
        while True:
            holders = (session for session in self._sessions if session.holds_any(tickets))
            matching = (session for session in self._sessions if session.serves(namespace, ttl_s, renew_interval_s))
            session = next(holders, None) or next(matching, None)
            if session is None:
                session = KeepaliveSession(self.transport, ttl_s, renew_interval_s, namespace)
                self._sessions = [*(other for other in self._sessions if not other.has_ended), session]
            try:
                await session.ensure_valid_lease()
            except NotFoundError:
                if not session.has_ended:
                    raise
                continue  # The session has expired, so the next iteration opens another.
            except RequestRejectedError:
                # A session without an ID could not be opened. The cause may be specific to this namespace, so other
                # callers must not reuse the session.
                if not session.id:
                    session.mark_ended()
                raise
            return session

    async def close(self) -> None:
        await self.backend.gather([session.close for session in self._sessions])

    def disown(self) -> None:
        """In a forked child, give up all sessions, which remain with the parent."""
        for session in self._sessions:
            session.disown()
