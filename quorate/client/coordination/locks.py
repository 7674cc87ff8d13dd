"""`client.lock`, `client.semaphore`, `client.election`: for programs without an event loop.

Law: the owner is the thread. Who holds a lock gets it again at once, and a circle of threads that wait for each other,
in whichever programs, is refused when it would close.
"""

import threading
from collections.abc import Callable, Coroutine, Iterator
from types import TracebackType
from typing import Any, Generic, TypeVar

from quorate.client.coordination.acquisition import Acquisition, acquire
from quorate.client.coordination.grants import Grant, Leadership
from quorate.client.coordination.holders import PartyInfo, PrimitiveInfo, break_open, leaders, look
from quorate.client.coordination.specs import LockSpec, thread_owner
from quorate.client.core import ClientCore
from quorate.errors import LeaseLostError

T = TypeVar("T")
G = TypeVar("G", bound=Grant)
Talk = Callable[[Callable[[ClientCore], Coroutine[Any, Any, Any]]], Any]


class Lock(Generic[G]):
    """Nothing is asked before `acquire`, or before it is entered as a context manager. May be used by many threads, and
    again and again."""

    def __init__(
        self, talk: Talk, wanted: LockSpec, wait: float | None, grant: Callable[[Acquisition, Any], G]
    ) -> None:
        self._run = talk
        self._spec = wanted
        self._wait = wait
        self._make_grant = grant
        self._entered = threading.local()

    def acquire(self, wait: float | None = None) -> G:
        """Blocks until it is held. wait: in seconds, 0 for not at all; as it was made with if it is not said.

        Raises Conflict if it was not free in time (`kind` is "held"), or would never be ("deadlock", with who waits for
        whom); another QuorateError if no peer can say.
        """
        wait_s = self._wait if wait is None else wait
        owner = thread_owner()
        request: Acquisition = self._run(lambda talk: acquire(talk.sessions, self._spec, owner, wait_s))
        return self._make_grant(request, lambda work: self._run(lambda _: work()))

    def info(self) -> PrimitiveInfo:
        """Who holds it now, and who waits. Of several names the first."""
        wanted = self._spec
        told: PrimitiveInfo = self._run(
            lambda talk: look(talk.transport, wanted.kind, wanted.names[0], wanted.namespace)
        )
        return told

    def force_release(self, reason: str = "", *, fence: int | None = None) -> list[int]:
        """Take it from its holder, as an operator; it is remembered. The fences that are worth nothing any more."""
        wanted = self._spec
        told: list[int] = self._run(
            lambda talk: break_open(talk.transport, wanted.kind, wanted.names[0], wanted.namespace, fence, reason)
        )
        return told

    def __enter__(self) -> G:
        grant = self.acquire()
        if not hasattr(self._entered, "grants"):
            self._entered.grants = []
        self._entered.grants.append(grant)
        return grant

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        """Raises Lost if another may have had it before now, unless something else went wrong already."""
        try:
            self._entered.grants.pop().release()
        except LeaseLostError:
            if error is None:
                raise

    def __repr__(self) -> str:
        return f"<{self._spec.kind} {', '.join(map(repr, self._spec.names))}>"


class Election(Lock[Leadership]):
    """One of many leads. `campaign` waits until it is this one."""

    def campaign(self, wait: float | None = None) -> Leadership:
        """As `acquire`."""
        return self.acquire(wait)

    def leader(self) -> PartyInfo | None:
        """Who leads now, and what it proclaims."""
        return self.info().leader

    def observe(self) -> Iterator[PartyInfo | None]:
        """The leader now, then each new one and whatever is proclaimed; None while there is none. Endless."""
        wanted = self._spec
        opened: list[Any] = []

        async def begin(talk: ClientCore) -> None:
            opened.append(leaders(talk.transport, wanted.names[0], wanted.namespace))

        self._run(begin)
        try:
            while True:
                yield self._run(lambda _: anext(opened[0]))
        finally:
            self._run(lambda _: opened[0].aclose())
