"""The time that 1,000 healthy workflows take beside 20 that block, spin or crash their worker, on one peer.

A culprit may delay the healthy workflows, so their time has no target, but none of them may fail. The detection time
lasts from the submission until the peer first logs a culprit or its suspects. A culprit that only occupies its own
thread is not logged, and runs until its timeout.
"""

import math
import re
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import quorate
from bench import culprits
from bench.cases import BenchOptions
from bench.cluster import BenchCluster
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.platforms.launcher import list_descendants

HEALTHY = 1_000
CULPRITS = 20
CULPRIT_TIMEOUT_S = 10.0
SYNC_EVERY = 10
"""Every tenth healthy workflow is synchronous."""
ASYNC_STEP_S = 2.0
SYNC_STEP_S = 0.05
DETECTION = re.compile("culprit_found|culprit_unknown")
POLL_S = 0.1
TIMEOUT_S = 120.0

Request = dict[str, Any]


class Scenario(NamedTuple):
    title: str
    culprit: Request | None
    has_long_task: bool = False


def _create_culprit(kind: str, place: str, fault: str) -> Request:
    return {"handler": f"bench.bad_{kind}", "args": {"place": place, "fault": fault}}


def _create_scenario(kind: str, place: str, fault: str) -> Scenario:
    return Scenario(f"{fault} in {place} of {kind}", _create_culprit(kind, place, fault))


def _create_lookalike(fault: str) -> Scenario:
    request = {"handler": "bench.healthy_async", "args": {"seconds": 0, "fault": fault}}
    return Scenario(f"{fault} in the healthy handler", request)


SCENARIOS = [
    Scenario("block in loop, beside a long task", _create_culprit("async", "loop", "block"), has_long_task=True),
    _create_scenario("async", "body", "block"),
    _create_scenario("async", "body", "spin"),
    _create_scenario("async", "loop", "segfault"),
    _create_scenario("async", "step", "compute_with_gil"),
    _create_scenario("sync", "step", "exit_process"),
    _create_scenario("sync", "loop", "block"),
    _create_scenario("sync", "body", "block"),
    _create_scenario("sync", "step", "block"),
    _create_scenario("async", "step", "block"),
    _create_scenario("async", "step", "spin"),
    _create_scenario("async", "loop", "spin"),
    _create_scenario("async", "body", "sleep_with_gil"),
    _create_scenario("async", "loop", "kill_process"),
    _create_lookalike("block"),
    _create_lookalike("segfault"),
]
QUICK_SCENARIOS = 6


class Run(NamedTuple):
    healthy_s: float
    """Infinite unless every healthy workflow has ended within `TIMEOUT_S`."""
    failed: int
    detection_s: float | None
    peak_workers: int


def neighbours(options: BenchOptions) -> Iterator[Measurement]:
    with monitor_host(options.directory) as monitor:
        usual = run_scenario(options.directory, Scenario("no culprit", None))
    yield Measurement("neighbours", f"{HEALTHY:,} healthy workflows alone", usual.healthy_s, "s", monitor.host)
    for scenario in SCENARIOS[: options.choose(len(SCENARIOS), QUICK_SCENARIOS)]:
        with monitor_host(options.directory) as monitor:
            run = run_scenario(options.directory, scenario)
        row = partial(Measurement, "neighbours", host=monitor.host)
        yield row(scenario.title, run.healthy_s, "s")
        yield row("  healthy workflows that failed", run.failed, "", target=0)
        if run.detection_s is not None:
            yield row("  detection time", run.detection_s, "s")
        yield row("  peak number of workers", run.peak_workers, "")


def run_scenario(directory: Path, scenario: Scenario) -> Run:
    with (
        BenchCluster(directory, modules=[culprits.__name__], peers=["a"]) as cluster,
        quorate.Client(cluster.urls, timeout=TIMEOUT_S) as client,
        ThreadPoolExecutor(1) as executor,
    ):
        quorate.gather(client.submit_many([_create_healthy(number, 0.0) for number in range(SYNC_EVERY)]), timeout=60)
        if scenario.has_long_task:
            client.submit(culprits.export)
        started_at = time.monotonic()
        detection_s = None
        peak_workers = 0
        healthy = executor.submit(_run_healthy, client, scenario)
        while not healthy.done():
            if detection_s is None and DETECTION.search(cluster.processes.read_log("a")):
                detection_s = time.monotonic() - started_at
            peak_workers = max(peak_workers, _count_workers(cluster.processes["a"].pid))
            time.sleep(POLL_S)
        ended_at, failed = healthy.result()
        return Run(ended_at - started_at, failed, detection_s, peak_workers)


def _count_workers(peer: int) -> int:
    """The fork server and each worker have a reaper above them."""
    return len(list_descendants(peer)) // 2 - 1


def _create_healthy(number: int, scale: float = 1.0) -> Request:
    if number % SYNC_EVERY == 0:
        return {"handler": "bench.healthy_sync", "args": {"seconds": scale * SYNC_STEP_S}}
    return {"handler": "bench.healthy_async", "args": {"seconds": scale * ASYNC_STEP_S}}


def _run_healthy(client: quorate.Client, scenario: Scenario) -> tuple[float, int]:
    """Submit the culprits evenly among the healthy workflows. Return when those have ended, and how many failed."""
    requests: list[tuple[Request, bool]] = []
    for number in range(HEALTHY):
        requests.append((_create_healthy(number), True))
        if scenario.culprit and number % (HEALTHY // CULPRITS) == 0:
            requests.append((scenario.culprit | {"timeout": CULPRIT_TIMEOUT_S}, False))
    handles = client.submit_many([request for request, _ in requests])
    healthy = [handle for handle, (_, is_healthy) in zip(handles, requests, strict=True) if is_healthy]
    failed = 0
    try:
        for handle in quorate.as_completed(healthy, timeout=TIMEOUT_S):
            failed += handle.exception() is not None
    except TimeoutError:
        return math.inf, failed
    return time.monotonic(), failed
