"""`client.membership`: who is there, and who of them is responsible for what.

Law: a member is there from its join until it leaves or its session ends, and each departure is told once. All who see
the same members agree on who is responsible for a key, without a word between them.
"""

from collections.abc import AsyncGenerator, Iterator, Sequence

from quorate.client.coordination.acquisition import Acquisition, acquire
from quorate.client.coordination.aio_locks import AsyncLock
from quorate.client.coordination.grants import AsyncLeadership, Leadership
from quorate.client.coordination.holders import PartyInfo, holders
from quorate.client.coordination.locks import Lock, Talk
from quorate.client.coordination.specs import LockSpec, task_owner, thread_owner
from quorate.client.core import ClientCore
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.affinity import affinity

Members = tuple[PartyInfo, ...]
"""Those who have been there longest first."""


def owner_of(key: str, members: Sequence[PartyInfo]) -> PartyInfo | None:
    """Who of them takes care of `key`; None if nobody is there. When one comes or goes only its own keys move
    (rendezvous hashing: Thaler and Ravishankar, 1998). By their names: whoever comes back under his gets his keys back.
    """
    return max(members, key=lambda member: (affinity(TaskId(key), member.owner), member.owner), default=None)


class Membership(Lock[Leadership]):
    """`with client.membership("workers", value={"host": "a"}):` is a member as long as the block runs."""

    def __init__(self, talk: Talk, wanted: LockSpec, member: str) -> None:
        super().__init__(talk, wanted, 0, Leadership)
        self._member = member

    def acquire(self, wait: float | None = None) -> Leadership:
        """Join. Raises Conflict when as many are there as may be."""
        owner = self._member or thread_owner()
        request: Acquisition = self._run(lambda talk: acquire(talk.sessions, self._spec, owner, wait or 0))
        return self._make_grant(request, lambda work: self._run(lambda _: work()))

    join = acquire

    def members(self) -> Members:
        return self.info().holders

    def observe(self) -> Iterator[Members]:
        """The members now, and again after each join, departure and change of what one says. Endless."""
        wanted = self._spec
        opened: list[AsyncGenerator[Members, None]] = []

        async def begin(talk: ClientCore) -> None:
            opened.append(holders(talk.transport, "membership", wanted.names[0], wanted.namespace))

        self._run(begin)
        try:
            while True:
                yield self._run(lambda _: anext(opened[0]))
        finally:
            self._run(lambda _: opened[0].aclose())


class AsyncMembership(AsyncLock[AsyncLeadership]):
    """As `Membership`; what blocks there is awaited here."""

    def __init__(self, talk: ClientCore, wanted: LockSpec, member: str) -> None:
        super().__init__(talk, wanted, 0, AsyncLeadership)
        self._member = member

    async def acquire(self, wait: float | None = None) -> AsyncLeadership:
        """Join. Raises Conflict when as many are there as may be."""
        return self._make_grant(await acquire(self._core.sessions, self._spec, self._member or task_owner(), wait or 0))

    join = acquire

    async def members(self) -> Members:
        return (await self.info()).holders

    async def observe(self) -> AsyncGenerator[Members, None]:
        """The members now, and again after each join, departure and change of what one says. Endless."""
        stream = holders(self._core.transport, "membership", self._spec.names[0], self._spec.namespace)
        try:
            async for members in stream:
                yield members
        finally:
            await stream.aclose()
