"""Run the orders workload under repeated network partitions and then audit the ledger.

No other faults are injected, so any discrepancy is caused by partition handling.
"""

import random
from collections.abc import Sequence
from pathlib import Path

import msgspec

from quorate.netsim.live.faults import MECHANISMS, LiveFaultInjector
from quorate.netsim.live.harness import LiveHarness, LiveRunResult, LiveRunSettings
from quorate.netsim.live.managed import launch_cluster
from quorate.netsim.live.plan import END_MARGIN_S, FIRST_AT_S
from quorate.netsim.scenario.scenario import Fault, peer_names
from tests.netsim.orders import ledger
from tests.netsim.orders.checks import run_checks
from tests.netsim.orders.evidence import ObservedPartitionState, OrderEvidence, wait_for_reconciliation
from tests.netsim.orders.index import OrderIndex
from tests.netsim.orders.order import KEY_PREFIX, QUEUE
from tests.netsim.orders.workload import OrderWorkload

QUEUE_SETTINGS = {"on_partition": "finish", "island": "run", "on_conflict": "keep_first"}
"""How tasks in the queue `order.QUEUE` behave during a network partition."""
WORKERS = {"min": 2, "max": 32}
"""Many workers are needed because some orders sleep for a long time."""
PARTITION_GAP_S = (2.0, 8.0)
"""The minimum and maximum number of seconds between network partitions.

The minimum is deliberately short, so that a partition can begin while the cluster is still merging the results from the
previous one.
"""
THREE_WAY_PROBABILITY = 0.3
"""Probability that a network partition splits the cluster into three parts instead of two."""


def plan_partitions(seed: int, peers: Sequence[str], seconds: float, partition_s: float) -> tuple[Fault, ...]:
    """Generate repeated network partitions that each isolate a minority of the peers for `partition_s` seconds.

    Some partitions also cut off one more peer on its own, so that possibly no side has a majority. The last partition
    may be scheduled to end after the test does.
    """
    rng = random.Random(f"live cuts {seed}")
    schedule: list[Fault] = []
    at = FIRST_AT_S
    while at < seconds - END_MARGIN_S:
        shuffled = rng.sample(list(peers), len(peers))
        isolated = shuffled[:1] if rng.random() < THREE_WAY_PROBABILITY else []
        rest = shuffled[len(isolated) :]
        size = rng.randint(1, (len(peers) - 1) // 2)
        # A peer that is listed on both sides can reach neither.
        side, other_side = ((*isolated, *part) for part in (rest[:size], rest[size:]))
        mode = rng.choice(["hold", "hold", "reset"])
        schedule.append(Fault(at=round(at, 3), do="partition", on=side, to=other_side, for_s=partition_s, amount=mode))
        at += partition_s + rng.uniform(*PARTITION_GAP_S)
    return tuple(schedule)


async def run(settings: LiveRunSettings, size: int, partition_s: float, directory: Path) -> LiveRunResult:
    """Run the workload on `size` peers with network partitions of `partition_s` seconds."""
    peers = peer_names(size)
    config = {"modules": ["tests.netsim.orders.handlers"], "queues": {QUEUE: QUEUE_SETTINGS}, "workers": WORKERS}
    async with launch_cluster({peer: {} for peer in peers}, config, directory) as cluster:
        harness = LiveHarness(cluster.http, print, KEY_PREFIX)
        faults = LiveFaultInjector(cluster, harness)
        await faults.wait_for_startup()
        ledger.create(cluster.effects / ledger.FILE)
        async with harness.watch():
            harness.report(f"{size} peers take orders for {settings.seconds:g} s, seed {settings.seed}")
            workload = OrderWorkload(cluster.http, settings.seed, settings.rate)
            partitions = plan_partitions(settings.seed, peers, settings.seconds, partition_s)
            await faults.run_and_heal(settings.seconds, workload, [partitions])
            state = await wait_for_reconciliation(cluster.http)
            harness.report(_describe_reconciliation(state))
            evidence = await faults.collect_evidence(workload.requests)
    observed = OrderEvidence(
        evidence=evidence,
        tried=frozenset(workload.attempted),
        receipts=workload.receipts,
        partition_state=state,
        ledger=ledger.read(cluster.effects / ledger.FILE),
    )
    _save_evidence(cluster.directory, observed)
    return LiveRunResult(harness, MECHANISMS, evidence, run_checks(OrderIndex(observed)))


def _describe_reconciliation(state: ObservedPartitionState) -> str:
    """Describe how long the cluster took to merge the results that peers produced during network partitions."""
    durations_s = sorted(reconciliation.seconds["total"] or 0.0 for reconciliation in state.reconciliations)
    if not state.is_settled or not durations_s:
        return "reconciliation has not finished" if durations_s else "there was nothing to reconcile"
    median_s, max_s = durations_s[(len(durations_s) - 1) // 2], durations_s[-1]
    return f"reconciliation finished: median {median_s:.1f} s, maximum {max_s:.1f} s (including later partitions)"


def _save_evidence(directory: Path, observed: OrderEvidence) -> None:
    """Save the evidence next to the peers' logs and the ledger."""
    (directory / "evidence.json").write_bytes(msgspec.json.encode(observed))
