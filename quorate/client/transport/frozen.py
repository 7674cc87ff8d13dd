"""End the requests that wait for a frozen peer, which its connections cannot distinguish from a slow task.

Invariants:
- Only a request that has waited for `PROBE_S` causes a probe, and all requests to one peer share that probe.
- A request is ended only if its peer ignores a probe, and another peer then quickly reports that it is ready. A slow
  network or a cluster that is busy as a whole therefore does not cause retries.
"""

from contextlib import suppress

from quorate.api.cluster import LIVEZ, READYZ
from quorate.client.protocol.failover import EndpointPool
from quorate.client.protocol.messages import build_request
from quorate.client.transport.backend import Backend, BackgroundTask
from quorate.client.transport.discovery import SendToPeer
from quorate.errors import QuorateError

PROBE_S = 1.0
"""The interval between probes, and their timeout."""


class FrozenPeerDetector:
    """Probes the peers on which requests wait. Not thread-safe.

    Attributes:
        waits: The `Backend.timeout` of each wait in progress, with its endpoint and the pool that has alternatives.
        task: The background task, which a caller starts after it has added a wait.
    """

    def __init__(self, backend: Backend, send: SendToPeer) -> None:
        self._backend = backend
        self._send = send
        self.waits: dict[object, tuple[str, EndpointPool]] = {}
        self.task: BackgroundTask | None = None

    def start(self) -> None:
        self.task = self._backend.spawn_optional(self._run)

    async def close(self) -> None:
        if self.task is not None:
            await self._backend.cancel([self.task])

    async def _run(self) -> None:
        try:
            while True:  # The first pause is unconditional, or each quick request could start another thread.
                earlier = list(self.waits)
                await self._backend.sleep(PROBE_S)
                for endpoint, pool in dict(self.waits[wait] for wait in earlier if wait in self.waits).items():
                    if await self._is_frozen(endpoint, pool):
                        pool.mark_failed(endpoint)
                        for wait in [wait for wait, (waited, _) in self.waits.items() if waited == endpoint]:
                            self._backend.expire(wait)
                if not self.waits:
                    return
        finally:
            self.task = None

    async def _is_frozen(self, endpoint: str, pool: EndpointPool) -> bool:
        with suppress(QuorateError, OSError):
            await self._send(endpoint, build_request(LIVEZ), PROBE_S)
            return False
        for other in [other for other in pool.direct or pool.order if other != endpoint][:2]:
            with suppress(QuorateError, OSError):
                if (await self._send(other, build_request(READYZ), PROBE_S / 2)).is_success:
                    return True
        return False
