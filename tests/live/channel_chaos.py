"""A live chaos run whose submissions, reads and signals use the Python client's channels, optionally through nginx.

Run it with `python -m tests.live.channel_chaos --seconds 300 --nginx "$(.ci/nginx)"`.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager
from functools import partial
from pathlib import Path
from unittest.mock import patch

import msgspec

from quorate.api.endpoint import RetrySafety
from quorate.client.protocol.messages import ClientRequest, ClientResponse
from quorate.client.protocol.settings import resolve_settings
from quorate.client.transport import channels
from quorate.client.transport.asyncio_backend import AsyncioBackend
from quorate.client.transport.http import HttpTransport
from quorate.connections import UnreachableError
from quorate.netsim.live.evidence import DONE, REFUSED, UNKNOWN
from quorate.netsim.live.harness import LiveRunResult, LiveRunSettings, run_interruptibly
from quorate.netsim.live.http_client import PeerHttpClient, PeerResponse, classify_response
from quorate.netsim.live.network.ports import free_ports
from quorate.netsim.live.plan import FAMILIES
from quorate.netsim.live.run import run
from tests.polling import eventually

NGINX_CONFIGURATION = """
daemon off;
master_process off;
pid nginx.pid;
events {{}}
http {{
    access_log off;
    {temporary_paths}
    map $http_upgrade $connection_upgrade {{ default upgrade; "" close; }}
    proxy_http_version 1.1;
    proxy_set_header Host localhost;
    proxy_set_header Upgrade $http_upgrade;
    proxy_set_header Connection $connection_upgrade;
    proxy_read_timeout 1s;  # This drops every channel that is idle for a second.
    {servers}
}}
"""


@contextmanager
def run_nginx(program: str, urls: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Put nginx in front of each peer, and yield the new URLs."""
    ports = dict(zip(urls, free_ports(len(urls)), strict=True))
    servers = [
        f"server {{ listen 127.0.0.1:{ports[peer]}; location / {{ proxy_pass {url}; }} }}" for peer, url in urls.items()
    ]
    with serve_nginx(program, "\n".join(servers)):
        yield {peer: f"http://127.0.0.1:{port}" for peer, port in ports.items()}


@contextmanager
def serve_nginx(program: str, servers: str) -> Iterator[None]:
    """Run nginx with the given directives in its `http` block."""
    paths = [f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")]
    with tempfile.TemporaryDirectory(prefix="quorate-nginx-") as directory:
        configuration = NGINX_CONFIGURATION.format(temporary_paths=" ".join(paths), servers=servers)
        Path(directory, "nginx.conf").write_text(f"error_log stderr crit;{configuration}")
        with subprocess.Popen([program, "-p", directory, "-c", "nginx.conf", "-e", "stderr"]) as process:
            try:
                eventually(Path(directory, "nginx.pid").exists, 30.0, "nginx is listening")
                yield
            finally:
                process.terminate()


class ChannelClient(PeerHttpClient):
    """Sends each request once with the client's transport, and counts how the responses have arrived."""

    def __init__(self, urls: Mapping[str, str], responses: Counter[str]) -> None:
        super().__init__(urls)
        settings = resolve_settings(urls.values(), environment={})
        self.transport = HttpTransport(AsyncioBackend(settings), settings, 30.0, 10.0)
        self._responses = responses

    async def request(
        self, peer: str, method: str, path: str, body: object = None, *, timeout_s: float = 5.0, key: str = ""
    ) -> PeerResponse:
        if method == "GET" and (pushed := await self.transport.channels.take_result(path.rpartition("/")[2])):
            self._responses["pushed"] += 1
            return PeerResponse(200, DONE, msgspec.json.decode(pushed))
        request = ClientRequest(
            method,
            path,
            RetrySafety.IDEMPOTENT,
            body=b"" if body is None else msgspec.json.encode(body),
            headers={"Idempotency-Key": key} if key else {},
            fits_channel=not path.endswith("/cancel"),
        )
        try:
            response: ClientResponse = await self.transport._send_to(self.urls[peer], request, timeout_s)
        except UnreachableError as error:
            return PeerResponse(0, REFUSED, f"no connection: {error}")
        except OSError as error:
            return PeerResponse(0, UNKNOWN, type(error).__name__)
        if response.status >= 500 and not response.is_peer_error:  # `Failover` also counts this as unanswered.
            return PeerResponse(0, UNKNOWN, f"status {response.status} from the proxy")
        self._responses["http" if "Date" in response.headers else "channel"] += 1
        return classify_response(response.status, response.body)


@asynccontextmanager
async def connect(nginx: str, responses: Counter[str], direct: PeerHttpClient) -> AsyncIterator[PeerHttpClient]:
    with ExitStack() as stack:
        client = ChannelClient(stack.enter_context(run_nginx(nginx, direct.urls)) if nginx else direct.urls, responses)
        try:
            yield client
        finally:
            await asyncio.shield(client.transport.close())


def run_chaos(settings: LiveRunSettings, nginx: str = "") -> tuple[LiveRunResult, Counter[str]]:
    """Return the result of a run, and the number of responses by transport. `nginx` is the program's path, if any."""
    responses = Counter[str]()
    # Faults are so frequent here that the client would otherwise spend half of the run on HTTP.
    with patch.multiple(channels, MIN_HTTP_RESPONSES=0, MIN_PAUSE_S=0.0):
        return run_interruptibly(run(settings, 3, None, print, partial(connect, nginx, responses))), responses


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=300.0)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--rate", type=float, default=40.0, help="requests per second")
    parser.add_argument("--nginx", default="", help="the path of nginx, to send the requests through it")
    options = parser.parse_args()
    settings = LiveRunSettings(options.seconds, options.seed, options.rate, list(FAMILIES))
    result, responses = run_chaos(settings, options.nginx)
    for verdict in result.verdicts:
        sys.stdout.write(f"{verdict.check}: {list(verdict.violations) or 'passed'}\n")
    sys.stdout.write(f"responses: {dict(responses)}\n")
    return 0 if result.passed and responses["channel"] else 1


if __name__ == "__main__":
    sys.exit(main())
