"""The tooz lock interface.

A held lock belongs to the Python object that acquired it, not to a thread. Any thread may therefore release it, and an
exclusive lock is not reentrant.
"""

import contextlib
import itertools
from collections.abc import Callable

from tooz import locking, utils

from quorate.client.coordination.grants import Grant
from quorate.contrib.tooz.codec import encode_name
from quorate.contrib.tooz.heartbeat import HeartbeatClient, release_grant, translate_errors
from quorate.errors import ConflictError

MAX_OWNER_LENGTH = 100

_numbers = itertools.count(1)


class QuorateLock(locking.Lock):
    """A tooz lock that is backed by a Quorate lock.

    Acquiring it raises `ToozError` unless the coordinator is started.
    """

    def __init__(self, name: bytes, client: Callable[[], HeartbeatClient], member: str) -> None:
        super().__init__(name)
        self._client = client
        self._member = member[:MAX_OWNER_LENGTH]
        self._grants: list[Grant] = []
        """The acquisitions that this object has not released yet. Only a shared lock can have more than one."""

    def acquire(self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None) -> bool:
        """Acquire the lock and return whether that succeeded. `blocking` may be a boolean or a timeout in seconds."""
        does_wait, wait_s = utils.convert_blocking(blocking, timeout)
        name = encode_name(self.name)
        owner = f"{self._member} #{next(_numbers)}"
        if grant := self._client().try_acquire("lock", name, owner, wait_s if does_wait else 0, shared=shared):
            self._grants.append(grant)
        return grant is not None

    def release(self) -> bool:
        """Release the lock. Return False if it was not held or its lease had been lost."""
        try:
            grant = self._grants.pop()
        except IndexError:
            return False
        return release_grant(grant)

    def break_(self) -> bool:
        """Force the current holder to release the lock, and return whether there was one."""
        client = self._client()
        with translate_errors(), contextlib.suppress(ConflictError):
            lock = client.lock(encode_name(self.name), namespace=client.namespace)
            return bool(lock.force_release(f"by {self._member}, through tooz", immediate=True))
        return False

    def is_still_owner(self) -> bool:
        """Return whether the lease is still valid according to the local clock."""
        return self.acquired and not self._grants[-1].lost

    @property
    def acquired(self) -> bool:
        return bool(self._grants)

    @property
    def fence(self) -> int:
        """The fencing token, which is greater than that of every earlier holder, or 0 if the lock is not held."""
        return self._grants[-1].fence if self._grants else 0
