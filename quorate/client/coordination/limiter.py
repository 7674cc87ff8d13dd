"""Cluster-wide rate limiters.

A caller reserves permits and then waits until the rate limit allows it to use them. The reservation is replicated, so
it stays valid if a peer fails during the wait.
"""

from quorate.api import limiters as limiters_api
from quorate.api.limiters import RateLimitRequest
from quorate.client.core import AsyncResource, ClientCore
from quorate.client.sessions.specs import LimiterSpec
from quorate.conversion.durations import Duration, to_seconds


class AsyncRateLimiter(AsyncResource):
    """A rate limiter shared by all clients, created by `client.limiter`."""

    def __init__(self, core: ClientCore, spec: LimiterSpec) -> None:
        super().__init__(core)
        self._spec = spec

    async def acquire(self, count: int = 1, *, wait: Duration = 300.0) -> None:
        """Wait until the rate limit allows `count` more operations.

        Args:
            count: Number of permits to acquire.
            wait: Longest acceptable wait, in seconds.

        Raises:
            ConflictError: The wait would exceed `wait`. This is raised immediately.
        """
        wait = to_seconds(wait)
        spec = self._spec
        body = RateLimitRequest(spec.rate, spec.per, spec.burst, count, wait)
        await self._transport.call(
            limiters_api.ACQUIRE,
            spec.name,
            body=body,
            query={"namespace": spec.namespace},
            key=self._backend.new_key(),
            wait_s=wait,
        )
