"""Run a live chaos test: start a cluster, apply load and faults, heal it and check the guarantees.

Invariant: a run has a time limit, and all its processes are gone however it ends.
"""

import random
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, nullcontext
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.live.checks import run_checks
from quorate.netsim.live.evidence import ORDER, history_events
from quorate.netsim.live.faults import MECHANISMS, LiveFaultInjector
from quorate.netsim.live.harness import LiveHarness, LiveRunResult, LiveRunSettings
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.managed import launch_cluster
from quorate.netsim.live.plan import plan
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import peer_names

APPLICATION = "quorate.cli.netsim.live_handlers"
CLIENTS = 8
KEY_PREFIX = "live-"
RUN_S = (0.0, 0.6)
FAILURE_PROBABILITY = 0.15
WORKFLOW_PROBABILITY = 0.2


async def run(
    settings: LiveRunSettings,
    size: int,
    keep: Path | None,
    write: Callable[[str], None],
    connect: Callable[[PeerHttpClient], AbstractAsyncContextManager[PeerHttpClient]] = nullcontext,
) -> LiveRunResult:
    """Run a chaos test on `size` new peers, and leave its files in `keep`. May raise `ClusterNotReadyError`.

    `connect` can give the workload another route to the peers than that of the checks, such as one through a proxy.
    """
    peers = peer_names(size)
    schedule = plan(settings.seed, peers, settings.seconds, settings.families)
    async with launch_cluster({peer: {} for peer in peers}, {"modules": [APPLICATION]}, keep) as cluster:
        harness = LiveHarness(cluster.http, write, KEY_PREFIX)
        faults = LiveFaultInjector(cluster, harness)
        await faults.wait_for_startup()
        async with connect(cluster.http) as route, harness.watch():
            harness.report(f"{size} peers are up; faults for {settings.seconds:g} s, seed {settings.seed}")
            clients = TaskWorkload(route, settings.seed, CLIENTS, settings.rate, KEY_PREFIX, generate_task)
            await faults.run_and_heal(settings.seconds, clients, schedule)
            evidence = await faults.collect_evidence(clients.requests)
    if keep is not None:
        (keep / "history.jsonl").write_bytes(msgspec.json.Encoder().encode_lines(history_events(evidence)))
        (keep / "evidence.json").write_bytes(msgspec.json.encode(evidence))
        (keep / "schedule.json").write_bytes(msgspec.json.encode({"seed": settings.seed, "faults": schedule}))
    return LiveRunResult(harness, MECHANISMS, evidence, run_checks(evidence))


def generate_task(rng: random.Random, key: str) -> dict[str, Any]:
    """Generate a short task, which may fail once or twice before it succeeds, or a workflow, which may fail."""
    failures = rng.randint(1, 2) if rng.random() < FAILURE_PROBABILITY else 0
    seconds = round(rng.uniform(*RUN_S), 3)
    if rng.random() < WORKFLOW_PROBABILITY:
        return {"handler": ORDER, "args": {"seconds": seconds, "failures": rng.choice((0, 0, 1))}}
    return {
        "handler": "chaos.record",
        "args": {"seconds": seconds, "failures": failures},
        "retry": {"max": 50, "schedule": [0.1, 0.2, 0.5, 1.0]},
        "labels": {"of": key},
    }
