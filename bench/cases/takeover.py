"""How long a warm standby takes: from the death of the bearer's machine to the first line of the next one's command.

The candidates ask for the smallest `liveness_check_interval`. A machine is the process that bears the token and one
peer, both gone in the same instant: the leader is the worst one to lose, because sessions count anew under the next.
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
    """One for each peer, which it asks first."""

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
        """When its command began, by the wall clock."""
        self.active, began = self._activations.get(timeout=TIMEOUT_S)
        return began

    def wait_for_standbys(self) -> None:
        def all_stand() -> bool:
            status, body = self._cluster.request(IDS[0], "GET", "/v1/elections/bench%2Ftakeover")
            return status == 200 and json.loads(body)["waiting"] == len(IDS) - 1

        wait_until(all_stand, TIMEOUT_S, "the others in line")


def takeover(run: BenchOptions) -> Iterator[Measurement]:
    with BenchCluster(run.directory) as cluster, Candidates(cluster) as candidates:
        for what, number, is_leader in (
            ("kill -9 of the bearer and a follower", signal.SIGKILL, False),
            ("kill -9 of the bearer and the leader", signal.SIGKILL, True),
            ("the bearer and the leader fall silent", signal.SIGSTOP, True),
        ):
            with monitor_host(run.directory) as watching:
                took = sorted(_time_takeover(cluster, candidates, number, is_leader) for _ in range(run.choose(7, 2)))
            yield Measurement("takeover", f"{what}, p50", took[len(took) // 2], "s", watching.host)
            yield Measurement("takeover", f"  longest of {len(took)}", took[-1], "s", watching.host, LIMIT_S)


def _time_takeover(cluster: BenchCluster, candidates: Candidates, number: signal.Signals, is_leader: bool) -> float:
    candidates.wait_for_standbys()
    peer = cluster.leader() if is_leader else cluster.follower()
    bearer = candidates.active
    gone_at = time.time()
    os.kill(cluster.processes[peer].pid, number)
    candidates.kill(bearer)
    took_s = candidates.wait_for_active() - gone_at
    # A frozen peer comes back by itself when it is woken; one that was killed is started again.
    if number == signal.SIGKILL:
        cluster.kill(peer)
        cluster.start(peer)
    else:
        os.kill(cluster.processes[peer].pid, signal.SIGCONT)
    cluster.wait_until_ready()
    candidates.start(bearer)
    return took_s
