"""A client whose session is renewed only by explicit heartbeats.

Background renewal would keep the locks of a hung application alive. tooz expects them to expire instead.
"""

import contextlib
import math
from collections.abc import Iterator, Mapping
from typing import Any

from tooz import ToozError
from tooz.coordination import OperationTimedOut, ToozConnectionError

from quorate.client.coordination.grants import Grant, Leadership
from quorate.client.sessions.acquisition import acquire
from quorate.client.sessions.session import KeepaliveSession
from quorate.client.sessions.specs import lock_spec
from quorate.client.sync import Client
from quorate.errors import (
    ConflictError,
    ConnectError,
    LeaseLostError,
    NoQuorumError,
    NotFoundError,
    OutcomeUnknownError,
    QuorateError,
)
from quorate.platforms import boottime_s
from quorate.scheduling.model.limits import PrimitiveKind

MANUAL_RENEWAL = math.inf
RENEW_BELOW_TTL_FRACTION = 9 / 10
"""Before acquiring a lock, the client renews its session if less than this fraction of the TTL remains."""


class HeartbeatClient(Client):
    """A client whose session expires `ttl_s` seconds after the last heartbeat."""

    def __init__(self, endpoints: str | None, ttl_s: float, namespace: str, credentials: Mapping[str, Any]) -> None:
        super().__init__(endpoints, **credentials)
        self.ttl_s = ttl_s
        self.namespace = namespace
        try:  # Opening the session also verifies that the cluster is reachable.
            self._session = self._renew(ttl_s * RENEW_BELOW_TTL_FRACTION)
            """The session that the last heartbeat renewed."""
        except BaseException:
            self.close()
            raise

    def heartbeat(self) -> bool:
        """Renew the session and return True.

        If it has expired and its locks are lost, open a new one and return False.
        """
        before = self._session
        self._session = self._renew(math.inf)
        return self._session is before

    def acquire(self, kind: PrimitiveKind, name: str, owner: str, wait_s: float | None, **options: Any) -> Leadership:
        """Acquire a lock, or raise `ConflictError` after `wait_s` seconds (None: no limit)."""
        spec = lock_spec(kind, [name], self.namespace, self.ttl_s, **options)._replace(renew_interval_s=MANUAL_RENEWAL)
        self._renew(self.ttl_s * RENEW_BELOW_TTL_FRACTION)
        return Leadership(self._runner.run(lambda core: acquire(core.sessions, spec, owner, wait_s)), self._runner)

    def try_acquire(self, *args: Any, **options: Any) -> Leadership | None:
        """Like `acquire`, but return None if the lock is held, and raise the errors of tooz."""
        with translate_errors():
            try:
                return self.acquire(*args, **options)
            except ConflictError as conflict:
                if conflict.kind != "held":
                    raise
        return None

    def _renew(self, min_remaining_s: float) -> KeepaliveSession:
        """Return a live session, renewing it if less than `min_remaining_s` of its lease remains."""
        while True:
            session = self._runner.run(lambda core: core.sessions.get(self.ttl_s, MANUAL_RENEWAL, (), self.namespace))
            with contextlib.suppress(NotFoundError):
                if session.trusted_until < boottime_s() + min_remaining_s:
                    self._runner.run(lambda _: session.renew())  # noqa: B023  # It runs at once.
                return session


@contextlib.contextmanager
def translate_errors() -> Iterator[None]:
    """Convert Quorate exceptions to their tooz equivalents."""
    try:
        yield
    except (ConnectError, NoQuorumError) as error:
        raise ToozConnectionError(str(error), cause=error) from error
    except OutcomeUnknownError as error:
        raise OperationTimedOut(str(error), cause=error) from error
    except (QuorateError, ValueError) as error:
        raise ToozError(str(error), cause=error) from error


def release_grant(grant: Grant) -> bool:
    """Release a lock, and return False if it had been lost."""
    with translate_errors(), contextlib.suppress(LeaseLostError):
        grant.release()
        return True
    return False
