"""A cluster of this run's own: its folder, its files, its processes.

Law: each peer is given a cluster file of its own, which differs from the others' in one thing at most: at the Raft
addresses of the others stands where this peer finds them. Clients speak to the peers directly.
"""

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path

import yaml

from quorate.netsim.live.cluster.http_client import PeerHttpClient
from quorate.netsim.live.cluster.processes import PeerProcesses
from quorate.netsim.live.network.loopback import ChaosNetwork

CLUSTER = "live-chaos"
EFFECTS_VARIABLE = "QUORATE_LIVE_EFFECTS"
PEER_VARIABLE = "QUORATE_LIVE_PEER"
POLL_INTERVAL_S = 0.1
LOG_TAIL_LINES = 3


class PeerExitedError(Exception):
    """A peer that should run has ended; with the end of its log."""


class ManagedCluster:
    """folder: an empty one. application: the module whose handlers the peers serve. more: sections of its file."""

    def __init__(
        self,
        folder: Path,
        peers: tuple[str, ...],
        application: str,
        processes: PeerProcesses,
        net: ChaosNetwork,
        more: Mapping[str, object],
    ) -> None:
        self.directory = folder
        self.peers = peers
        self.processes = processes
        self.network = net
        self._application = application
        self._extra_config = more
        self.effects = folder / "effects"

    @property
    def urls(self) -> dict[str, str]:
        return {peer: f"http://{self.network.http(peer)}" for peer in self.peers}

    def data(self, peer: str) -> Path:
        return self.directory / "data" / peer

    async def open(self) -> None:
        """The net and the files; no peer runs yet."""
        await self.network.open()
        self.effects.mkdir(parents=True)
        for peer in self.peers:
            self._config_path(peer).write_text(
                yaml.safe_dump(self._build_config(peer), sort_keys=False), encoding="utf-8"
            )

    async def close(self) -> None:
        await self.network.close()

    def start(self, peer: str) -> None:
        environment = {EFFECTS_VARIABLE: str(self.effects), PEER_VARIABLE: peer}
        self.processes.start(peer, self._config_path(peer), environment, self.network.command_prefix(peer))

    async def wait_until_ready(self, asking: PeerHttpClient, peers: tuple[str, ...], within_s: float) -> list[str]:
        """Waits until these say so; gives those that did not in time. Raises PeerWillNotStart."""
        deadline = asyncio.get_running_loop().time() + within_s
        waiting = list(peers)
        while waiting and asyncio.get_running_loop().time() < deadline:
            for peer in list(waiting):
                if (code := self.processes.exit_code(peer)) is not None:
                    raise PeerExitedError(f"peer {peer} ended with exit code {code}: {self.log_tail(peer)}")
                if (await asking.request(peer, "GET", "/readyz", timeout_s=1.0)).status == 200:
                    waiting.remove(peer)
            await asyncio.sleep(POLL_INTERVAL_S)
        return waiting

    def log_tail(self, peer: str) -> str:
        """The end of its log."""
        return "\n".join(self.processes.log(peer).splitlines()[-LOG_TAIL_LINES:])

    def _config_path(self, peer: str) -> Path:
        return self.directory / f"{peer}.yaml"

    def _build_config(self, me: str) -> dict[str, object]:
        return {
            "cluster": CLUSTER,
            "peers": [
                {
                    "id": peer,
                    "raft": self.network.raft(me, peer),
                    "http": self.network.http(peer),
                    "data": os.fspath(self.data(peer)),
                    "bind": self.network.bind,
                }
                for peer in self.peers
            ],
            "modules": [self._application],
            "workers": {"min": 2, "max": 8},
            "insecure": not self.network.is_loopback,
            **self._extra_config,
        }
