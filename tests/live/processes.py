"""A cluster of real `quorate peer` processes for tests."""

import json
import os
import re
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Self

from quorate.netsim.live.network.ports import free_ports
from quorate.platforms.launcher import ProcessLauncher, peer_command
from tests.live.forkserver import ForkedPeer
from tests.polling import eventually

ROOT = Path(__file__).resolve().parents[2]
START_TIMEOUT_S = 60.0
"""Startup timeout in seconds, long enough for three Python processes to start concurrently on a busy host."""


class LiveCluster:
    """A local cluster whose configuration, data and logs are in `directory`.

    The `more` argument is extra YAML text to append to the cluster's configuration file.
    """

    start_timeout_s = START_TIMEOUT_S

    def __init__(self, directory: Path, peers: str = "abc", more: str = "", name: str = "live") -> None:
        self.directory = directory
        self.ids = tuple(peers)
        ports = free_ports(2 * len(peers))
        self.raft_port = dict(zip(self.ids, ports[: len(peers)], strict=True))
        self.http_port = dict(zip(self.ids, ports[len(peers) :], strict=True))
        self.file = directory / "cluster.yaml"
        self.write_file(more, name)
        self.processes = ProcessLauncher(self.directory)

    def write_file(self, more: str, name: str = "live") -> None:
        lines = [f"cluster: {name}", "peers:"]
        for peer in self.ids:
            raft, http = self.raft_port[peer], self.http_port[peer]
            lines.append(f'  - {{id: {peer}, raft: "127.0.0.1:{raft}", http: "127.0.0.1:{http}", data: data/{peer}}}')
        self.file.write_text("\n".join(lines) + "\n" + more)

    # --- Processes ---

    def file_of(self, peer: str) -> Path:
        """Return the path of the cluster file that this peer uses."""
        return self.file

    def command(self, peer: str) -> list[str]:
        return peer_command(self.file_of(peer), peer)

    def environment(self, more: Mapping[str, str]) -> dict[str, str]:
        """Return environment variables that let a peer process run from a directory outside the repository."""
        return {**os.environ, "PYTHONPATH": str(ROOT), **more}

    def start(self, *peers: str, env: Mapping[str, str] = {}) -> None:
        for peer in peers or self.ids:
            arguments = ["peer", str(self.file_of(peer)), peer]
            forked: Any = ForkedPeer(arguments, self.processes.log_path(peer), self.environment(env))
            self.processes[peer] = forked

    def start_patched(self, peer: str, patch: str, env: Mapping[str, str] = {}) -> None:
        """Start a peer in a new interpreter that first runs the Python code in `patch`."""
        program = f"{patch}\nimport sys\nfrom quorate.cli import main\nsys.exit(main())"
        command = [sys.executable, "-c", program, "peer", str(self.file_of(peer)), peer]
        self.processes.start(peer, command, cwd=Path("/"), env=self.environment(env))

    def start_from(self, tree: Path, peer: str) -> None:
        """Start a peer from another source tree. This needs a new interpreter instead of the fork server."""
        self.processes.start(peer, self.command(peer), cwd=Path("/"), env=self.environment({"PYTHONPATH": str(tree)}))

    def run(self, peer: str, *options: str, env: Mapping[str, str] = {}) -> "subprocess.CompletedProcess[str]":
        """Run a peer that is expected to exit by itself, and capture its output."""
        command = [*self.command(peer), *options]
        return subprocess.run(
            command, capture_output=True, text=True, timeout=60, cwd="/", env=self.environment(env), check=False
        )

    def log(self, peer: str) -> str:
        return self.processes.read_log(peer)

    def signal(self, peer: str, signum: int) -> None:
        self.processes[peer].send_signal(signum)

    def kill(self, *peers: str) -> None:
        """Kill the peers simultaneously with SIGKILL."""
        self.processes.kill(*peers)

    def stop(self) -> None:
        self.processes.close()

    @contextmanager
    def running(self, env: Mapping[str, str] = {}) -> Iterator[Self]:
        """Start all peers and wait until they are ready. Stop them when the block ends."""
        try:
            self.start(env=env)
            self.wait_until_ready()
            yield self
        finally:
            self.stop()

    def wait_for_exit(self, peer: str, within_s: float = 30.0) -> int:
        """Wait for a peer to exit and return its exit code."""
        return self.processes.wait(peer, within_s)

    # --- Workers ---

    def create_worker_token(self) -> str:
        status, response = self.request(self.ids[0], "POST", "/v1/cluster/join-tokens", {"role": "worker"})
        assert status == 201, (status, response)
        return str(response["token"])

    def start_worker(self, name: str, token: str, *arguments: str, env: Mapping[str, str] = {}) -> None:
        """Start `quorate worker` with modules and options. `name` identifies its process and its log."""
        command = ["worker", *arguments, "--dir", str(self.directory / "scratch")]
        connection = {"QUORATE_ENDPOINTS": ",".join(map(self.url, self.ids)), "QUORATE_JOIN_TOKEN": token}
        forked: Any = ForkedPeer(command, self.processes.log_path(name), self.environment({**connection, **env}))
        self.processes[name] = forked

    def wait_for_worker(self, name: str, membership: int = 1) -> str:
        """Wait until a worker has become ready for the nth time, and return its ID."""

        def find_id() -> str:
            log = self.log(name)
            if (code := self.processes[name].poll()) is not None:
                raise RuntimeError(f"worker {name} exited with code {code}; its log:\n{log[-3000:]}")
            ids = re.findall(r"\] serving .*peer=(\S+)", log)
            return str(ids[membership - 1]) if len(ids) >= membership else ""

        return eventually(find_id, self.start_timeout_s, f"worker {name} is ready")

    # --- HTTP ---

    def url(self, peer: str) -> str:
        return f"http://127.0.0.1:{self.http_port[peer]}"

    def request(
        self, peer: str, method: str, path: str, body: object = None, timeout_s: float = 15.0
    ) -> tuple[int, Any]:
        """Return the response status and decoded body. The status is 0 if the connection failed."""
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(
            self.url(peer) + path, data, {"Content-Type": "application/json"}, method=method
        )
        try:
            with urllib.request.urlopen(request, timeout=timeout_s) as response:
                return response.status, _decode(response.read())
        except urllib.error.HTTPError as error:
            with error:
                return error.code, _decode(error.read())
        except OSError:
            return 0, None

    def submit(self, peer: str, handler: str, **fields: object) -> str:
        """Submit a task, assert that it was accepted and return its ID."""
        status, response = self.request(peer, "POST", "/v1/tasks", {"handler": handler, **fields})
        assert status == 201, (status, response)
        return str(response["id"])

    def task(self, peer: str, task: str) -> Any:
        status, response = self.request(peer, "GET", f"/v1/tasks/{task}")
        assert status == 200, (status, response)
        return response

    def wait_for_task(self, peer: str, task: str, within_s: float = 30.0) -> Any:
        """Wait for a task to finish and return it."""
        status, response = self.request(peer, "GET", f"/v1/tasks/{task}?wait={within_s:g}", timeout_s=within_s + 10.0)
        assert status == 200, (status, response)
        assert response["ended_at"], f"the task did not finish within {within_s:g} s: {response}"
        return response

    def wait_for_tasks(self, peer: str, tasks: Iterable[str], within_s: float = 60.0) -> dict[str, Any]:
        """Wait for several tasks and return the task or error for each ID."""
        ids = list(tasks)
        lines: dict[str, Any] = {}
        for start in range(0, len(ids), 5_000):
            body = {"ids": ids[start : start + 5_000], "wait": within_s}
            status, response = self.request(peer, "POST", "/v1/tasks/wait", body, timeout_s=within_s + 30.0)
            assert status == 200, (status, response)
            entries = [response] if isinstance(response, dict) else map(json.loads, response.splitlines())
            lines |= {entry["id"]: entry for entry in entries}
        return lines

    def view(self, peer: str) -> Any:
        status, response = self.request(peer, "GET", "/v1/cluster")
        assert status == 200, (status, response)
        return response

    def leader(self) -> str | None:
        """Return the leader according to the peer with the highest term."""
        views = [
            view for peer in self.ids for status, view in [self.request(peer, "GET", "/v1/cluster")] if status == 200
        ]
        return max(views, key=lambda view: view["term"])["leader"] if views else None

    def is_ready(self, peer: str) -> bool:
        return self.request(peer, "GET", "/readyz")[0] == 200

    def wait_until_ready(self, *peers: str) -> None:
        for peer in peers or self.ids:
            try:
                eventually(partial(self._is_ready_or_dead, peer), self.start_timeout_s, f"peer {peer} is ready")
            except AssertionError as error:
                _, response = self.request(peer, "GET", "/readyz?verbose")
                raise AssertionError(f"{error}\nreadiness: {response}\nits log:\n{self.log(peer)[-3000:]}") from None

    def _is_ready_or_dead(self, peer: str) -> bool:
        code = self.processes[peer].poll()
        if code is not None:
            raise RuntimeError(f"peer {peer} exited with code {code}; its log:\n{self.log(peer)[-3000:]}")
        return self.is_ready(peer)


def _decode(body: bytes) -> Any:
    try:
        return json.loads(body)
    except ValueError:
        return body
