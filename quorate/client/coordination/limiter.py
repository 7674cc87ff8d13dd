"""Cluster-wide rate limiters.

A caller reserves permits and then waits until the rate limit allows it to use them. The reservation is replicated, so
it stays valid if a peer fails during the wait.
"""

from msgspec.structs import replace

from quorate.api import limiters as limiters_api
from quorate.api.limiters import RateLimitRequest
from quorate.client.core import AsyncResource, ClientCore
from quorate.conversion.durations import Duration, to_seconds


class AsyncRateLimiter(AsyncResource):
    """A rate limiter shared by all clients, created by `client.limiter`."""

    def __init__(self, core: ClientCore, name: str, namespace: str, limit: RateLimitRequest) -> None:
        super().__init__(core)
        self._name = name
        self._query = {"namespace": namespace}
        self._limit = limit

    async def acquire(self, count: int = 1, *, wait: Duration = 300.0) -> None:
        """Wait until the rate limit allows `count` more operations.

        Args:
            count: Number of permits to acquire.
            wait: Longest acceptable wait, in seconds.

        Raises:
            ConflictError: The wait would exceed `wait`. This is raised immediately.
        """
        wait = to_seconds(wait)
        body, key = replace(self._limit, count=count, wait=wait), self._backend.new_key()
        await self._transport.call(limiters_api.ACQUIRE, self._name, body=body, query=self._query, key=key, wait_s=wait)
