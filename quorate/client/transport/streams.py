"""Iterators over paginated lists and event streams."""

import warnings
from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from typing import Generic, Protocol, TypeVar

from quorate.errors import IncompleteListWarning


class HasCursor(Protocol):
    """A page of a list response."""

    cursor: str | None


T = TypeVar("T")
PageT = TypeVar("PageT", bound=HasCursor)


class AsyncStream(AsyncIterator[T]):
    """An async iterator over items that arrive in batches. It sends no request before the first iteration.

    Attributes:
        batches: The underlying batches. The blocking client reads these, which is cheaper than one call per item.
    """

    def __init__(self, batches: AsyncIterator[Sequence[T]]) -> None:
        self.batches = batches
        self._buffer: deque[T] = deque()

    async def __anext__(self) -> T:
        while not self._buffer:
            self._buffer.extend(await anext(self.batches))
        return self._buffer.popleft()

    async def aclose(self) -> None:
        """Close the stream's connection, if it has one."""
        if isinstance(self.batches, AsyncGenerator):
            await self.batches.aclose()


class Paginator(AsyncIterator[Sequence[T]], Generic[PageT, T]):
    """Follows the cursor of a list endpoint. It holds no connection between pages and needs no cleanup."""

    def __init__(self, fetch: Callable[[str | None], Awaitable[PageT]], items: Callable[[PageT], Sequence[T]]) -> None:
        self._fetch = fetch
        self._items = items
        self._cursor: str | None = None
        self._is_exhausted = False
        self._reported_shards: set[str] = set()

    async def __anext__(self) -> Sequence[T]:
        if self._is_exhausted:
            raise StopAsyncIteration
        page = await self._fetch(self._cursor)
        shards = getattr(page, "unreachable_shards", None) or {}
        if shards.keys() - self._reported_shards:
            self._reported_shards.update(shards)
            warnings.warn(IncompleteListWarning(shards), stacklevel=1)
        self._cursor, self._is_exhausted = page.cursor, not page.cursor
        return self._items(page)


async def collect(stream: AsyncStream[T], limit: int | None = None) -> list[T]:
    """Read a finite stream into a list, stopping after `limit` items."""
    items: list[T] = []
    async for batch in stream.batches:
        items += batch
        if limit is not None and len(items) >= limit:
            break
    return items[:limit]
