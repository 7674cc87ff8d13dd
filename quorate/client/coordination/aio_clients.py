"""What `AsyncClient` offers beside tasks."""

from collections.abc import AsyncIterator
from typing import Any

from quorate.client.coordination.aio_barriers import AsyncBarrier, AsyncLatch
from quorate.client.coordination.aio_locks import AsyncElection, AsyncLock
from quorate.client.coordination.arrivals import BarrierSpec, GatheringInfo
from quorate.client.coordination.ballots import VoteInfo
from quorate.client.coordination.factories import CoordinationFactories
from quorate.client.coordination.grants import AsyncGrant, AsyncLeadership
from quorate.client.coordination.holders import PrimitiveInfo
from quorate.client.coordination.limiter import AsyncRateLimiter, LimiterSpec
from quorate.client.coordination.listed import AskPage, Listed
from quorate.client.coordination.membership import AsyncMembership
from quorate.client.coordination.specs import LockSpec
from quorate.client.coordination.votes import AsyncVoteHandle
from quorate.client.core import ClientCore


class AsyncCoordinating(
    CoordinationFactories[
        AsyncLock[AsyncGrant],
        AsyncElection,
        AsyncBarrier,
        AsyncLatch,
        AsyncMembership,
        AsyncRateLimiter,
        AsyncVoteHandle,
    ],
    Listed[AsyncIterator[PrimitiveInfo], AsyncIterator[GatheringInfo], AsyncIterator[VoteInfo]],
):
    """As `Coordinating`; what blocks there is awaited here."""

    _core: ClientCore

    def _make_lock(self, wanted: LockSpec, wait: float | None) -> AsyncLock[AsyncGrant]:
        return AsyncLock(self._core, wanted, wait, AsyncGrant)

    def _make_election(self, wanted: LockSpec, wait: float | None) -> AsyncElection:
        return AsyncElection(self._core, wanted, wait, AsyncLeadership)

    def _make_barrier(self, gate: BarrierSpec, party: str, timeout: float) -> AsyncBarrier:
        return AsyncBarrier(self._core, gate, party, timeout)

    def _make_latch(self, gate: BarrierSpec) -> AsyncLatch:
        return AsyncLatch(self._core, gate)

    def _make_membership(self, wanted: LockSpec, member: str) -> AsyncMembership:
        return AsyncMembership(self._core, wanted, member)

    def _make_limiter(self, rate: LimiterSpec) -> AsyncRateLimiter:
        return AsyncRateLimiter(self._core, rate)

    def _make_vote(self, name: str, namespace: str) -> AsyncVoteHandle:
        return AsyncVoteHandle(self._core, name, namespace)

    async def _pages(self, ask: AskPage) -> AsyncIterator[Any]:
        cursor = ""
        while True:
            page, cursor = await ask(cursor, self._core)
            for one in page:
                yield one
            if not cursor:
                return
