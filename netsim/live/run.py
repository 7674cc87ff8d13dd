"""Run a live chaos test: start a cluster, apply load and faults, heal it and check the guarantees.

With several shards, the run first takes down each shard in turn. It then injects independent random faults into all
shards at once.

Invariants:
- A run has a time limit, and all its processes are gone however it ends.
- While a shard is down, no fault is active in any other shard.
- Each shard's clients send requests to the peers of all shards, and its evidence is checked separately.
"""

import asyncio
import itertools
import random
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.netsim.live.checks import ShardedEvidence, ShardOutage, merge_results, run_common_checks, run_shard_checks
from quorate.netsim.live.evidence import ORDER, Evidence, history_lines
from quorate.netsim.live.harness import LiveHarness, LiveRunSettings, prepare_cluster, start_cluster
from quorate.netsim.live.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_interruptibly
from quorate.netsim.live.managed import ManagedCluster
from quorate.netsim.live.monitor import wait_until_idle
from quorate.netsim.live.plan import FAMILIES, SHARD_OUTAGES, plan
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

CLIENTS = 8
KEY_PREFIX = "live-"
RUN_S = (0.0, 0.6)
FAILURE_PROBABILITY = 0.15
WORKFLOW_PROBABILITY = 0.2
OUTAGE_S = 7.0
"""Duration of a shard outage. It exceeds both the request deadline and the session TTL."""
WARM_UP_S = 1.5
"""Seconds of load before an outage, so that the outage interrupts running tasks and forwarded requests."""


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
    outage_kinds = [kind for family, kind in SHARD_OUTAGES.items() if family in families and settings.shards > 1]
    seeds = {shard: settings.seed * settings.shards + n for n, shard in enumerate(cluster.shards)}
    async with start_cluster(cluster, run_log) as shards, PeerHttpClient(cluster.urls, PeerCredentials()) as http:
        clients = {shard: _create_clients(http, shard, seeds[shard], settings.rate / len(shards)) for shard in shards}
        outages = [await _take_down(*outage, shards, clients) for outage in itertools.product(outage_kinds, shards)]
        run_log.report(f"{len(cluster.peers)} peers are up; faults for {settings.seconds:g} s, seed {settings.seed}")
        schedules, now = {}, run_log.now()
        async with asyncio.TaskGroup() as group:
            for shard, harness in shards.items():
                schedules[shard] = plan(seeds[shard], harness.peers, settings.seconds, families)
                delayed = [replace(fault, at=now + fault.at) for fault in schedules[shard]]
                group.create_task(harness.run_and_heal(settings.seconds, clients[shard], delayed))
        evidence = {name: await shards[name].collect_evidence(clients[name].requests, KEY_PREFIX) for name in shards}
    for shard in shards:
        _save_evidence(cluster.directory / shard, evidence[shard], settings, schedules[shard])
    verdicts = merge_results({shard: run_common_checks(evidence[shard]) for shard in shards})
    if settings.shards > 1:
        verdicts += run_shard_checks(ShardedEvidence(cluster.shards, evidence, outages))
    tasks = {key: task for part in evidence.values() for held in part.tasks.values() for key, task in held.items()}
    combined = Evidence(
        requests=[request for part in evidence.values() for request in part.requests],
        tasks={"": tasks},
        effects=[run for part in evidence.values() for run in part.effects or ()],
        incidents=run_log.incidents,
    )
    kinds = [*outage_kinds, *(kind for family in FAMILIES if family in families for kind in FAMILIES[family])]
    return build_result(settings.seed, cluster.peers, cluster.network.mechanisms, kinds, combined, verdicts, run_log)


def _create_clients(http: PeerHttpClient, shard: str, seed: int, rate: float) -> TaskWorkload:
    def make_task(rng: random.Random, key: str) -> dict[str, Any]:
        return generate_task(rng, key) | {"namespace": shard or "default"}

    return TaskWorkload(http, seed, CLIENTS, rate, f"{KEY_PREFIX}{shard}-", make_task)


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


def _save_evidence(directory: Path, evidence: Evidence, settings: LiveRunSettings, schedule: Sequence[Fault]) -> None:
    """Save the history, requests, evidence and fault schedule next to the peers' logs."""
    directory.mkdir(exist_ok=True)
    lines = msgspec.json.Encoder().encode_lines
    (directory / "history.jsonl").write_bytes(lines(history_lines(evidence)))
    (directory / "requests.jsonl").write_bytes(lines(evidence.requests))
    (directory / "evidence.json").write_bytes(msgspec.json.encode(evidence))
    (directory / "schedule.json").write_bytes(msgspec.json.encode({"seed": settings.seed, "faults": schedule}))


async def _take_down(
    kind: str, lost: str, shards: Mapping[str, LiveHarness], clients: Mapping[str, TaskWorkload]
) -> ShardOutage:
    """Kill or freeze one whole shard under load, and wait until it has recovered."""
    everyone = clients[lost].entry_peers
    async with asyncio.TaskGroup() as group:
        for workload in clients.values():
            group.create_task(workload.run())
        await asyncio.sleep(WARM_UP_S)
        # All clients fail over to the remaining peers, which therefore also forward requests to the lost shard.
        for workload in clients.values():
            workload.entry_peers = tuple(peer for peer in everyone if peer not in shards[lost].peers)
        started_ns = time.monotonic_ns()
        await shards[lost].inject_and_recover(Fault(at=0.0, do=kind, on=("all",), for_s=OUTAGE_S))
        outage = ShardOutage(lost, started_ns, started_ns + int(OUTAGE_S * 1e9), time.monotonic_ns())
        for workload in clients.values():
            workload.stop()
            workload.entry_peers = everyone
    # The next outage must not be blamed for the attempts that this one interrupted.
    await wait_until_idle(shards[lost].http, KEY_PREFIX, {})
    return outage
