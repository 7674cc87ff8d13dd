"""The only port of a temporary peer, which serves its probes and metrics without credentials.

Invariant: the port outlasts each membership, so a worker stays alive for its supervisor while it waits for the voters.
"""

from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from aiohttp import web
from prometheus_client import CollectorRegistry
from prometheus_client.exposition import choose_encoder

from quorate.api.cluster import LIVEZ, METRICS, READYZ
from quorate.consensus.status import ReadinessCheck
from quorate.node.config import Address


def _check_joining() -> Mapping[str, ReadinessCheck]:
    return {"member": ReadinessCheck(False, "this worker is joining the cluster")}


@dataclass
class Probes:
    """The answers of the port. A node replaces the attributes while it runs."""

    check_readiness: Callable[[], Mapping[str, ReadinessCheck]] = _check_joining
    metrics: CollectorRegistry = field(default_factory=CollectorRegistry)

    def reset(self) -> None:
        self.check_readiness = _check_joining
        self.metrics = CollectorRegistry()

    @asynccontextmanager
    async def listen(self, address: Address) -> AsyncIterator[None]:
        """Serve the port in plain HTTP. Raises OSError."""
        runner = web.ServerRunner(web.Server(self._handle, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            await web.TCPSite(runner, address.host, address.port).start()
            yield
        finally:
            await runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.Response:
        if request.path == LIVEZ.path:
            return web.Response(text="ok\n")
        if request.path == READYZ.path:
            failed = {name: check for name, check in self.check_readiness().items() if not check.ok}
            lines = [f"[-]{name} failed: {check.detail}\n" for name, check in failed.items()]
            return (
                web.Response(text="".join(lines) + "not ready\n", status=503) if failed else web.Response(text="ok\n")
            )
        if request.path == METRICS.path:
            encode, kind = choose_encoder(request.headers.get("Accept", ""))
            return web.Response(body=encode(self.metrics), headers={"Content-Type": kind})
        paths = f"{LIVEZ.path}, {READYZ.path} and {METRICS.path}"
        return web.Response(text=f"a worker serves only {paths}; send other requests to a voter\n", status=404)
