"""A cluster that the live run configures and starts itself.

Each peer has its own cluster file. The files differ only in their Raft addresses, so that each link can have its own
proxy. Clients connect to the peers directly.
"""

import contextlib
import os
import tempfile
from collections.abc import AsyncIterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import yaml

from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.network.links import LoopbackNetwork
from quorate.platforms.launcher import ProcessLauncher, peer_command, python_path

EFFECTS_VARIABLE = "QUORATE_LIVE_EFFECTS"
PEER_VARIABLE = "QUORATE_LIVE_PEER"
LOG_TAIL_LINES = 3


@dataclass
class ManagedCluster:
    """The files, processes and network of a test cluster. `http` addresses all of its peers."""

    directory: Path
    processes: ProcessLauncher
    network: LoopbackNetwork
    http: PeerHttpClient

    @property
    def effects(self) -> Path:
        """The directory in which handlers record their runs."""
        return self.directory / "effects"

    def data(self, peer: str) -> Path:
        return self.directory / "data" / peer

    def start(self, peer: str) -> None:
        """Start a peer from this installation of Quorate, without the caller's `QUORATE_*` variables."""
        env = {name: value for name, value in os.environ.items() if not name.startswith("QUORATE_")}
        env |= {"PYTHONPATH": python_path(_package_root()), EFFECTS_VARIABLE: str(self.effects), PEER_VARIABLE: peer}
        self.processes.start(peer, peer_command(self.directory / f"{peer}.yaml", peer), env=env, cwd=self.directory)

    def limit_file_size(self, peer: str, size_bytes: int | None) -> None:
        """Set the peer's soft limit on file size, or remove it if `size_bytes` is None."""
        if self.has_exited(peer):
            return
        import resource

        pid = self.processes[peer].pid
        _, hard = resource.prlimit(pid, resource.RLIMIT_FSIZE)
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (hard if size_bytes is None else size_bytes, hard))

    def has_exited(self, peer: str) -> bool:
        return self.processes.exit_code(peer) is not None

    def log_tail(self, peer: str) -> str:
        """Return the last lines of the peer's log."""
        return "\n".join(self.processes.read_log(peer).splitlines()[-LOG_TAIL_LINES:])


@contextlib.asynccontextmanager
async def launch_cluster(
    peers: Mapping[str, Mapping[str, object]], config: Mapping[str, object], keep: Path | None
) -> AsyncIterator[ManagedCluster]:
    """Start the peers without waiting for them, and stop them when the block ends.

    Args:
        peers: The additional keys of each peer's entry in the cluster files, by peer ID.
        config: The additional keys of the cluster files.
        keep: A new directory in which to keep the run's files. If None, a temporary directory is used.
    """
    async with contextlib.AsyncExitStack() as stack:
        directory = Path.cwd() / (keep or stack.enter_context(tempfile.TemporaryDirectory(prefix="quorate-live-")))
        network = LoopbackNetwork(tuple(peers))
        stack.push_async_callback(network.close)
        await network.open()
        http = await stack.enter_async_context(PeerHttpClient({peer: f"http://{network.http(peer)}" for peer in peers}))
        cluster = ManagedCluster(directory, stack.enter_context(ProcessLauncher(directory)), network, http)
        cluster.effects.mkdir(parents=True)
        for me in peers:
            entries = [
                {"id": peer, "raft": network.raft(me, peer), "http": network.http(peer), "bind": network.bind}
                | {"data": str(cluster.data(peer)), **extra}
                for peer, extra in peers.items()
            ]
            document = {"cluster": "live-chaos", "peers": entries, "workers": {"min": 2, "max": 8}, **config}
            (directory / f"{me}.yaml").write_text(yaml.safe_dump(document, sort_keys=False), encoding="utf-8")
            cluster.start(me)
        yield cluster


def _package_root() -> Path:
    """Return the directory that contains the `quorate` package."""
    return next(path for path in Path(__file__).absolute().parents if (path / "quorate" / "__init__.py").is_file())
