"""The demo's waits outlast an election, and end if a fault has missed its moment."""

from pathlib import Path
from typing import Any
from unittest.mock import Mock

import aiohttp
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from examples.orders.deployment import Deployment
from examples.orders.partners import Partners
from examples.orders.scenario import Scenario
from examples.processes import ProcessLauncher


def create_deployment(url: str = "", http: Any = None) -> Deployment:
    return Deployment(Path(), {"a": url}, "", Partners([], 0), ProcessLauncher(), http, Mock())


async def test_request_to_a_peer_is_repeated_during_an_election() -> None:
    statuses = [200, 503, 503]

    async def answer(_request: web.BaseRequest) -> web.Response:
        status = statuses.pop()
        return web.Response(status=status, text=str(status))

    async with RawTestServer(answer) as server, aiohttp.ClientSession(raise_for_status=True) as http:
        assert await create_deployment(f"http://{server.host}:{server.port}", http).get("a", "/v1/tasks") == b"200"


async def test_fault_does_not_wait_for_a_busy_peer_after_the_orders_have_finished() -> None:
    deployment = create_deployment()
    await Scenario(deployment, print, print)._hold_responses("a")
    assert (deployment.partners.held_peer, deployment.partners.held) == ("a", [])
