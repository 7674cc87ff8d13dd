"""Locks as tooz has them.

Law: the owner is this object, not a thread: what one thread acquired another may release, and whoever asks twice for an
exclusive lock is as much in its own way as everybody else.
"""

import itertools
from collections.abc import Callable

from tooz import locking, utils

from quorate.client.coordination.grants import Grant
from quorate.client.coordination.specs import lock_spec
from quorate.contrib.tooz.codec import encode_name
from quorate.contrib.tooz.heartbeat import HeartbeatClient, translate_errors
from quorate.errors import ConflictError, LeaseLostError

MAX_OWNER_LENGTH = 100
"""Of a member's name, as the owner of a lock."""

_numbers = itertools.count(1)


class QuorateLock(locking.Lock):
    """client: raises ToozError while the coordinator is not started."""

    def __init__(self, name: bytes, client: Callable[[], HeartbeatClient], namespace: str, member: str) -> None:
        super().__init__(name)
        self._client = client
        self._namespace = namespace
        self._member = member[:MAX_OWNER_LENGTH]
        self._grants: list[Grant] = []
        """More than one only of a shared lock."""

    def acquire(self, blocking: bool | float = True, shared: bool = False, timeout: float | None = None) -> bool:
        """blocking: False for `now or not at all`, a number for so many seconds."""
        does_wait, wait_s = utils.convert_blocking(blocking, timeout)
        wanted = lock_spec([encode_name(self.name)], self._namespace, 0, shared, priority=0, delay=0)
        owner = f"{self._member} #{next(_numbers)}"
        with translate_errors():
            try:
                self._grants.append(self._client().acquire(wanted, owner, wait_s if does_wait else 0))
            except ConflictError as conflict:
                if conflict.kind != "held":
                    raise
                return False
        return True

    def release(self) -> bool:
        """False: it was not held, or another may have had it before now."""
        try:
            grant = self._grants.pop()
        except IndexError:
            return False
        with translate_errors():
            try:
                grant.release()
            except LeaseLostError:
                return False
        return True

    def break_(self) -> bool:
        """Take it from whoever holds it, which is remembered."""
        with translate_errors():
            try:
                lock = self._client().lock(encode_name(self.name), namespace=self._namespace)
                return bool(lock.force_release(f"by {self._member}, through tooz"))
            except ConflictError:
                return False

    def is_still_owner(self) -> bool:
        """By this machine's own clock, without asking anybody."""
        return self.acquired and not self._grants[-1].lost

    @property
    def acquired(self) -> bool:
        return bool(self._grants)

    @property
    def fence(self) -> int:
        """Greater than that of every earlier holder: a resource can refuse whoever comes with a smaller one. 0 if it is
        not held."""
        return self._grants[-1].fence if self._grants else 0
