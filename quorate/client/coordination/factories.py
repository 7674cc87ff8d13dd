"""The methods that create coordination primitives on both clients.

These methods send no requests. The objects that `AsyncClient` returns are used with `await` and `async with`.
"""

from collections.abc import Sequence
from typing import Any, Generic, TypeVar, cast

from quorate.api.barriers import MINUTE_S
from quorate.client.coordination.aio_barriers import AsyncBarrier, BarrierSpec
from quorate.client.coordination.aio_locks import AsyncElection, AsyncLock, AsyncMembership
from quorate.client.coordination.votes import AsyncVoteHandle
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.protocol.filters import DEFAULT_NAMESPACE
from quorate.client.sessions.specs import lock_spec
from quorate.conversion.durations import Duration, to_seconds
from quorate.scheduling.model.limits import BarrierStyle, OnDeath

TTL_S = 10.0
MAX_PRIORITY = 100

LockT = TypeVar("LockT")
ElectionT = TypeVar("ElectionT")
BarrierT = TypeVar("BarrierT")
MembershipT = TypeVar("MembershipT")
VoteT = TypeVar("VoteT")


class CoordinationFactories(Generic[LockT, ElectionT, BarrierT, MembershipT, VoteT]):
    """The client methods that create locks, barriers and other coordination primitives.

    The type parameters let `Client` return the blocking classes and `AsyncClient` the async ones.
    """

    _core: ClientCore

    def lock(
        self,
        *names: str,
        ttl: Duration = TTL_S,
        wait: Duration | None = None,
        shared: bool = False,
        priority: int = 0,
        delay: Duration = 0,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> LockT:
        """Create a distributed lock, which is reentrant for the thread or asyncio task that holds it.

        Use it as a context manager: `with client.lock("report") as grant:`.

        Args:
            *names: Lock names. Several locks are acquired atomically.
            ttl: Seconds without a keepalive from this process before the cluster releases the lock.
            wait: Seconds to wait for the lock, or None to wait indefinitely.
            shared: Acquire a shared (read) lock instead of an exclusive one.
            priority: Waiters with a higher priority are served first.
            delay: Seconds for which the lock stays unavailable after this holder's session expires.
            namespace: Namespace of the lock.

        Returns:
            The lock, not yet acquired.

        Raises:
            ValueError: No name was given, or a name is empty.
        """
        spec = lock_spec("lock", names, namespace, ttl, shared=shared, priority=priority, delay=to_seconds(delay))
        return cast(LockT, self._adapt(AsyncLock(self._core, spec, to_seconds(wait))))

    def semaphore(
        self,
        name: str,
        limit: int,
        *,
        permits: int = 1,
        ttl: Duration = TTL_S,
        wait: Duration | None = None,
        priority: int = 0,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> LockT:
        """Create a distributed counting semaphore.

        Args:
            name: Semaphore name.
            limit: Total number of permits. All users must specify the same limit.
            permits: Number of permits per acquisition.
            ttl: Seconds without a keepalive from this process before the cluster releases the permits.
            wait: Seconds to wait for the permits, or None to wait indefinitely.
            priority: Waiters with a higher priority are served first.
            namespace: Namespace of the semaphore.

        Returns:
            A lock object that acquires and releases the permits.
        """
        spec = lock_spec("semaphore", [name], namespace, ttl, limit=limit, permits=permits, priority=priority)
        return cast(LockT, self._adapt(AsyncLock(self._core, spec, to_seconds(wait))))

    def election(  # noqa: PLR0913  # optional keyword arguments
        self,
        name: str,
        value: Any = None,
        *,
        ttl: Duration = TTL_S,
        wait: Duration | None = None,
        priority: int = 0,
        region: str = "",
        prefer: Sequence[str] = (),
        heartbeat: Duration | None = None,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> ElectionT:
        """Create a candidacy in a leader election.

        `with client.election("primary", value="10.0.0.7:80") as leadership:` waits until this process is the leader.

        Args:
            name: Election name.
            value: JSON value to publish while leading, such as an address.
            ttl: Seconds without a keepalive from this process before it loses the leadership.
            wait: Seconds to campaign, or None to campaign indefinitely.
            priority: Candidates with a higher priority are elected first. They never preempt the current leader.
            region: Region of this candidate.
            prefer: Regions in order of preference. Candidates in earlier regions get a higher priority.
            heartbeat: Seconds between keepalives. Defaults to a fifth of `ttl`.
            namespace: Namespace of the election.

        Returns:
            An object for campaigning in the election or observing it.
        """
        if region in prefer:
            region_bonus = len(prefer) - prefer.index(region)
            priority = min(MAX_PRIORITY, priority + region_bonus)
        spec = lock_spec("election", [name], namespace, ttl, value=value, priority=priority)
        spec = spec._replace(renew_interval_s=to_seconds(heartbeat))
        return cast(ElectionT, self._adapt(AsyncElection(self._core, spec, to_seconds(wait))))

    def ring(
        self,
        name: str,
        *,
        priority: int = 0,
        hold: Duration = 10.0,
        ttl: Duration = TTL_S,
        wait: Duration | None = None,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> LockT:
        """Create a participant in a token ring: a lock that rotates among its waiters (provisional).

        The token passes from the highest priority to the lowest and then starts over.

        Args:
            name: Ring name.
            priority: Position of this participant in the rotation.
            hold: Seconds after which the token moves on, even if the holder has not released it.
            ttl: Seconds without a keepalive from this process before it loses the token.
            wait: Seconds to wait for the token, or None to wait indefinitely.
            namespace: Namespace of the ring.

        Returns:
            A lock object that acquires the token and passes it on.
        """
        spec = lock_spec("ring", [name], namespace, ttl, priority=priority, hold=to_seconds(hold))
        return cast(LockT, self._adapt(AsyncLock(self._core, spec, to_seconds(wait))))

    def barrier(
        self,
        name: str,
        parties: int,
        *,
        party: str = "",
        timeout: Duration = MINUTE_S,
        style: BarrierStyle = "cyclic",
        on_death: OnDeath = "break",
        ttl: Duration = TTL_S,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> BarrierT:
        """Create a barrier, which blocks its parties until all of them have arrived.

        Args:
            name: Barrier name.
            parties: Number of parties to wait for.
            party: Unique name of this party, which lets a restarted process replace its earlier arrival. Defaults to a
                name for the calling thread or asyncio task.
            timeout: Seconds to wait for the other parties. After that, the wait fails for all of them.
            style: "cyclic" resets after each use, "once" stays open, and "double" also synchronizes leaving when the
                barrier is used as a context manager.
            on_death: What happens if a party's session expires: "break" fails all waiters, and "shrink" continues
                without that party.
            ttl: Seconds without a keepalive from this process before it is considered dead.
            namespace: Namespace of the barrier.

        Returns:
            The barrier. Call its `wait` method to arrive.
        """
        options = {"parties": parties, "style": style, "on_death": on_death}
        spec = BarrierSpec(name, namespace, to_seconds(ttl), options)
        return cast(BarrierT, self._adapt(AsyncBarrier(self._core, spec, party, to_seconds(timeout))))

    def membership(
        self,
        name: str,
        value: Any = None,
        *,
        member: str = "",
        ttl: Duration = TTL_S,
        namespace: str = DEFAULT_NAMESPACE,
    ) -> MembershipT:
        """Create a group membership, for service discovery or sharding.

        Inside `with client.membership("workers", value={"host": "a"}):`, this process is a member.

        Args:
            name: Group name.
            value: JSON value to publish to the other members.
            member: Name of this member. Defaults to a name for the calling thread or asyncio task.
            ttl: Seconds without a keepalive from this process before it is removed.
            namespace: Namespace of the group.

        Returns:
            An object for joining the group or observing it.
        """
        spec = lock_spec("membership", [name], namespace, ttl, value=value)
        return cast(MembershipT, self._adapt(AsyncMembership(self._core, spec, wait=0, owner=member)))

    def vote(self, name: str, *, namespace: str = DEFAULT_NAMESPACE) -> VoteT:
        """Return a handle for a vote, in which named voters accept or reject a proposal (provisional).

        Args:
            name: Vote name.
            namespace: Namespace of the vote.

        Returns:
            A handle for proposing, voting and reading the result.
        """
        return cast(VoteT, self._adapt(AsyncVoteHandle(self._core, name, namespace)))

    def _adapt(self, primitive: AsyncResource) -> Any:
        """Return an async primitive in the form that this client offers."""
        return primitive
