"""Locks, semaphores, rings, elections and memberships for `Client`.

A lock is owned by the thread or greenlet that acquired it.
"""

from collections.abc import Iterator
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from quorate.api.locks import HolderInfo, PrimitiveInfo
from quorate.client.coordination.aio_locks import AsyncElection, AsyncLock, AsyncMembership
from quorate.client.coordination.grants import Grant, Leadership
from quorate.client.coordination.holders import Holders
from quorate.client.runner import BlockingWrapper
from quorate.conversion.durations import Duration

G = TypeVar("G", bound=Grant)


class Lock(BlockingWrapper[AsyncLock[Any]], Generic[G]):
    """A lock, semaphore or token ring. It is reusable, and several threads may share it.

    As a context manager, it acquires on entry and releases on exit. The exit raises `LeaseLostError` if the lock was
    lost in between, unless the block raised an error of its own.
    """

    _grant_class: type[Grant] = Grant

    def acquire(self, wait: Duration | None = None) -> G:
        """Wait until the lock is held.

        Args:
            wait: Seconds to wait, or 0 to fail immediately. Defaults to the value that this object was created with.

        Returns:
            An object that represents the held lock and carries its fencing token.

        Raises:
            ConflictError: The wait timed out (`kind` is "held") or would deadlock (`kind` is "deadlock").
        """
        return cast(G, self._grant_class(self._call(lambda lock: lock._acquire(wait)), self._runner))

    def info(self) -> PrimitiveInfo:
        """Return the current holders and waiters.

        If this object covers several lock names, the result describes the name that sorts first.
        """
        return self._call(lambda lock: lock.info())

    def force_release(self, reason: str = "", *, fence: int | None = None, immediate: bool = False) -> list[int]:
        """Take the lock away from its current holders. This requires the `operate` permission.

        The next waiter acquires the lock when the holder has released it or its lease has ended.

        Args:
            reason: Explanation to record for operators.
            fence: Evict only the holder with this fencing token.
            immediate: Admit the next waiter at once, although the holder may still be working.

        Returns:
            The fencing tokens of the evicted holders.

        Raises:
            ConflictError: There is no matching holder.
        """
        return self._call(lambda lock: lock.force_release(reason, fence=fence, immediate=immediate))

    def __enter__(self) -> G:
        return self._target._enter(self.acquire())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        with self._target._leave(error) as grant:
            grant.release()

    def __repr__(self) -> str:
        return repr(self._target)


class Election(Lock[Leadership]):
    """A leader election, created by `client.election`.

    As a context manager, it waits to become the leader on entry and resigns on exit.
    """

    _grant_class = Leadership
    _target: AsyncElection

    def campaign(self, wait: Duration | None = None) -> Leadership:
        """Wait until this candidate is the leader.

        Args:
            wait: Seconds to wait, or 0 to fail immediately. Defaults to the value that this object was created with.

        Returns:
            The leadership. Release it to resign.

        Raises:
            ConflictError: Another candidate was still the leader when the wait ended (`kind` is "held").
        """
        return self.acquire(wait)

    def leader(self) -> HolderInfo | None:
        """Return the current leader and its published value, or None if there is no leader."""
        return next(iter(self.info().holders), None)

    def observe(self) -> Iterator[HolderInfo | None]:
        """Watch the election.

        Returns:
            An endless iterator that yields the current leader, and then each change of the leader or its value. None
            means that there is no leader.
        """
        return self._runner.iterate(self._target.observe())


class Membership(Lock[Leadership]):
    """A group of live processes, created by `client.membership`. As a context manager, it joins and then leaves."""

    _grant_class = Leadership
    _target: AsyncMembership

    def join(self, wait: Duration | None = None) -> Leadership:
        """Join the group. The membership lasts until it is released or the client's session ends.

        Args:
            wait: Seconds to wait if the group is full. Defaults to 0.

        Returns:
            An object that represents the membership. Release it to leave the group.

        Raises:
            ConflictError: The group is full.
        """
        return self.acquire(wait)

    def members(self) -> Holders:
        """Return the current members, in the order in which they joined."""
        return tuple(self.info().holders)

    def observe(self) -> Iterator[Holders]:
        """Watch the group.

        Returns:
            An endless iterator that yields the current members, and then the members after each join, departure or
            change of a published value.
        """
        return self._runner.iterate(self._target.observe())
