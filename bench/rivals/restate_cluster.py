"""Run a replicated Restate cluster with its handler processes, and call it over HTTP.

The Python SDK's client is async and cannot wait for an invocation that it has sent, so this module uses urllib3.

Invariants:
- There are as many servers and handler processes as Quorate has peers, and each process has the threads of one peer.
- The servers listen only on loopback, and their telemetry is disabled.
"""

import itertools
import json
import re
import sys
import time
import uuid
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any, NamedTuple

import urllib3

from bench.cluster import IDS, LOG_TAIL_CHARS, READY_TIMEOUT_S, wait_until
from quorate.netsim.live.network.ports import free_ports
from quorate.node.system.host import default_max_threads, detect_resources
from quorate.platforms.launcher import ProcessLauncher

REPLICATION = 2
"""The documented setting for three servers. Like three peers, they then tolerate the loss of one."""
READY_POLL_S = 1.0
REBALANCE_S = 20.0
"""A new cluster moves its logs to the partitions' leaders for about ten seconds, which no row must include."""
SIGNALLED_WORKFLOW = "steps_then_signal"


class RestateError(Exception):
    """A server rejected a request, or a process exited."""


class _Ports(NamedTuple):
    node: int
    ingress: int
    admin: int
    handlers: int


@dataclass
class Invocation:
    """The handle of a submitted workflow or no-op."""

    id: str
    service: str
    key: str
    awakeable_id: str = ""


class RestateClient:
    """Submits to the handler processes in turn.

    A Restate deployment has one address, so production needs a load balancer in front of several processes. A shared
    port would not replace it: the servers open few HTTP/2 connections, which can leave a process's threads unused.
    """

    def __init__(self, ingress: urllib3.HTTPConnectionPool) -> None:
        self._ingress = ingress
        self._services = itertools.cycle(IDS)

    def submit(self, handler: str, argument: object) -> Invocation:
        service = next(self._services)
        key = uuid.uuid4().hex
        if handler == SIGNALLED_WORKFLOW:
            reply = _request(self._ingress, "POST", f"/restate/send/{service}_signalled/{key}/{handler}", argument)
        else:  # Restate keeps the result of a service's handler only if the request has an idempotency key.
            reply = _request(self._ingress, "POST", f"/restate/send/{service}/{handler}", argument, key)
        return Invocation(reply["invocationId"], service, key)

    def result(self, invocation: Invocation) -> object:
        return _request(self._ingress, "GET", f"/restate/attach/{invocation.id}")

    def awaits_signal(self, invocation: Invocation) -> bool:
        """Return whether the workflow waits, and note the address for `signal` if it does."""
        path = f"/restate/call/{invocation.service}_signalled/{invocation.key}/get_awakeable"
        invocation.awakeable_id = _request(self._ingress, "POST", path)
        return bool(invocation.awakeable_id)

    def signal(self, invocation: Invocation, value: int) -> None:
        _request(self._ingress, "POST", f"/restate/awakeables/{invocation.awakeable_id}/resolve", value)


@contextmanager
def start_cluster(directory: Path) -> Iterator[tuple[ProcessLauncher, RestateClient]]:
    """Start the servers and the handler processes, and wait until the cluster is stable."""
    ports = {name: _Ports(*free_ports(len(_Ports._fields))) for name in IDS}
    threads = default_max_threads(detect_resources())
    with ProcessLauncher(directory) as processes:
        for name, own in ports.items():
            config = directory / f"{name}.toml"
            config.write_text(_format_config(name, ports, directory), "utf-8")
            processes.start(f"server-{name}", ["restate-server", "--config-file", str(config)], cwd=directory)
            command = [sys.executable, "-m", "bench.rivals.apps.restate_app", name, str(own.handlers), str(threads)]
            processes.start(f"handlers-{name}", command, cwd=directory)
        wait_until(lambda: processes.exited() or _has_leaders(ports), READY_TIMEOUT_S, "Restate to start", READY_POLL_S)
        for name, code in processes.exited().items():
            raise RestateError(f"{name} exited with code {code}:\n{processes.read_log(name)[-LOG_TAIL_CHARS:]}")
        first = ports[IDS[0]]
        with urllib3.HTTPConnectionPool("127.0.0.1", first.admin, retries=False) as admin:
            for own in ports.values():
                _request(admin, "POST", "/deployments", {"uri": f"http://127.0.0.1:{own.handlers}"})
        time.sleep(REBALANCE_S)
        with urllib3.HTTPConnectionPool("127.0.0.1", first.ingress, retries=False) as ingress:
            yield processes, RestateClient(ingress)


def _has_leaders(ports: Mapping[str, _Ports]) -> bool:
    """Return whether every server has joined the cluster, and every partition has a leader."""
    try:
        pages = [
            urllib3.request("GET", f"http://127.0.0.1:{own.node}/metrics", retries=False) for own in ports.values()
        ]
    except urllib3.exceptions.HTTPError:
        return False
    leaders = sum(_read_gauge(page.data, b"restate_num_active_partition_leaders") for page in pages)
    return leaders > 0 and all(_read_gauge(page.data, b"restate_num_partitions") == leaders for page in pages)


def _read_gauge(metrics: bytes, name: bytes) -> int:
    sample = re.search(rb"^%b\{.*\} (\d+)$" % name, metrics, re.MULTILINE)
    return int(sample[1]) if sample else 0


def _request(
    server: urllib3.HTTPConnectionPool, method: str, path: str, body: object = None, idempotency_key: str = ""
) -> Any:
    headers = {"Idempotency-Key": idempotency_key} if idempotency_key else None
    response = server.request(method, path, json=body, headers=headers)
    if response.status >= HTTPStatus.MULTIPLE_CHOICES:
        raise RestateError(f"{method} {path} returned {response.status}: {response.data.decode()}")
    return response.json() if response.data else None


def _format_config(name: str, ports: Mapping[str, _Ports], directory: Path) -> str:
    own = ports[name]
    settings = {
        "node-name": name,
        "base-dir": str(directory),
        "auto-provision": name == IDS[0],
        "default-replication": REPLICATION,
        "disable-telemetry": True,
        "listen-mode": "tcp",
        "bind-address": f"127.0.0.1:{own.node}",
        "advertised-address": f"http://127.0.0.1:{own.node}",
        "metadata-client.addresses": [f"http://127.0.0.1:{each.node}" for each in ports.values()],
        "ingress.bind-address": f"127.0.0.1:{own.ingress}",
        "admin.bind-address": f"127.0.0.1:{own.admin}",
    }
    return "".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items())  # These values are valid TOML.
