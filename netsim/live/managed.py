"""A cluster that the live run configures and starts itself.

Each peer has its own cluster file. The files differ only in their Raft addresses, so that each link can have its own
proxy. Clients connect to the peers directly.
"""

import asyncio
import os
from collections.abc import Mapping
from pathlib import Path

import yaml

from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.network.links import LoopbackNetwork
from quorate.platforms.launcher import ProcessLauncher, peer_command, python_path

CLUSTER = "live-chaos"
EFFECTS_VARIABLE = "QUORATE_LIVE_EFFECTS"
PEER_VARIABLE = "QUORATE_LIVE_PEER"
POLL_INTERVAL_S = 0.1
LOG_TAIL_LINES = 3


class PeerExitedError(Exception):
    """A peer exited while it was expected to run. The message includes the end of its log."""


class ManagedCluster:
    """The configuration files, data directories and processes of a test cluster.

    `directory` must be empty. `application` is the handler module, and `extra_config` is merged into each cluster file.
    `shards` maps shard names to their peers, and has the single name "" in an unsharded cluster. The first shard is the
    default shard, and every other shard owns the namespace that has its name.
    """

    def __init__(
        self,
        directory: Path,
        shards: Mapping[str, tuple[str, ...]],
        application: str,
        processes: ProcessLauncher,
        network: LoopbackNetwork,
        extra_config: Mapping[str, object],
    ) -> None:
        self.directory = directory
        self.shards = shards
        self.peers = tuple(peer for peers in shards.values() for peer in peers)
        self.processes = processes
        self.network = network
        self._application = application
        self._extra_config = extra_config
        self.effects = directory / "effects"

    @property
    def urls(self) -> dict[str, str]:
        return {peer: f"http://{self.network.http(peer)}" for peer in self.peers}

    def data(self, peer: str) -> Path:
        return self.directory / "data" / peer

    async def open(self) -> None:
        """Set up the network and write the cluster files, without starting any peer."""
        await self.network.open()
        self.effects.mkdir(parents=True)
        for peer in self.peers:
            self._config_path(peer).write_text(
                yaml.safe_dump(self._build_config(peer), sort_keys=False), encoding="utf-8"
            )

    async def close(self) -> None:
        await self.network.close()

    def start(self, peer: str) -> None:
        """Start a peer from this installation of Quorate, without the caller's `QUORATE_*` variables."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        env |= {"PYTHONPATH": python_path(_package_root()), EFFECTS_VARIABLE: str(self.effects), PEER_VARIABLE: peer}
        self.processes.start(peer, peer_command(self._config_path(peer), peer), env=env, cwd=self.directory)

    def limit_file_size(self, peer: str, size_bytes: int | None) -> None:
        """Set the peer's soft limit on file size, or remove it if `size_bytes` is None."""
        if self.processes.exit_code(peer) is not None:
            return
        import resource

        pid = self.processes[peer].pid
        _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (hard if size_bytes is None else size_bytes, hard))

    async def wait_until_ready(self, http: PeerHttpClient, peers: tuple[str, ...], timeout_s: float) -> list[str]:
        """Wait for the peers to be ready and return those that timed out. Raises `PeerExitedError` if one exits."""
        deadline = asyncio.get_running_loop().time() + timeout_s
        waiting = list(peers)
        while waiting and asyncio.get_running_loop().time() < deadline:
            for peer in list(waiting):
                if (code := self.processes.exit_code(peer)) is not None:
                    raise PeerExitedError(f"peer {peer} exited with code {code}: {self.log_tail(peer)}")
                if (await http.request(peer, "GET", "/readyz", timeout_s=1.0)).status == 200:
                    waiting.remove(peer)
            await asyncio.sleep(POLL_INTERVAL_S)
        return waiting

    def log_tail(self, peer: str) -> str:
        """Return the last lines of the peer's log."""
        return "\n".join(self.processes.read_log(peer).splitlines()[-LOG_TAIL_LINES:])

    def _config_path(self, peer: str) -> Path:
        return self.directory / f"{peer}.yaml"

    def _build_config(self, me: str) -> dict[str, object]:
        default, *others = self.shards
        sharding = {
            "default_shard": default,
            "shards": {default: {}} | {name: {"namespaces": [name]} for name in others},
        }
        return {
            "cluster": CLUSTER,
            **(sharding if others else {}),
            "peers": [
                {
                    "id": peer,
                    "raft": self.network.raft(me, peer),
                    "http": self.network.http(peer),
                    "data": os.fspath(self.data(peer)),
                    "bind": self.network.bind,
                    **({"shard": shard} if others else {}),
                }
                for shard, peers in self.shards.items()
                for peer in peers
            ],
            "modules": [self._application],
            "workers": {"min": 2, "max": 8},
            **self._extra_config,
        }


def _package_root() -> Path:
    """Return the directory that contains the `quorate` package."""
    return next(path for path in Path(__file__).absolute().parents if (path / "quorate" / "__init__.py").is_file())
