"""Locks, semaphores, rings, elections and memberships for `Client`.

A lock is owned by the thread or greenlet that acquired it.
"""

from typing import Any, Generic, TypeVar, cast

from quorate.client.coordination.aio_locks import AsyncElection, AsyncLock, AsyncMembership
from quorate.client.coordination.grants import Grant, Leadership
from quorate.client.runner import BlockingWrapper, blocking, iterating
from quorate.conversion.durations import Duration

G = TypeVar("G", bound=Grant)


class Lock(BlockingWrapper[Any], Generic[G]):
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
        acquisition = self._runner.run(lambda _: self._target._acquire(wait))
        return cast(G, self._grant_class(acquisition, self._runner))

    info = blocking(AsyncLock.info)

    force_release = blocking(AsyncLock.force_release)

    def __enter__(self) -> G:
        return cast(G, self._target._enter(self.acquire()))

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._target._leave().__exit__(kind)


class Election(Lock[Leadership]):
    """A leader election, created by `client.election`.

    As a context manager, it waits to become the leader on entry and resigns on exit.
    """

    _grant_class = Leadership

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

    leader = blocking(AsyncElection.leader)

    observe = iterating(AsyncElection.observe)


class Membership(Lock[Leadership]):
    """A group of live processes, created by `client.membership`. As a context manager, it joins and then leaves."""

    _grant_class = Leadership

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

    members = blocking(AsyncMembership.members)

    observe = iterating(AsyncMembership.observe)
