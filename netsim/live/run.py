"""Run a live chaos test: start a cluster, apply load and faults, heal it and check the guarantees.

Invariant: a run has a time limit, and all its processes are gone however it ends.
"""

import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from quorate.netsim.live.checks.evidence import ORDER, Evidence, history_lines
from quorate.netsim.live.cluster.managed import ManagedCluster
from quorate.netsim.live.harness import LiveRunSettings, prepare_cluster, start_cluster
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_common_checks, run_interruptibly
from quorate.netsim.live.plan import FAMILIES, plan
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

CLIENTS = 8
KEY_PREFIX = "live-"
RUN_S = (0.0, 0.6)
FAILURE_PROBABILITY = 0.15
WORKFLOW_PROBABILITY = 0.2


def run(settings: LiveRunSettings, application: str, families: Sequence[str], report: Reporter) -> LiveRunResult:
    """Run a chaos test with the given fault families. `application` is the peers' handler module.

    Raises:
        PeerExitedError: A peer failed to start.
        OSError: The cluster could not be set up in time.
        KeyboardInterrupt: The run was interrupted.
    """
    with prepare_cluster(settings, application, {}) as cluster:
        return run_interruptibly(_run(settings, families, cluster, RunLog(report)))


async def _run(
    settings: LiveRunSettings, families: Sequence[str], cluster: ManagedCluster, run_log: RunLog
) -> LiveRunResult:
    async with start_cluster(cluster, run_log) as shards:
        (harness,) = shards.values()
        run_log.report(f"{len(cluster.peers)} peers are up; faults for {settings.seconds:g} s, seed {settings.seed}")
        clients = TaskWorkload(harness.http, settings.seed, CLIENTS, settings.rate, KEY_PREFIX, generate_task)
        schedule = plan(settings.seed, cluster.peers, settings.seconds, families)
        await harness.run_and_heal(settings.seconds, clients, schedule)
        evidence = await harness.collect_evidence(clients.requests, KEY_PREFIX)
    save_evidence(cluster.directory, evidence, settings, schedule)
    kinds = [kind for family in FAMILIES if family in families for kind in FAMILIES[family]]
    return build_result(
        settings.seed, cluster.peers, cluster.network.mechanisms, kinds, evidence, run_common_checks(evidence), run_log
    )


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


def save_evidence(directory: Path, evidence: Evidence, settings: LiveRunSettings, schedule: Sequence[Fault]) -> None:
    """Save the history, requests, evidence and fault schedule show to the peers' logs."""
    lines = msgspec.json.Encoder().encode_lines
    (directory / "history.jsonl").write_bytes(lines(history_lines(evidence)))
    (directory / "requests.jsonl").write_bytes(lines(evidence.requests))
    (directory / "evidence.json").write_bytes(msgspec.json.encode(evidence))
    (directory / "schedule.json").write_bytes(msgspec.json.encode({"seed": settings.seed, "faults": schedule}))
