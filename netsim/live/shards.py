"""Run a live chaos test on a sharded cluster.

The run first takes down each shard in turn. It then injects independent random faults into all shards at once.

Invariants:
- While a shard is down, no fault is active in any other shard.
- Each shard's clients send requests to the peers of all shards, and its evidence is checked separately.
"""

import asyncio
import itertools
import time
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from quorate.netsim.live.checks.evidence import Evidence
from quorate.netsim.live.checks.shards import ShardedEvidence, ShardOutage, merge_results, run_shard_checks
from quorate.netsim.live.cluster import convergence
from quorate.netsim.live.cluster.http_client import PeerCredentials, PeerHttpClient
from quorate.netsim.live.cluster.managed import ManagedCluster
from quorate.netsim.live.harness import LiveHarness, LiveRunSettings, prepare_cluster, start_cluster
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_common_checks, run_interruptibly
from quorate.netsim.live.plan import FAMILIES, SHARD_OUTAGES, plan
from quorate.netsim.live.run import CLIENTS, KEY_PREFIX, generate_task, save_evidence
from quorate.netsim.live.run_log import RunLog
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

OUTAGE_S = 7.0
"""Duration of a shard outage. It exceeds both the request deadline and the session TTL."""
WARM_UP_S = 1.5
"""Seconds of load before an outage, so that the outage interrupts running tasks and forwarded requests."""


def run_sharded(
    settings: LiveRunSettings, application: str, families: Sequence[str], report: Reporter
) -> LiveRunResult:
    """Run a chaos test on several shards. The arguments and exceptions are those of `quorate.netsim.live.run.run`."""
    with prepare_cluster(settings, application, {}) as cluster:
        return run_interruptibly(_run(settings, families, cluster, RunLog(report)))


async def _run(
    settings: LiveRunSettings, families: Sequence[str], cluster: ManagedCluster, run_log: RunLog
) -> LiveRunResult:
    outage_kinds = [kind for family, kind in SHARD_OUTAGES.items() if family in families]
    seeds = {shard: settings.seed * settings.shards + n for n, shard in enumerate(cluster.shards)}
    async with start_cluster(cluster, run_log) as shards, PeerHttpClient(cluster.urls, PeerCredentials()) as http:
        run_log.report(f"{len(cluster.peers)} peers in {len(shards)} shards are up, seed {settings.seed}")
        clients = {shard: _create_clients(http, shard, seeds[shard], settings.rate / len(shards)) for shard in shards}
        outages = [await _take_down(*outage, shards, clients) for outage in itertools.product(outage_kinds, shards)]
        run_log.report(f"faults in all shards for {settings.seconds:g} s")
        schedules, now = {}, run_log.now()
        async with asyncio.TaskGroup() as group:
            for shard, harness in shards.items():
                schedules[shard] = plan(seeds[shard], harness.peers, settings.seconds, families)
                delayed = [replace(fault, at=now + fault.at) for fault in schedules[shard]]
                group.create_task(harness.run_and_heal(settings.seconds, clients[shard], delayed))
        evidence = {
            shard: await shards[shard].collect_evidence(clients[shard].requests, KEY_PREFIX) for shard in shards
        }
    for shard in shards:
        (cluster.directory / shard).mkdir()
        save_evidence(cluster.directory / shard, evidence[shard], settings, schedules[shard])
    verdicts = merge_results({shard: run_common_checks(evidence[shard]) for shard in shards})
    verdicts += run_shard_checks(ShardedEvidence(cluster.shards, evidence, outages))
    combined = Evidence(
        requests=[request for part in evidence.values() for request in part.requests],
        tasks={
            "": {key: task for part in evidence.values() for held in part.tasks.values() for key, task in held.items()}
        },
        effects=[run for part in evidence.values() for run in part.effects or ()],
        incidents=run_log.incidents,
    )
    kinds = [*outage_kinds, *(kind for family in FAMILIES if family in families for kind in FAMILIES[family])]
    return build_result(settings.seed, cluster.peers, cluster.network.mechanisms, kinds, combined, verdicts, run_log)


def _create_clients(http: PeerHttpClient, shard: str, seed: int, rate: float) -> TaskWorkload:
    return TaskWorkload(
        http,
        seed,
        CLIENTS,
        rate,
        f"{KEY_PREFIX}{shard}-",
        lambda rng, key: generate_task(rng, key) | {"namespace": shard},
    )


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
    await convergence.wait_until_idle(shards[lost].http, KEY_PREFIX, {})
    return outage
