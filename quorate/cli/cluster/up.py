"""The `quorate up` command, which runs all peers of a cluster file as child processes.

Each output line is prefixed with the peer's ID. Ctrl-C or SIGTERM stops the peers gracefully, and a second signal kills
them. No peer outlives this process.
"""

import contextlib
import queue
import signal
import subprocess
import threading
import time
from pathlib import Path
from types import FrameType

import click

from quorate.api import shards as shards_api
from quorate.cli.common.errors import ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE
from quorate.client.sync import Client
from quorate.errors import QuorateError, RequestRejectedError
from quorate.node import reachability
from quorate.node.config import ClusterConfig, PeerConfig, load
from quorate.node.security import certs
from quorate.platforms import require_posix
from quorate.platforms.launcher import ProcessLauncher, peer_command
from quorate.platforms.streams import EXIT_STALL_S, relay_standard_streams

COLOURS = ("cyan", "magenta", "yellow", "green", "blue", "red")
KILL_AFTER_S = 8.0
"""Extra seconds to wait after the peers' shutdown timeout before killing them."""
POLL_INTERVAL_S = 0.25
STARTUP_TIMEOUT_S = 60.0
STARTED = b" started "
"""Log text that shows that a peer has started successfully. No startup error message contains it."""


class PeerSupervisor:
    def __init__(self, file: Path, config: ClusterConfig) -> None:
        self._file = file
        self._config = config
        self._exited: queue.Queue[str] = queue.Queue(maxsize=len(config.peers))
        self._width = max(len(peer.id) for peer in config.peers)
        self._processes = ProcessLauncher()
        self._starting = {peer.id for peer in config.peers}
        """Peers that have not yet logged a successful start.

        A response from such a peer's address proves nothing, because an unrelated process may be using the port.
        """
        self._stopping = threading.Event()
        self._print_lock = threading.Lock()
        self._forwarders: list[threading.Thread] = []

    def run(self) -> int:
        """Run until all peers have exited, and return the exit code."""
        signal.signal(signal.SIGTERM, _raise_interrupt)
        try:
            for number, peer in enumerate(self._config.peers):
                self._start(peer.id, COLOURS[number % len(COLOURS)])
            threading.Thread(target=self._print_welcome, daemon=True).start()
            codes = self._wait_for_exit()
        except KeyboardInterrupt:
            return self._stop()
        finally:
            self._processes.close()
            for forwarder in self._forwarders:
                forwarder.join(EXIT_STALL_S)
        return ExitCode.REJECTED if any(codes) else ExitCode.SUCCESS

    def _start(self, peer: str, colour: str) -> None:
        process = self._processes.start(peer, peer_command(self._file, peer))
        forwarder = threading.Thread(target=self._forward_output, args=(peer, process, colour), daemon=True)
        forwarder.start()
        self._forwarders.append(forwarder)

    def _forward_output(self, peer: str, process: subprocess.Popen[bytes], colour: str) -> None:
        assert process.stdout is not None
        prefix = click.style(f"{peer:>{self._width}} | ", fg=colour)
        for line in process.stdout:
            if STARTED in line:
                self._starting.discard(peer)
            self._print(prefix + line.decode("utf-8", "replace").rstrip("\n"))
        process.wait()
        self._exited.put(peer)

    def _wait_for_exit(self) -> list[int]:
        codes: list[int] = []
        while len(codes) < len(self._processes):
            peer = self._exited.get()
            code = self._processes.wait(peer)
            codes.append(code)
            left = len(self._processes) - len(codes)
            if not self._stopping.is_set():
                self._print(self._describe_exit(peer, code, left))
        return codes

    def _describe_exit(self, peer: str, code: int, left: int) -> str:
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        if not left:
            return f"Peer {peer} {how}. No peers are running."
        return f"Peer {peer} {how}; {left} still running. To restart it: quorate peer {self._file} {peer}"

    def _stop(self) -> int:
        self._print("Stopping all peers. Press Ctrl-C again to kill them.")
        self._stopping.set()
        with contextlib.suppress(KeyboardInterrupt):
            if self._processes.terminate_all(self._config.timeouts.shutdown_s + KILL_AFTER_S):
                return ExitCode.SUCCESS
        self._print("Killing the peers that did not stop in time. No acknowledged writes are lost.")
        return ExitCode.INTERRUPTED

    def _print_welcome(self) -> None:
        """Print the dashboard's address, and suggested commands if this process may query the cluster."""
        while self._starting:
            if self._stopping.wait(POLL_INTERVAL_S) or self._processes.exited():
                return
        until = time.monotonic() + STARTUP_TIMEOUT_S
        shards = {shard: self._wait_for_shard(shard, until) for shard in self._config.shards}
        group = self._config.peers_in(self._config.default_shard or "")
        endpoints, leader = self._list_endpoints(group), self._wait_for_leader(group)
        if self._stopping.is_set() or self._processes.exited():
            return
        if shards:
            self._print("".join(f"\nShard {shard} {state}." for shard, (_, state) in shards.items()))
        # The suggested commands kill the leader, so link to another peer.
        followers = [url for url, peer in zip(endpoints, group, strict=True) if peer.id != leader]
        dashboard = describe_dashboard((followers or endpoints)[0], self._file, self._config)
        if leader is None or not all(is_up for is_up, _ in shards.values()):
            self._print(f"\n{dashboard}\nCtrl-C stops all peers.\n")
            return
        where = f"--cluster {self._file}"
        process = self._processes.get(leader)  # None if the leader is a peer that joined later.
        to_kill = f"  kill -9 {process.pid}    # Kill the leader; the other peers elect a new one.\n" if process else ""
        self._print(
            f"\nCluster {self._config.cluster} is up, with leader {leader}. Try in another terminal:\n\n  "
            f"quorate {where} submit builtin.echo hello=world --wait\n  quorate {where} member list\n  "
            f"quorate {where} events -f\n{to_kill}\n{dashboard}\nCtrl-C stops all peers.\n"
        )

    def _wait_for_shard(self, shard: str, until: float) -> tuple[bool, str]:
        """Wait until a shard has a leader and owns its namespaces. Return whether it does, and a description."""
        config, peers = self._config, self._config.peers_in(shard)
        credentials = reachability.load_credentials(config, None)
        while problem := "; ".join(_find_shard_problems(config, peers[0], credentials)):
            if time.monotonic() > until or self._stopping.wait(POLL_INTERVAL_S):
                return False, f"is not ready: {problem}"
        namespaces = [*config.shards[shard].namespaces, *(["all unlisted"] if shard == config.default_shard else [])]
        leader = self._wait_for_leader(peers) or "not visible without credentials"
        return True, f"is ready (leader: {leader}; namespaces: {', '.join(namespaces) or 'none'})"

    def _list_endpoints(self, peers: tuple[PeerConfig, ...]) -> list[str]:
        return [f"{self._config.http_scheme}://{peer.http}" for peer in peers]

    def _wait_for_leader(self, peers: tuple[PeerConfig, ...]) -> str | None:
        endpoints, access = self._list_endpoints(peers), {"shard": ""}  # Ignore QUORATE_SHARD.
        if (tls := self._config.tls) is not None:
            admin = tls.for_peer(certs.ADMIN)
            access |= {"ca": str(tls.ca), "cert": str(admin.cert), "key": str(admin.key)}
        until = time.monotonic() + STARTUP_TIMEOUT_S
        try:
            with Client(endpoints, timeout=2.0, **access) as client:  # type: ignore[arg-type]  # All values are strings.
                while time.monotonic() < until and not self._stopping.wait(POLL_INTERVAL_S):
                    if leader := _current_leader(client):
                        return leader
        except (ValueError, RequestRejectedError):  # This host has no client certificate or no valid token.
            return None
        return None

    def _print(self, text: str) -> None:
        with self._print_lock, contextlib.suppress(OSError):  # The output may go to a full disk.
            click.echo(text, err=True)


def describe_dashboard(endpoint: str, file: Path, config: ClusterConfig) -> str:
    """Return the dashboard's address and, if the cluster requires authentication, how to log in."""
    lines = [f"Dashboard: {endpoint}/ui"]
    if config.tls is not None:
        lines.append(f"  Your browser must trust the certificate authority in {config.tls.ca}.")
    create = f"`quorate tokens create {file} NAME`"
    if config.tokens is not None:
        lines.append(f"  Log in with a token. To get one, run {create}.")
    elif config.tls is not None:
        lines.append(f"  To log in with a token, add a `tokens` section to {file}, run {create} and restart the peers.")
    return "\n".join(lines)


def _find_shard_problems(
    config: ClusterConfig, peer: PeerConfig, credentials: reachability.ProbeCredentials
) -> list[str]:
    try:
        probe = reachability.probe_http(config, peer, credentials)
    except reachability.ProbeError as error:
        return [str(error)]
    if probe.status != 200:
        return list(probe.failed_checks) or [f"status {probe.status}"]
    with contextlib.suppress(reachability.ProbeError):  # Without credentials, only the readiness is known.
        return list(reachability.fetch(config, peer, credentials, shards_api.MAP).problems)
    return []


def _current_leader(client: Client) -> str | None:
    try:
        leader = client.cluster().leader
    except QuorateError as error:
        if isinstance(error, RequestRejectedError) and error.status in (401, 403):
            raise
        return None
    return None if leader is None else str(leader)


def _raise_interrupt(_number: int, _frame: FrameType | None) -> None:
    raise KeyboardInterrupt


@click.command(epilog=examples("up cluster.example.yaml"))
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE, default="cluster.yaml")
def up(file: Path) -> int:
    """Run all peers of a cluster file on this host.

    FILE defaults to cluster.yaml. Each peer runs in its own process until Ctrl-C. A peer that exits is not restarted.
    If the file has shards, the command waits until each has a leader and owns its namespaces, and then lists them.
    """
    require_posix()
    config = load(file)
    relay_standard_streams(may_wait=True)
    return PeerSupervisor(file, config).run()
