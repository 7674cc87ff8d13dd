"""What both clients list, page by page: the same names with the same meanings.

Law: nothing is asked of the cluster before the first is looked at. What `Client` gives is gone through with `for`, what
`AsyncClient` gives with `async for`.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, Generic, TypeVar

from quorate.client.coordination import arrivals, ballots, holders
from quorate.client.coordination.arrivals import BarrierKind
from quorate.client.coordination.specs import DEFAULT_NAMESPACE, LockKind
from quorate.client.core import ClientCore

P = TypeVar("P")
G = TypeVar("G")
V = TypeVar("V")

AskPage = Callable[[str, ClientCore], Coroutine[Any, Any, tuple[Sequence[Any], str]]]
"""(cursor, talk) -> (a page, the cursor of the next); "": of the first, and that there is no next."""


class Listed(ABC, Generic[P, G, V]):
    """Of locks and their like, barriers and latches, and votes, one kind of iterator each."""

    def locks(self, prefix: str = "", *, kind: LockKind = "lock", namespace: str = DEFAULT_NAMESPACE) -> P:
        """Those in use, by name, fetched page by page."""
        found: P = self._pages(lambda cursor, talk: holders.page_of(talk.transport, kind, prefix, namespace, cursor))
        return found

    def barriers(self, prefix: str = "", *, kind: BarrierKind = "barrier", namespace: str = DEFAULT_NAMESPACE) -> G:
        """Barriers, or latches, in use, by name, fetched page by page."""
        found: G = self._pages(lambda cursor, talk: arrivals.page_of(talk.transport, kind, prefix, namespace, cursor))
        return found

    def votes(self, prefix: str = "", *, namespace: str = DEFAULT_NAMESPACE) -> V:
        """Those that are open or remembered, by name, fetched page by page."""
        found: V = self._pages(lambda cursor, talk: ballots.page_of(talk.transport, prefix, namespace, cursor))
        return found

    @abstractmethod
    def _pages(self, ask: AskPage) -> Any:
        """What stands on all of them."""
