"""What `Client` offers beside tasks."""

from abc import abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from functools import partial
from typing import Any, TypeVar

from quorate.client.coordination.arrivals import BarrierSpec, GatheringInfo
from quorate.client.coordination.ballots import VoteInfo
from quorate.client.coordination.barriers import Barrier, Latch
from quorate.client.coordination.factories import CoordinationFactories
from quorate.client.coordination.grants import Grant, Leadership
from quorate.client.coordination.holders import PrimitiveInfo
from quorate.client.coordination.limiter import LimiterSpec, RateLimiter
from quorate.client.coordination.listed import AskPage, Listed
from quorate.client.coordination.locks import Election, Lock
from quorate.client.coordination.membership import Membership
from quorate.client.coordination.specs import LockSpec
from quorate.client.coordination.votes import VoteHandle
from quorate.client.core import ClientCore

T = TypeVar("T")


class Coordinating(
    CoordinationFactories[Lock[Grant], Election, Barrier, Latch, Membership, RateLimiter, VoteHandle],
    Listed[Iterator[PrimitiveInfo], Iterator[GatheringInfo], Iterator[VoteInfo]],
):
    @abstractmethod
    def _run(self, call: Callable[[ClientCore], Coroutine[Any, Any, T]]) -> T:
        """Blocks until it is done."""

    def _make_lock(self, wanted: LockSpec, wait: float | None) -> Lock[Grant]:
        return Lock(self._run, wanted, wait, Grant)

    def _make_election(self, wanted: LockSpec, wait: float | None) -> Election:
        return Election(self._run, wanted, wait, Leadership)

    def _make_barrier(self, gate: BarrierSpec, party: str, timeout: float) -> Barrier:
        return Barrier(self._run, gate, party, timeout)

    def _make_latch(self, gate: BarrierSpec) -> Latch:
        return Latch(self._run, gate)

    def _make_membership(self, wanted: LockSpec, member: str) -> Membership:
        return Membership(self._run, wanted, member)

    def _make_limiter(self, rate: LimiterSpec) -> RateLimiter:
        return RateLimiter(self._run, rate)

    def _make_vote(self, name: str, namespace: str) -> VoteHandle:
        return VoteHandle(self._run, name, namespace)

    def _pages(self, ask: AskPage) -> Iterator[Any]:
        cursor = ""
        while True:
            page, cursor = self._run(partial(ask, cursor))
            yield from page
            if not cursor:
                return
