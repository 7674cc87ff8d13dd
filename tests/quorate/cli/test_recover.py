"""The check that prevents `quorate recover` from running while a majority is alive."""

import asyncio
from pathlib import Path

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from quorate.cli.app import main
from tests.live.processes import LiveCluster


@pytest.mark.parametrize("status", [200, 401, 403])
async def test_peer_that_sends_any_response_counts_as_alive(
    status: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def respond(request: web.BaseRequest) -> web.Response:
        return web.json_response({"outcome": "refused"}, status=status)

    cluster = LiveCluster(tmp_path, "ab")
    async with RawTestServer(respond, port=cluster.http_port["b"]):
        assert await asyncio.to_thread(main, ["recover", str(cluster.file), "a", "--yes"]) == 1
    assert "Recovery is not needed" in capsys.readouterr().err


async def test_peer_that_fails_the_tls_handshake_counts_as_alive(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async def respond(request: web.BaseRequest) -> web.Response:
        return web.Response()

    cluster = LiveCluster(tmp_path, "ab", "tls: {ca: certs/ca.pem, cert: 'certs/{id}.pem', key: 'certs/{id}.key'}\n")
    assert main(["certs", "create", str(cluster.file)]) == 0
    async with RawTestServer(respond, port=cluster.http_port["b"]):
        assert await asyncio.to_thread(main, ["recover", str(cluster.file), "a", "--yes"]) == 1
    assert "Recovery is not needed" in capsys.readouterr().err


def test_unreachable_peers_are_listed(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    main(["recover", str(LiveCluster(tmp_path).file), "a"])
    output = capsys.readouterr().out
    assert "b is unreachable" in output
    assert "c is unreachable" in output
