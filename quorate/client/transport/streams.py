"""Iterators over paginated lists and event streams."""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from typing import TypeVar

T = TypeVar("T")


class AsyncStream(AsyncIterator[T]):
    """An async iterator over items that arrive in batches. It sends no request before the first iteration.

    Attributes:
        batches: The underlying batches. The blocking client reads these, which is cheaper than one call per item.
    """

    def __init__(self, batches: AsyncGenerator[Sequence[T], None]) -> None:
        self.batches = batches
        self._buffer: deque[T] = deque()

    async def __anext__(self) -> T:
        while not self._buffer:
            self._buffer.extend(await anext(self.batches))
        return self._buffer.popleft()

    async def aclose(self) -> None:
        """Close the stream's connection, if it has one."""
        await self.batches.aclose()


async def collect(stream: AsyncStream[T], limit: int | None = None) -> list[T]:
    """Read a finite stream into a list, stopping after `limit` items."""
    items: list[T] = []
    async for batch in stream.batches:
        items += batch
        if limit is not None and len(items) >= limit:
            break
    return items[:limit]
