"""Measure how long a `quorate standby` process takes to start its command after the active instance's host fails.

All instances use the minimum `liveness_check_interval`. To imitate a host failure, the benchmark stops the active
instance and one peer together. The takeover is slowest if that peer is the Raft leader, because the new leader restarts
all session TTLs, including that of the failed instance.
"""

import json
import os
import queue
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from types import TracebackType

from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster, wait_until
from bench.measurement import Measurement
from bench.probes import monitor_host

INTERVAL_S = 2
LIMIT_S = INTERVAL_S + 1.0
PRINT_START_TIME = ["sh", "-c", "date +%s.%N; exec sleep 3600"]
TIMEOUT_S = 60.0


class Candidates:
    """Runs one `quorate standby` process per peer. The processes compete to be the single active instance."""

    def __init__(self, cluster: BenchCluster) -> None:
        self._cluster = cluster
        self._processes: dict[str, subprocess.Popen[str]] = {}
        self._activations: queue.Queue[tuple[str, float]] = queue.Queue()
        self.active = ""

    def __enter__(self) -> "Candidates":
        try:
            for name in IDS:
                self.start(name)
            self.wait_for_active()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        for name in list(self._processes):
            self.kill(name)

    def start(self, name: str) -> None:
        first = IDS.index(name)
        endpoints = ",".join(self._cluster.url(peer) for peer in IDS[first:] + IDS[:first])
        command = [sys.executable, "-m", "quorate.cli", "standby", "bench", "takeover", "--endpoints", endpoints]
        process = subprocess.Popen(
            [*command, "--liveness-check-interval", str(INTERVAL_S), "--", *PRINT_START_TIME],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
        )
        self._processes[name] = process
        threading.Thread(target=self._listen, args=(name, process), daemon=True).start()

    def _listen(self, name: str, process: "subprocess.Popen[str]") -> None:
        assert process.stdout is not None
        with process.stdout as lines:
            for line in lines:
                self._activations.put((name, float(line)))

    def kill(self, name: str) -> None:
        self._processes[name].kill()
        self._processes.pop(name).wait()

    def wait_for_active(self) -> float:
        """Wait for a standby process to become active, and return the Unix time when it started its child process."""
        self.active, started = self._activations.get(timeout=TIMEOUT_S)
        return started

    def wait_for_standbys(self) -> None:
        def all_waiting() -> bool:
            status, body = self._cluster.request(IDS[0], "GET", "/v1/elections/bench%2Ftakeover")
            return status == 200 and json.loads(body)["waiting"] == len(IDS) - 1

        wait_until(all_waiting, TIMEOUT_S, "all standbys are waiting")


def takeover(options: BenchOptions) -> Iterator[Measurement]:
    with BenchCluster(options.directory) as cluster, Candidates(cluster) as candidates:
        for label, signum, is_leader in (
            ("active instance and a follower killed", signal.SIGKILL, False),
            ("active instance and the leader killed", signal.SIGKILL, True),
            ("active instance killed, leader frozen", signal.SIGSTOP, True),
        ):
            with monitor_host(options.directory) as monitor:
                durations = sorted(
                    _time_takeover(cluster, candidates, signum, is_leader) for _ in range(options.choose(7, 2))
                )
            yield Measurement("takeover", f"{label}, p50", durations[len(durations) // 2], "s", monitor.host)
            yield Measurement("takeover", f"  longest of {len(durations)}", durations[-1], "s", monitor.host, LIMIT_S)


def _time_takeover(cluster: BenchCluster, candidates: Candidates, signum: signal.Signals, is_leader: bool) -> float:
    candidates.wait_for_standbys()
    peer = cluster.leader() if is_leader else cluster.follower()
    active = candidates.active
    failed_at = time.time()
    os.kill(cluster.processes[peer].pid, signum)
    candidates.kill(active)
    duration_s = candidates.wait_for_active() - failed_at
    # Restart a killed peer, or resume a frozen one.
    if signum == signal.SIGKILL:
        cluster.kill(peer)
        cluster.start(peer)
    else:
        os.kill(cluster.processes[peer].pid, signal.SIGCONT)
    cluster.wait_until_ready()
    candidates.start(active)
    return duration_s
