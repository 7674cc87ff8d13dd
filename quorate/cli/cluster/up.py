"""The `quorate up` command, which runs all peers of a cluster file as child processes.

Each output line is prefixed with the peer's ID. Ctrl-C, SIGTERM or SIGHUP stops the peers gracefully, and a further
Ctrl-C kills them. No peer outlives this process.
"""

import contextlib
import queue
import subprocess
import threading
import time
from pathlib import Path

import click

from quorate.api import cluster as cluster_api
from quorate.api import shards as shards_api
from quorate.cli.common.errors import ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import EXISTING_FILE
from quorate.cli.common.output import warn
from quorate.node.admin import reachability
from quorate.node.config import ClusterConfig, load
from quorate.platforms import require_posix
from quorate.platforms.launcher import ProcessLauncher, peer_command
from quorate.platforms.streams import EXIT_STALL_S, relay_standard_streams
from quorate.termination import interrupt_on_stop_signal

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
        interrupt_on_stop_signal()
        try:
            for number, peer in enumerate(self._config.peers):
                self._start(peer.id, COLOURS[number % len(COLOURS)])
            threading.Thread(target=self._print_welcome, daemon=True).start()
            codes = [self._report_exit(left) for left in reversed(range(len(self._processes)))]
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

    def _report_exit(self, left: int) -> int:
        """Wait for the next peer to exit, after which `left` peers still run, and return its exit code."""
        peer = self._exited.get()
        code = self._processes.wait(peer)
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        rest = f"; {left} still running. To restart it: quorate peer {self._file} {peer}"
        self._print(f"Peer {peer} {how}{rest if left else '. No peers are running.'}")
        return code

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
        config = self._config
        until = time.monotonic() + STARTUP_TIMEOUT_S
        states = {shard: self._wait_for_shard(shard, until) for shard in config.shards or [""]}
        if self._stopping.is_set() or self._processes.exited():
            return
        if config.shards:
            self._print("".join(_describe_shard(config, shard, *state) for shard, state in states.items()))
        # The suggested commands kill the leader, so link to another peer.
        _, leader = states[config.default_shard or ""]
        linked = min(config.peers_in(config.default_shard or ""), key=lambda peer: peer.id == leader)
        dashboard = "The dashboard needs an `http` address."
        if linked.http is not None:
            dashboard = describe_dashboard(config.url_of(linked), self._file, config)
        if leader is None or any(problem for problem, _ in states.values()):
            self._print(f"\n{dashboard}\nCtrl-C stops all peers.\n")
            return
        where = f"--cluster {self._file}"
        process = self._processes.get(leader)  # None if the leader is a peer that joined later.
        to_kill = ""
        if process and len(config.peers) >= 3:  # Fewer peers cannot elect another leader.
            to_kill = f"  kill -9 {process.pid}    # Kill the leader; the other peers elect a new one.\n"
        self._print(
            f"\nCluster {self._config.cluster} is up, with leader {leader}. Try in another terminal:\n\n  "
            f"quorate {where} submit builtin.echo hello=world --wait\n  quorate {where} member list\n  "
            f"quorate {where} events -f\n{to_kill}\n{dashboard}\nCtrl-C stops all peers.\n"
        )

    def _wait_for_shard(self, shard: str, until: float) -> tuple[str, str | None]:
        """Wait until a shard has a leader and owns its namespaces. Return the remaining problem and the leader."""
        prober = reachability.Prober(self._config, None)
        peer = self._config.peers_in(shard)[0]
        while True:
            try:
                probe = prober.probe_http(peer)
                problems = () if probe.status == 200 else probe.failed_checks or (f"status {probe.status}",)
            except reachability.ProbeError as error:
                problems = (str(error),)
            leader = None
            with contextlib.suppress(reachability.ProbeError):  # Without credentials, only the readiness is known.
                problems = problems or tuple(prober.fetch(peer, shards_api.MAP).problems)
                leader = prober.fetch(peer, cluster_api.STATUS).leader
            if not problems or time.monotonic() > until or self._stopping.wait(POLL_INTERVAL_S):
                return "; ".join(problems), leader

    def _print(self, text: str) -> None:
        with self._print_lock, contextlib.suppress(OSError):  # The output may go to a full disk.
            warn(text)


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


def _describe_shard(config: ClusterConfig, shard: str, problem: str, leader: str | None) -> str:
    namespaces = [*config.shards[shard].namespaces, *(["all unlisted"] if shard == config.default_shard else [])]
    details = f"leader: {leader or 'not visible without credentials'}; namespaces: {', '.join(namespaces) or 'none'}"
    return f"\nShard {shard} is not ready: {problem}." if problem else f"\nShard {shard} is ready ({details})."


@click.command(epilog=examples("up cluster.yaml"))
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
