"""Twenty reloads under a steady load of short tasks, long tasks and workflows, on one peer and on three.

Every fourth reload has broken code. Each handler and step appends a line to a ledger outside the cluster when it
starts, which shows what ran twice and how long each task waited. The application sleeps during its import, so that
the import does not compete with the peers for the CPU.
"""

import itertools
import math
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import chdir
from pathlib import Path
from typing import Any

import quorate
from bench.cases import BenchOptions
from bench.cluster import IDS, BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host

APPLICATION = """
import time, quorate

time.sleep({import_s})

def record(name, submitted_at=None):
    waited_s = 0.0 if submitted_at is None else time.monotonic() - submitted_at
    with open({ledger!r}, "a") as file:
        file.write(f"{{name}} {{waited_s}}\\n")

@quorate.task("reloads.short")
def short(name, submitted_at):
    record(name, submitted_at)
    return {version}

@quorate.task("reloads.long")
def long(name, submitted_at):
    record(name, submitted_at)
    time.sleep({long_s})

@quorate.step
def step(name, submitted_at=None):
    record(name, submitted_at)

@quorate.workflow("reloads.workflow")
def workflow(name, submitted_at):
    step(name, submitted_at)
    quorate.sleep(2)
    short(name + "-child", None)
    step(name + "-last")

{fault}
"""
FAULTS = (
    "def broken(:",
    "import not_installed",
    "quorate.on_worker_start(lambda: 1 / 0)",
    "import os; os._exit(1)",
    "time.sleep(3600)",
)
IMPORT_S = 1.0
LONG_S = 8.0
HANG_TIMEOUT_S = 5.0
RESULT_TIMEOUT_S = 120.0
INTERVAL_S = 0.1
MIX = ("long", *["short"] * 8, "workflow", *["short"] * 9, "workflow")
"""The handlers that the load submits in turn. Four long tasks run at any time."""


class SteadyLoad:
    """Submits tasks from a thread until it is closed. Each gets its name and the time of its submission."""

    def __init__(self, client: quorate.Client, application: str, mix: Sequence[str]) -> None:
        self.names: list[str] = []
        self.handles: list[quorate.Handle[Any]] = []
        self.failed_count = 0
        self.longest_submit_s = 0.0
        self._client = client
        self._application = application
        self._mix = mix
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def _run(self) -> None:
        for number, handler in enumerate(itertools.cycle(self._mix)):
            name = f"{handler}-{number}"
            began_at = time.monotonic()
            try:
                self.handles.append(self._client.submit(f"{self._application}.{handler}", name, began_at))
                self.names.append(name)
            except quorate.QuorateError:
                self.failed_count += 1
            self.longest_submit_s = max(self.longest_submit_s, time.monotonic() - began_at)
            if self._stopped.wait(began_at + INTERVAL_S - time.monotonic()):
                return

    def close(self) -> None:
        self._stopped.set()
        self._thread.join()


def reloads(options: BenchOptions) -> Iterator[Measurement]:
    for peers in (IDS[:1], IDS):
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            yield from _measure(Path(directory).absolute(), peers, options.choose(20, 4))


def _measure(directory: Path, peers: Sequence[str], count: int) -> Iterator[Measurement]:
    ledger = directory / "ledger"
    faults = itertools.cycle(FAULTS)

    def install(version: int, fault: str = "") -> None:
        source = APPLICATION.format(version=version, fault=fault, ledger=str(ledger), import_s=IMPORT_S, long_s=LONG_S)
        (directory / "reloads_app.py").write_text(source)

    install(0)
    cluster = BenchCluster(directory, modules=["reloads_app"], peers=peers)
    # The peers find the module in their working directory.
    with chdir(directory), cluster, quorate.Client(cluster.urls) as client, monitor_host(directory) as monitor:
        load = SteadyLoad(client, "reloads", MIX)
        unexpected_count = 0
        try:
            for version in range(1, count + 1):
                fault = next(faults) if version % 4 == 3 else ""
                install(version, fault)
                has_reloaded = _reload(cluster, HANG_TIMEOUT_S if fault == FAULTS[-1] else RESULT_TIMEOUT_S)
                served = client.run("reloads.short", f"probe-{version}", None)
                unexpected_count += (has_reloaded, served) != ((False, version - 1) if fault else (True, version))
        finally:
            load.close()
        failed_tasks = sum([handle.exception(RESULT_TIMEOUT_S) is not None for handle in load.handles])
    starts = [line.split() for line in ledger.read_text().splitlines()]
    repeated_count = sum([runs - 1 for runs in Counter([name for name, _ in starts]).values()])
    longest_wait_s = max([float(waited_s) for _, waited_s in starts], default=math.inf)
    for name, value, unit, target in (
        (f"{len(peers)} peer(s): reloads with a wrong outcome, out of {count}", unexpected_count, "", 0.0),
        (f"  failed submissions out of {len(load.handles) + load.failed_count:,}", load.failed_count, "", 0.0),
        ("  failed tasks", failed_tasks, "", 0.0),
        (f"  repeated handlers and steps out of {len(starts):,}", repeated_count, "", 0.0),
        ("  longest submit", load.longest_submit_s, "s", 1.0),
        ("  longest wait for a start", longest_wait_s, "s", 1.0),
    ):
        yield Measurement("reloads", name, value, unit, monitor.host, target)


def _reload(cluster: BenchCluster, timeout_s: float) -> bool:
    """Reload the peers as `quorate cluster reload` does, and return whether all of them have succeeded."""
    for peer in cluster.peers:
        with quorate.Client(cluster.url(peer)) as client:
            try:
                client.operations.reload(peer, timeout_s)
            except quorate.ConflictError:
                return False
    return True
