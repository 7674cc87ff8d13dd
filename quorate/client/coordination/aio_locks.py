"""Locks, semaphores, rings, elections and memberships for `AsyncClient`.

A lock is owned by the asyncio task that acquired it.
"""

from collections.abc import AsyncGenerator, Callable
from typing import Any, Generic, TypeVar, cast

from quorate.api import locks as locks_api
from quorate.api.locks import ForceReleaseRequest, HolderInfo, PrimitiveInfo
from quorate.client.coordination.grants import AsyncGrant, AsyncLeadership
from quorate.client.coordination.holders import Holders, watch_holders
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.sessions.acquisition import Acquisition, acquire
from quorate.client.sessions.specs import LockSpec
from quorate.conversion.durations import Duration, to_seconds

T = TypeVar("T")
G = TypeVar("G", bound=AsyncGrant)


class AsyncLock(AsyncResource, Generic[G]):
    """A lock, semaphore or token ring. It is reusable, and several asyncio tasks may share it.

    As a context manager, it acquires on entry and releases on exit. The exit raises `LeaseLostError` if the lock was
    lost in between, unless the block raised an error of its own.
    """

    _grant_class: Callable[[Acquisition], Any] = AsyncGrant

    def __init__(self, core: ClientCore, spec: LockSpec, wait: float | None, owner: str = "") -> None:
        super().__init__(core)
        self._spec = spec
        self._wait = wait
        """The default number of seconds for which `acquire` waits, or None to wait indefinitely."""
        self._owner = owner
        """The name under which to hold the lock. If it is empty, each thread or asyncio task uses its own name."""
        self._entered: dict[str, list[Any]] = {}
        """The grants of each owner's `with` blocks, innermost last."""

    async def acquire(self, wait: Duration | None = None) -> G:
        """Wait until the lock is held. See `Lock.acquire`."""
        return cast(G, self._grant_class(await self._acquire(wait)))

    async def _acquire(self, wait: Duration | None) -> Acquisition:
        wait_s = self._wait if wait is None else to_seconds(wait)
        return await acquire(self._core.sessions, self._spec, self._owner or self._core.owner(), wait_s)

    async def info(self) -> PrimitiveInfo:
        """Return the current holders and waiters.

        If this object covers several lock names, the result describes the name that sorts first.
        """
        return await self._transport.call(locks_api.GET, self._spec.names[0], query=self._spec.query)

    async def force_release(self, reason: str = "", *, fence: int | None = None, immediate: bool = False) -> list[int]:
        """Take the lock away from its current holders. This requires the `operate` permission.

        The next waiter acquires the lock when the holder has released it or its lease has ended. If this object has
        several lock names, the request applies only to the first in sorted order.

        Args:
            reason: Explanation to record for operators.
            fence: Evict only the holder with this fencing token.
            immediate: Admit the next waiter at once, although the holder may still be working.

        Returns:
            The fencing tokens of the evicted holders.

        Raises:
            ConflictError: There is no matching holder.
        """
        spec = self._spec
        body = ForceReleaseRequest(fence=fence, reason=reason, immediate=immediate)
        revoked = await self._transport.call(locks_api.FORCE_RELEASE, spec.names[0], body=body, query=spec.query)
        return revoked.fences

    async def __aenter__(self) -> G:
        return self._enter(await self.acquire())

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        await self._leave().__aexit__(kind)

    def _enter(self, grant: T) -> T:
        """Record the grant of a `with` block that the caller is entering, and return it."""
        self._entered.setdefault(self._core.owner(), []).append(grant)
        return grant

    def _leave(self) -> Any:
        """Remove and return the grant of the caller's innermost `with` block."""
        owner = self._core.owner()
        *outer, grant = self._entered.pop(owner)
        if outer:
            self._entered[owner] = outer
        return grant

    def __repr__(self) -> str:
        return f"<{self._spec}>"


class AsyncElection(AsyncLock[AsyncLeadership]):
    """A leader election, created by `client.election`.

    As a context manager, it waits to become the leader on entry and resigns on exit.
    """

    _grant_class = AsyncLeadership

    async def campaign(self, wait: Duration | None = None) -> AsyncLeadership:
        """Wait until this candidate is the leader. See `Election.campaign`."""
        return await self.acquire(wait)

    async def leader(self) -> HolderInfo | None:
        """Return the current leader and its published value, or None if there is no leader."""
        return next(iter((await self.info()).holders), None)

    def observe(self) -> AsyncGenerator[HolderInfo | None, None]:
        """Watch the election.

        Returns:
            An endless iterator that yields the current leader, and then each change of the leader or its value. None
            means that there is no leader.
        """
        return watch_holders(self._transport, self._spec, lambda holders: next(iter(holders), None))


class AsyncMembership(AsyncLock[AsyncLeadership]):
    """A group of live processes, created by `client.membership`. As a context manager, it joins and then leaves."""

    _grant_class = AsyncLeadership

    async def join(self, wait: Duration | None = None) -> AsyncLeadership:
        """The async form of `Membership.join`."""
        return await self.acquire(wait)

    async def members(self) -> Holders:
        """Return the current members, in the order in which they joined."""
        return tuple((await self.info()).holders)

    def observe(self) -> AsyncGenerator[Holders, None]:
        """Watch the group.

        Returns:
            An endless iterator that yields the current members, and then the members after each join, departure or
            change of a published value.
        """
        return watch_holders(self._transport, self._spec, lambda holders: holders)
