"""A chaos test of several shards.

It first takes down each shard in turn, and then injects independent random faults into all shards at once.

Invariants:
- While a shard is down, no fault is active in any other shard.
- Each shard's clients send requests to the peers of all shards, and its evidence is checked separately.
"""

import asyncio
import itertools
import random
import time
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from quorate.netsim.live.checks import Findings, LiveCheckResult, run_check, run_checks
from quorate.netsim.live.evidence import DONE, SUBMIT, Evidence
from quorate.netsim.live.faults import LiveFaultInjector
from quorate.netsim.live.harness import RECOVERY_TIMEOUT_S, LiveHarness, LiveRunSettings, poll
from quorate.netsim.live.http_client import PeerHttpClient
from quorate.netsim.live.managed import launch_cluster
from quorate.netsim.live.plan import plan
from quorate.netsim.live.run import APPLICATION, CLIENTS, generate_task
from quorate.netsim.live.workload import TaskWorkload
from quorate.netsim.scenario.scenario import Fault

PEERS = {"default": ("a1", "b1", "c1"), "north": ("a2", "b2", "c2")}
"""The peers of each shard. A shard owns the namespace that has its name."""
OUTAGE_S = 7.0
"""Duration of a shard outage. It exceeds both the request deadline and the session TTL."""
WARM_UP_REQUESTS = 30
"""Requests before an outage, so that the outage interrupts running tasks and forwarded requests."""


class ShardOutage(msgspec.Struct, frozen=True):
    """The loss of a whole shard. Times are monotonic nanoseconds."""

    shard: str
    started_ns: int
    restarted_ns: int
    """The time at which the peers were restarted or resumed."""
    ended_ns: int
    """The time at which the peers were ready again."""


class ShardedEvidence(msgspec.Struct, frozen=True):
    """The peers and the evidence of each shard, by shard name, and the outages of whole shards."""

    peers: Mapping[str, Sequence[str]]
    shards: Mapping[str, Evidence]
    outages: Sequence[ShardOutage]


def requests_are_forwarded(run: ShardedEvidence) -> Findings:
    """Check that every shard served requests that entered through a peer of another shard."""
    for shard, evidence in run.shards.items():
        outcomes = [request.outcome for request in evidence.requests if request.via not in run.peers[shard]]
        yield from [None] * outcomes.count(DONE)
        if outcomes and DONE not in outcomes:
            yield f"none of {len(outcomes)} requests for {shard} succeeded through a peer of another shard"


def shards_fail_independently(run: ShardedEvidence) -> Findings:
    """Check that an outage causes no failed request, no lost attempt and no standstill in any other shard."""
    for outage in run.outages:
        for shard, evidence in run.shards.items():
            if shard != outage.shard:
                for problem in _find_errors(evidence, outage, run.peers[outage.shard]):
                    yield problem and f"{shard}, during the outage of {outage.shard}: {problem}"


def _find_errors(evidence: Evidence, outage: ShardOutage, lost_peers: Sequence[str]) -> Findings:
    for request in evidence.requests:
        if (
            request.via not in lost_peers
            and request.ended_ns > outage.started_ns
            and request.invoked_ns < outage.ended_ns
        ):
            # A 409 is the correct response to a request to change a task that has already finished.
            is_served = request.outcome == DONE or (request.action != SUBMIT and request.status == 409)
            yield None if is_served else f"{request.action} of key {request.key} via {request.via}: {request.error}"
    tasks = {task.id: task for held in evidence.tasks.values() for task in held.values()}
    runs = [run for run in evidence.effects or () if outage.started_ns < run.at_ns < outage.ended_ns and not run.label]
    for run in runs:
        task = tasks.get(run.task)
        # The workload makes some attempts fail and cancels some tasks. Every other attempt must commit its result.
        is_expected = run.outcome == "failed" or (
            task is not None and (task.state == "cancelled" or task.fence == run.fence)
        )
        yield None if is_expected else f"attempt {run.attempt} of task {run.task} on {run.peer} was lost"
    started = {run.task for run in evidence.effects or () if run.at_ns < outage.restarted_ns}
    halfway_ns = (outage.started_ns + outage.restarted_ns) // 2
    for request in evidence.requests:
        task = tasks.get(request.task)
        if request.action == SUBMIT and outage.started_ns < request.ended_ns < halfway_ns and task and task.attempt:
            is_expected = task.id in started or task.state == "cancelled"
            yield None if is_expected else f"task {task.id} did not start until the lost shard was back"


SHARD_CHECKS = {
    requests_are_forwarded: "routing: any peer accepts a request for any shard",
    shards_fail_independently: "isolation: losing a whole shard causes no error in the other shards",
}


def run_shard_checks(run: ShardedEvidence) -> list[LiveCheckResult]:
    """Run the checks that involve more than one shard."""
    return [run_check(check, guarantee, run) for check, guarantee in SHARD_CHECKS.items()]


class _Shard(NamedTuple):
    harness: LiveHarness
    faults: LiveFaultInjector
    clients: TaskWorkload


async def run_shards(settings: LiveRunSettings, directory: Path) -> list[LiveCheckResult]:
    """Run the test, and return the results of each shard's checks and of the checks between shards."""
    entries = {peer: {"shard": name} for name, peers in PEERS.items() for peer in peers}
    sharding = {"default_shard": "default", "shards": {"default": {}, "north": {"namespaces": ["north"]}}}
    async with (
        launch_cluster(entries, {"modules": [APPLICATION], **sharding}, directory) as cluster,
        AsyncExitStack() as stack,
    ):
        shards = {}
        for n, (name, peers) in enumerate(PEERS.items()):
            # The header restricts task listings to this shard, so that a task in the wrong shard is missed.
            http = PeerHttpClient({peer: cluster.http.urls[peer] for peer in peers}, None, {"Quorate-Shard": name})
            harness = LiveHarness(await stack.enter_async_context(http), print, f"live-{name}-", name)
            make_task, rate = partial(_generate_task, name), settings.rate / len(PEERS)
            clients = TaskWorkload(cluster.http, settings.seed + n, CLIENTS, rate, harness.key_prefix, make_task)
            shards[name] = _Shard(harness, LiveFaultInjector(cluster, harness), clients)
            await shards[name].faults.wait_for_startup()
            await stack.enter_async_context(harness.watch())
        kinds = [kind for kind in ("kill", "freeze") if kind in settings.families]
        outages = [await _take_down(kind, name, shards) for kind, name in itertools.product(kinds, shards)]
        async with asyncio.TaskGroup() as group:
            for n, (harness, faults, clients) in enumerate(shards.values()):
                harness.started_at = time.monotonic()
                schedule = plan(settings.seed + n, harness.http.peers, settings.seconds, settings.families)
                group.create_task(faults.run_and_heal(settings.seconds, clients, schedule))
        evidence = {name: await shard.faults.collect_evidence(shard.clients.requests) for name, shard in shards.items()}
    results = [result for each in evidence.values() for result in run_checks(each)]
    return results + run_shard_checks(ShardedEvidence(PEERS, evidence, outages))


def _generate_task(namespace: str, rng: random.Random, key: str) -> dict[str, Any]:
    return generate_task(rng, key) | {"namespace": namespace}


async def _take_down(kind: str, lost: str, shards: Mapping[str, _Shard]) -> ShardOutage:
    """Kill or freeze one whole shard under load, and wait until it has recovered."""
    workloads, everyone = [shard.clients for shard in shards.values()], shards[lost].clients.entry_peers
    sent_before = sum(len(workload.requests) for workload in workloads)

    async def is_warm() -> bool:
        return sum(len(workload.requests) for workload in workloads) >= sent_before + WARM_UP_REQUESTS

    async with asyncio.TaskGroup() as group:
        for workload in workloads:
            group.create_task(workload.run())
        await poll(is_warm, RECOVERY_TIMEOUT_S)
        # All clients fail over to the remaining peers, which therefore also forward requests to the lost shard.
        for workload in workloads:
            workload.entry_peers = tuple(peer for peer in everyone if peer not in PEERS[lost])
        started_ns = time.monotonic_ns()
        await shards[lost].faults.inject(Fault(at=0.0, do=kind, on=PEERS[lost], for_s=OUTAGE_S))
        await shards[lost].faults.wait_for_recovery(PEERS[lost])
        outage = ShardOutage(lost, started_ns, started_ns + int(OUTAGE_S * 1e9), time.monotonic_ns())
        for workload in workloads:
            workload.stop()
            workload.entry_peers = everyone
    # The next outage must not be blamed for the attempts that this one interrupted.
    await poll(shards[lost].harness.is_idle, RECOVERY_TIMEOUT_S)
    return outage
