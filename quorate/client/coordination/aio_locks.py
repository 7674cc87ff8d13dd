"""`AsyncClient.lock` and its like.

Law: as in `locks`, with the asyncio task as the owner; what blocks there is awaited here.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from types import TracebackType
from typing import Generic, TypeVar

from quorate.client.coordination.acquisition import Acquisition, acquire
from quorate.client.coordination.grants import AsyncGrant, AsyncLeadership
from quorate.client.coordination.holders import PartyInfo, PrimitiveInfo, break_open, leaders, look
from quorate.client.coordination.specs import LockSpec, task_owner
from quorate.client.core import ClientCore
from quorate.errors import LeaseLostError

G = TypeVar("G", bound=AsyncGrant)


class AsyncLock(Generic[G]):
    """Nothing is asked before `acquire`, or before it is entered as a context manager. May be used by many tasks, and
    again and again."""

    def __init__(
        self, talk: ClientCore, wanted: LockSpec, wait: float | None, grant: Callable[[Acquisition], G]
    ) -> None:
        self._core = talk
        self._spec = wanted
        self._wait = wait
        self._make_grant = grant
        self._entered: dict[str, list[G]] = {}

    async def acquire(self, wait: float | None = None) -> G:
        """Until it is held. wait: in seconds, 0 for not at all; as it was made with if it is not said.

        Raises Conflict if it was not free in time (`kind` is "held"), or would never be ("deadlock", with who waits for
        whom); another QuorateError if no peer can say.
        """
        wait_s = self._wait if wait is None else wait
        return self._make_grant(await acquire(self._core.sessions, self._spec, task_owner(), wait_s))

    async def info(self) -> PrimitiveInfo:
        """Who holds it now, and who waits. Of several names the first."""
        return await look(self._core.transport, self._spec.kind, self._spec.names[0], self._spec.namespace)

    async def force_release(self, reason: str = "", *, fence: int | None = None) -> list[int]:
        """Take it from its holder, as an operator; it is remembered. The fences that are worth nothing any more."""
        wanted = self._spec
        return await break_open(self._core.transport, wanted.kind, wanted.names[0], wanted.namespace, fence, reason)

    async def __aenter__(self) -> G:
        grant = await self.acquire()
        self._entered.setdefault(task_owner(), []).append(grant)
        return grant

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raises Lost if another may have had it before now, unless something else went wrong already."""
        owner = task_owner()
        grants = self._entered[owner]
        grant = grants.pop()
        if not grants:
            del self._entered[owner]
        try:
            # Whoever is cancelled meanwhile lets go all the same.
            await asyncio.shield(grant.release())
        except LeaseLostError:
            if error is None:
                raise

    def __repr__(self) -> str:
        return f"<{self._spec.kind} {', '.join(map(repr, self._spec.names))}>"


class AsyncElection(AsyncLock[AsyncLeadership]):
    """One of many leads. `campaign` waits until it is this one."""

    async def campaign(self, wait: float | None = None) -> AsyncLeadership:
        """As `acquire`."""
        return await self.acquire(wait)

    async def leader(self) -> PartyInfo | None:
        """Who leads now, and what it proclaims."""
        return (await self.info()).leader

    async def observe(self) -> AsyncIterator[PartyInfo | None]:
        """The leader now, then each new one and whatever is proclaimed; None while there is none. Endless."""
        stream = leaders(self._core.transport, self._spec.names[0], self._spec.namespace)
        try:
            async for leader in stream:
                yield leader
        finally:
            await stream.aclose()
