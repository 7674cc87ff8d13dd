"""A cluster of local peer processes for benchmarks, with default settings and fsync enabled."""

import http.client
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

import msgspec

from quorate.netsim.live.network.links import LoopbackNetwork
from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import QUORATE_COMMAND, ProcessLauncher

IDS = ("a", "b", "c")
READY_TIMEOUT_S = 60.0
STOP_TIMEOUT_S = 20.0
POLL_S = 0.01
LOG_TAIL_CHARS = 2_000

PLAIN = ("quorate.cli", "peer")
"""The Python module and arguments that start an ordinary peer, as `quorate peer` does."""
INSTRUMENTED = ("bench.peer",)
"""The Python module that starts a peer which also accepts benchmark commands on standard input."""


class BenchCluster:
    """A context manager that starts the peers, by default three, and waits until they are ready.

    Args:
        parent: Directory in which to create the cluster's temporary directory.
        module: Python module and arguments that start a peer, such as PLAIN or INSTRUMENTED.
        modules: Handler modules.
        network: Proxies through which the peers connect to each other. By default, they connect directly.
        settings: Further keys of the cluster file, such as `limits`.
        peers: IDs of the peers.
        shards: Shard of each peer. Each shard owns the namespace of the same name, and the first peer's shard is the
            default. If omitted, the cluster file has no shards.
        bind: Address on which the peers listen, if proxies listen on the advertised addresses.
    """

    def __init__(
        self,
        parent: Path,
        module: Sequence[str] = PLAIN,
        modules: Sequence[str] = (),
        network: LoopbackNetwork | None = None,
        settings: Mapping[str, object] | None = None,
        *,
        peers: Sequence[str] = IDS,
        shards: Mapping[str, str] | None = None,
        bind: str = "",
    ) -> None:
        self.peers = peers
        self.shards = dict(shards or {})
        self._worker_token = ""
        self._bind = bind
        self._settings = dict(settings or {})
        self._network = network
        self._parent = parent
        self._module = module
        self._modules = modules
        self._instrumented: dict[str, subprocess.Popen[bytes]] = {}
        free = free_ports(2 * len(peers))
        self.ports = dict(zip(peers, free, strict=False))
        self.raft_ports = dict(zip(peers, free[len(peers) :], strict=True))

    def __enter__(self) -> "BenchCluster":
        self.directory = Path(tempfile.mkdtemp(prefix="quorate-bench-", dir=self._parent))
        self.processes = ProcessLauncher(self.directory)
        self._write_cluster_files()
        try:
            for name in self.peers:
                self.start(name)
            self.wait_until_ready()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        self.processes.close()
        shutil.rmtree(self.directory)

    def _write_cluster_files(self) -> None:
        """Write one file per peer, because each peer reaches the others through its own proxies, if there are any."""
        network = self._network
        if network is not None:
            self.ports = {name: int(network.http(name).rpartition(":")[2]) for name in self.peers}
        config: dict[str, object] = {"cluster": "bench", "modules": list(self._modules), **self._settings}
        if self.shards:
            config["default_shard"] = self.shards[self.peers[0]]
            config["shards"] = {shard: {"namespaces": [shard]} for shard in self.shards.values()}
        for me in self.peers:
            config["peers"] = [
                {"id": name, "data": name}
                | {"raft": f"127.0.0.1:{self.raft_ports[name]}", "http": f"127.0.0.1:{self.ports[name]}"}
                | ({"shard": self.shards[name]} if self.shards else {})
                | ({"bind": self._bind} if self._bind else {})
                | ({"raft": network.raft(me, name), "bind": network.bind} if network else {})
                for name in self.peers
            ]
            (self.directory / f"{me}.yaml").write_bytes(msgspec.json.encode(config))  # JSON is valid YAML.

    # --- processes

    def start(self, name: str) -> None:
        command = [sys.executable, "-m", *self._module, str(self.directory / f"{name}.yaml"), name]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE} if self._module is INSTRUMENTED else {}
        process = self.processes.start(name, command, **pipes)
        if self._module is INSTRUMENTED:
            self._instrumented[name] = process

    def start_worker(self, name: str, modules: Sequence[str], variables: Mapping[str, str] | None = None) -> None:
        """Start `quorate worker` with the label `name` and further environment variables. `kill` and `stop` end it."""
        if not self._worker_token:
            _, body = self.request(self.peers[0], "POST", "/v1/cluster/join-tokens", {"role": "worker"})
            self._worker_token = msgspec.json.decode(body)["token"]
        options = ["--endpoints", ",".join(self.urls), "--dir", str(self.directory), "--set", f"labels.name={name}"]
        environment = {**os.environ, **(variables or {}), "QUORATE_JOIN_TOKEN": self._worker_token}
        self.processes.start(name, [*QUORATE_COMMAND, "worker", *modules, *options], env=environment)

    def wait_for_worker(self, name: str) -> None:
        try:
            wait_until(lambda: "] serving " in self.processes.read_log(name), READY_TIMEOUT_S, f"worker {name} ready")
        except TimeoutError as error:
            error.add_note(f"end of the worker's log:\n{self.processes.read_log(name)[-LOG_TAIL_CHARS:]}")
            raise

    @property
    def workers(self) -> list[str]:
        """The names of the workers whose processes are running."""
        return [name for name in self.processes if name not in self.peers and self.processes.exit_code(name) is None]

    def kill(self, name: str) -> None:
        """Kill a peer with SIGKILL."""
        self.processes.kill(name)

    def stop(self, name: str) -> None:
        """Stop a peer gracefully."""
        process = self._instrumented.get(name)
        if process is not None and process.stdin is not None:
            process.stdin.close()
        else:
            self.processes[name].send_signal(signal.SIGTERM)
        self.processes.wait(name, STOP_TIMEOUT_S)

    def control(self, name: str, *arguments: object) -> dict[str, Any]:
        """Send a control command to an instrumented peer and return its reply."""
        self.send(name, *arguments)
        return self.read_reply(name)

    def send(self, name: str, *arguments: object) -> None:
        stdin = self._instrumented[name].stdin
        assert stdin is not None
        stdin.write((" ".join(map(str, arguments)) + "\n").encode())
        stdin.flush()

    def read_reply(self, name: str) -> dict[str, Any]:
        stdout = self._instrumented[name].stdout
        assert stdout is not None
        return dict(msgspec.json.decode(stdout.readline()))

    # --- HTTP

    def url(self, name: str) -> str:
        return f"http://127.0.0.1:{self.ports[name]}"

    @property
    def urls(self) -> list[str]:
        return [self.url(name) for name in self.peers]

    def request(
        self, name: str, method: str, path: str, body: object = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, bytes]:
        """Send a request on a new connection. Raises OSError or HTTPException."""
        connection = http.client.HTTPConnection("127.0.0.1", self.ports[name], timeout=60)
        try:
            data = None if body is None else msgspec.json.encode(body)
            connection.request(method, path, data, {"Content-Type": "application/json", **(headers or {})})
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()

    def status(self, name: str) -> dict[str, Any]:
        """Return the peer's `GET /v1/cluster` response, or an empty dict if it is unavailable."""
        try:
            status, body = self.request(name, "GET", "/v1/cluster?local")
        except (OSError, http.client.HTTPException):
            return {}
        return dict(msgspec.json.decode(body)) if status == 200 else {}

    def group(self, shard: str = "") -> list[str]:
        """Return the peers of a shard, or all peers if the cluster has no shards."""
        return [name for name in self.peers if self.shards.get(name, shard) == shard]

    def leader(self, shard: str = "") -> str:
        """Return the leader according to the peer with the highest term."""
        statuses = [status for name in self.group(shard) if (status := self.status(name)) and status.get("leader")]
        return str(max(statuses, key=lambda status: int(status["term"]))["leader"])

    def follower(self, shard: str = "") -> str:
        leader = self.leader(shard)
        return next(name for name in self.group(shard) if name != leader)

    def is_ready(self, name: str) -> bool:
        try:
            return self.request(name, "GET", "/readyz")[0] == 200
        except (OSError, http.client.HTTPException):
            return False

    def wait_until_ready(self) -> None:
        for name in self.peers:
            try:
                wait_until(lambda name=name: self.is_ready(name), READY_TIMEOUT_S, f"peer {name} ready")  # type: ignore[misc]  # mypy: default of a lambda
            except TimeoutError as error:
                error.add_note(self._diagnostics(name))
                raise

    def _diagnostics(self, name: str) -> str:
        """Return the tail of the peer's log and its cluster status."""
        log = self.processes.read_log(name)[-LOG_TAIL_CHARS:]
        return f"end of the peer's log:\n{log}\npeer status: {self.status(name)}"


def wait_until(predicate: Callable[[], object], timeout_s: float, description: str, poll_s: float = POLL_S) -> float:
    """Poll until the predicate holds and return the elapsed seconds. Raises TimeoutError."""
    started = time.monotonic()
    while not predicate():
        if time.monotonic() - started > timeout_s:
            raise TimeoutError(f"timed out after {timeout_s:g} s waiting for: {description}")
        time.sleep(poll_s)
    return time.monotonic() - started
