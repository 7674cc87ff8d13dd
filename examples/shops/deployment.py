"""Run the peers of cluster.yaml as processes on free ports, with a WAN between the sites."""

import os
from contextlib import closing, suppress
from http import HTTPStatus
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import yaml

import quorate
from examples.processes import ProcessLauncher, free_ports, peer_command, python_path
from examples.shops.network import LAN_HOST, WAN_HOST

EXAMPLE = Path(__file__).resolve().parent
TIMEOUT_S = 600.0
"""The limit of every wait and request. It only ends a run that hangs, so it is far above what a busy machine needs."""


class Deployment:
    """Writes a copy of the cluster file to `directory`, and starts peers from it."""

    def __init__(self, directory: Path, processes: ProcessLauncher) -> None:
        self._file = directory / "cluster.yaml"
        self._processes = processes
        config = yaml.safe_load((EXAMPLE / "cluster.yaml").read_text())
        self._peers: list[dict[str, Any]] = config["peers"]
        ports = iter(free_ports(2 * len(self._peers)))
        self.http_ports = {peer["id"]: next(ports) for peer in self._peers}
        for peer in self._peers:
            peer.update(bind=LAN_HOST, raft=f"{LAN_HOST}:{next(ports)}")
            peer.update(http=f"{WAN_HOST}:{self.http_ports[peer['id']]}")
        self._file.write_text(yaml.safe_dump(config))

    def start(self, peer: str) -> None:
        environment = {**os.environ, "PYTHONPATH": python_path(EXAMPLE.parents[1])}
        self._processes.start(peer, peer_command(self._file, peer), env=environment)

    def is_ready(self, peer: str) -> bool:
        """Return whether a peer has a leader and its shard owns its namespaces."""
        with closing(HTTPConnection(LAN_HOST, self.http_ports[peer], timeout=5)) as connection, suppress(OSError):
            connection.request("GET", "/readyz")
            return connection.getresponse().status == HTTPStatus.OK
        return False

    def site_client(self, shard: str) -> quorate.Client:
        """Return a client that reaches the peers of one site over that site's local network."""
        ports = [self.http_ports[peer["id"]] for peer in self._peers if peer["shard"] == shard]
        return quorate.Client([f"{LAN_HOST}:{port}" for port in ports], timeout=TIMEOUT_S)

    def peer_client(self, peer: str) -> quorate.Client:
        """Return a client that uses only one peer. Its timeouts are short, because the caller polls."""
        return quorate.Client([f"{LAN_HOST}:{self.http_ports[peer]}"], timeout=5, connect_timeout=1)
