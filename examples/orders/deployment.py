"""Run three peers as processes on free ports, and the simulated services in this process."""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import aiohttp
import msgspec
import yaml
from aiohttp import web

import quorate
from examples.orders import shop
from examples.orders.partners import SIGNATURE, Partners
from examples.orders.services import PEER_VARIABLE, URL_VARIABLE
from examples.processes import ProcessLauncher, free_ports, peer_command, python_path
from quorate.types import ClusterInfo, TaskInfo, TaskListInfo

ROOT = Path(__file__).resolve().parents[2]
PEERS = ("a", "b", "c")
WORKFLOWS = {"sell": shop.sell, "take_back": shop.take_back, "write_off": shop.write_off}
TIMEOUT_S = 600.0
"""The limit of every wait and request. It only ends a run that hangs, so it is far above what a busy machine needs."""


@dataclass
class Deployment:
    file: Path
    urls: dict[str, str]
    services_url: str
    partners: Partners
    processes: ProcessLauncher
    http: aiohttp.ClientSession
    client: quorate.AsyncClient
    killed: set[str] = field(default_factory=set)

    def start(self, peer: str) -> None:
        variables = {"PYTHONPATH": python_path(ROOT), URL_VARIABLE: self.services_url, PEER_VARIABLE: peer}
        self.processes.start(peer, peer_command(self.file, peer), env=os.environ | variables)
        self.killed.discard(peer)

    async def wait_until(self, condition: Callable[[], bool | Awaitable[bool]], description: str) -> None:
        """Poll a condition. Raise `OSError` if a peer exits unexpectedly or the time runs out."""
        deadline = asyncio.get_running_loop().time() + TIMEOUT_S
        while not (result if isinstance(result := condition(), bool) else await result):
            for peer in self.processes.exited().keys() - self.killed:
                raise ChildProcessError(f"peer {peer} exited unexpectedly:\n{self.processes.read_log(peer)[-2000:]}")
            if asyncio.get_running_loop().time() > deadline:
                raise TimeoutError(f"timed out after {TIMEOUT_S:g} s waiting until {description}")
            await asyncio.sleep(0.05)

    async def get(self, peer: str, path: str, **query: str) -> bytes:
        """Repeat a request to one peer until it succeeds. On a busy machine, an election can begin at any time."""
        body = b""

        async def succeeds() -> bool:
            nonlocal body
            with suppress(aiohttp.ClientError):
                async with self.http.get(self.urls[peer] + path, params=query) as response:
                    body = await response.read()
                    return True
            return False

        await self.wait_until(succeeds, f"peer {peer} answers {path}")
        return body

    async def wait_until_ready(self, peer: str) -> None:
        await self.get(peer, "/readyz")

    async def submit(self, orders: Sequence[shop.Order]) -> list[str]:
        """Start a workflow for each order and return the IDs. The key makes a repeated submission harmless."""
        requests = [WORKFLOWS[o.kind].options(key=o.number, priority=o.priority).request(o) for o in orders]
        return [handle.id for handle in await self.client.submit_many(requests)]

    async def deliver_parcels(self) -> None:
        """Act as the courier, who tells each waiting workflow whether the customer signed."""
        while True:
            request = await self.partners.awaiting_signature.get()
            await self.client.signal(request.task, shop.signature, self.partners.obstacles[request.order] != SIGNATURE)

    async def read_status(self, peer: str) -> ClusterInfo:
        return msgspec.json.decode(await self.get(peer, "/v1/cluster"), type=ClusterInfo)

    async def list_tasks(self, peer: str) -> list[TaskInfo]:
        """Return all tasks according to one peer. A client would choose the peer itself."""
        tasks, query = [], {"limit": "1000"}
        while True:
            page = msgspec.json.decode(await self.get(peer, "/v1/tasks", **query), type=TaskListInfo)
            tasks += page.tasks
            if not page.cursor:
                return tasks
            query["cursor"] = page.cursor


@asynccontextmanager
async def deploy(directory: Path, partners: Partners, modules: Sequence[str]) -> AsyncIterator[Deployment]:
    """Start everything, with data and logs in `directory`, and stop it afterwards."""
    addresses = iter(f"127.0.0.1:{port}" for port in free_ports(2 * len(PEERS)))
    peers = [{"id": peer, "raft": next(addresses), "http": next(addresses), "data": f"data/{peer}"} for peer in PEERS]
    file = directory / "cluster.yaml"
    config = {
        "cluster": "orders-demo",
        "peers": peers,
        "modules": list(modules),
        "workers": {"max": 64, "processes": 1},
        # On an overloaded machine, sessions expire without a fault. The interrupted tasks must not be blamed and held.
        "limits": {"poison_limit": 1_000},
    }
    await asyncio.to_thread(file.write_text, yaml.safe_dump(config))
    urls = {peer["id"]: f"http://{peer['http']}" for peer in peers}
    async with AsyncExitStack() as stack:
        server = web.ServerRunner(web.Server(partners.serve, access_log=None), shutdown_timeout=0.1)
        await server.setup()
        stack.push_async_callback(server.cleanup)
        await web.TCPSite(server, "127.0.0.1", 0).start()
        processes = stack.enter_context(ProcessLauncher(directory / "logs"))
        http = await stack.enter_async_context(aiohttp.ClientSession(raise_for_status=True))
        client = await stack.enter_async_context(quorate.AsyncClient(list(urls.values()), timeout=TIMEOUT_S))
        services_url = f"http://127.0.0.1:{server.addresses[0][1]}"
        deployment = Deployment(file, urls, services_url, partners, processes, http, client)
        for peer in PEERS:
            deployment.start(peer)
        for peer in PEERS:
            await deployment.wait_until_ready(peer)
        yield deployment
