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
    """Probes the peers on which requests wait. Not thread-safe."""

    def __init__(self, backend: Backend, send: SendToPeer) -> None:
        self._backend = backend
        self._send = send
        self._waits: dict[object, tuple[str, EndpointPool]] = {}
        """The `Backend.timeout` of each wait in progress, with its endpoint and the pool that has alternatives."""
        self._task: BackgroundTask | None = None

    def watch(self, timeout: object, endpoint: str, pool: EndpointPool) -> None:
        """Expire a `Backend.timeout` early if its endpoint freezes and the pool has another one to try."""
        if len(pool.order) > 1:
            self._waits[timeout] = endpoint, pool
            if self._task is None:
                self._task = self._backend.spawn_optional(self._run)

    def unwatch(self, timeout: object) -> None:
        self._waits.pop(timeout, None)

    async def close(self) -> None:
        if self._task is not None:
            await self._backend.cancel([self._task])

    async def _run(self) -> None:
        """Probe the endpoints of the waits that have lasted for a whole interval, until no wait is left.

        If an endpoint is frozen, it moves to the end of its pool and all waits on it time out at once, so that their
        requests are retried on another peer.
        """
        try:
            # `_waits` is checked only after the pause. If this task ended as soon as a quick request had finished,
            # `watch` could start a new thread for every request.
            while True:
                waits_before_pause = list(self._waits)
                await self._backend.sleep(PROBE_S)
                slow_endpoints = dict(self._waits[wait] for wait in waits_before_pause if wait in self._waits)
                for endpoint, pool in slow_endpoints.items():
                    if await self._is_frozen(endpoint, pool):
                        pool.mark_failed(endpoint)
                        self._expire_waits(endpoint)
                if not self._waits:
                    return
        finally:
            self._task = None

    def _expire_waits(self, frozen: str) -> None:
        for timeout, (endpoint, _) in list(self._waits.items()):
            if endpoint == frozen:
                self._backend.expire(timeout)

    async def _is_frozen(self, endpoint: str, pool: EndpointPool) -> bool:
        """Return whether an endpoint ignores a probe, although one of the next two endpoints is ready.

        The second check rules out a slow network or a cluster that is busy as a whole, where a retry would not help.
        """
        with suppress(QuorateError, OSError):
            await self._send(endpoint, build_request(LIVEZ), PROBE_S)
            return False
        candidates = pool.direct or pool.order  # `direct` lists the shard's own peers, if the client knows any.
        others = [other for other in candidates if other != endpoint]
        for other in others[:2]:
            with suppress(QuorateError, OSError):
                response = await self._send(other, build_request(READYZ), PROBE_S / 2)
                if response.is_success:
                    return True
        return False
