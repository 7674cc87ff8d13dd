"""A client that lives by its heartbeats.

Law: what it holds is kept as long as the program says that it works, not as long as the process is there: the others
notice a program that hangs.
"""

import contextlib
import math
from collections.abc import Iterator, Mapping
from typing import Any

from tooz import ToozError
from tooz.coordination import OperationTimedOut, ToozConnectionError

from quorate.client.coordination.acquisition import Acquisition, acquire
from quorate.client.coordination.grants import Leadership
from quorate.client.coordination.session import KeepaliveSession, boottime_s
from quorate.client.coordination.specs import LockSpec
from quorate.client.core import ClientCore
from quorate.client.sync import Client
from quorate.errors import ConnectError, NoQuorumError, NotFoundError, OutcomeUnknownError, QuorateError

MANUAL_RENEWAL = math.inf
RENEW_BELOW_TTL_FRACTION = 9 / 10
"""Of the TTL: with less left of it, whoever takes something says with it that he is there."""


class HeartbeatClient(Client):
    """ttl_s: without a heartbeat it is given up after so many seconds. access: as `Client` takes it."""

    def __init__(self, endpoints: str | None, ttl_s: float, access: Mapping[str, Any]) -> None:
        super().__init__(endpoints, **access)
        self.ttl_s = ttl_s
        self._session: KeepaliveSession | None = None
        """At the last heartbeat."""

    def open_session(self) -> None:
        """Raises QuorateError."""
        self._session = self._run(lambda talk: self._ensure_session(talk, self.ttl_s * RENEW_BELOW_TTL_FRACTION))

    def heartbeat(self) -> bool:
        """Whether it was alive since the last one. If not, all that it held then is gone. Raises QuorateError."""
        before, self._session = self._session, self._run(lambda talk: self._ensure_session(talk, math.inf))
        return self._session is before

    def acquire(self, wanted: LockSpec, owner: str, wait_s: float | None) -> Leadership:
        """wait_s: None for as long as it takes. Raises Conflict if it was not free in time; another QuorateError."""
        request = self._run(lambda talk: self._acquire(talk, wanted, owner, wait_s))
        return Leadership(request, lambda work: self._run(lambda _: work()))

    async def _acquire(self, talk: ClientCore, wanted: LockSpec, owner: str, wait_s: float | None) -> Acquisition:
        await self._ensure_session(talk, self.ttl_s * RENEW_BELOW_TTL_FRACTION)
        return await acquire(
            talk.sessions, wanted._replace(ttl_s=self.ttl_s, renew_interval_s=MANUAL_RENEWAL), owner, wait_s
        )

    async def _ensure_session(self, talk: ClientCore, left_s: float) -> KeepaliveSession:
        """Its session, renewed if it is trusted for less than `left_s`; a new one if that has ended."""
        while True:
            sign = await talk.sessions.get(self.ttl_s, MANUAL_RENEWAL)
            with contextlib.suppress(NotFoundError):
                if sign.trusted_until < boottime_s() + left_s:
                    await sign.renew()
                return sign


@contextlib.contextmanager
def translate_errors() -> Iterator[None]:
    """What goes wrong with a cluster, in the words of tooz."""
    try:
        yield
    except (ConnectError, NoQuorumError) as error:
        raise ToozConnectionError(str(error), cause=error) from error
    except OutcomeUnknownError as error:
        raise OperationTimedOut(str(error), cause=error) from error
    except (QuorateError, ValueError) as error:
        raise ToozError(str(error), cause=error) from error
