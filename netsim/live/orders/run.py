"""Run the orders workload under repeated network partitions and then audit the ledger.

No other faults are injected, so any discrepancy is caused by partition handling.
"""

from pathlib import Path

import msgspec

from quorate.netsim.live.cluster.managed import ManagedCluster
from quorate.netsim.live.harness import LiveRunSettings, prepare_cluster, start_cluster
from quorate.netsim.live.lifecycle import LiveRunResult, Reporter, build_result, run_interruptibly
from quorate.netsim.live.orders import ledger
from quorate.netsim.live.orders.checks import run_checks
from quorate.netsim.live.orders.evidence import ObservedPartitionState, OrderEvidence, wait_for_reconciliation
from quorate.netsim.live.orders.index import OrderIndex
from quorate.netsim.live.orders.order import KEY_PREFIX, QUEUE
from quorate.netsim.live.orders.summary import summarize
from quorate.netsim.live.orders.workload import OrderWorkload
from quorate.netsim.live.plan import plan_partitions
from quorate.netsim.live.run_log import RunLog

QUEUE_SETTINGS = {"on_partition": "finish", "island": "run", "on_conflict": "keep_first"}
"""How tasks in the queue `order.QUEUE` behave during a network partition."""
WORKERS = {"min": 2, "max": 32}
"""Many workers are needed because some orders sleep for a long time."""


def run(settings: LiveRunSettings, application: str, partition_s: float, report: Reporter) -> LiveRunResult:
    """Run the workload with network partitions of `partition_s` seconds.

    `application` is the peers' handler module.

    Raises the same exceptions as `quorate.netsim.live.run.run`, and `EvidenceUnavailableError`.
    """
    with prepare_cluster(settings, application, {"queues": {QUEUE: QUEUE_SETTINGS}, "workers": WORKERS}) as cluster:
        return run_interruptibly(_run(settings, partition_s, cluster, RunLog(report)))


async def _run(
    settings: LiveRunSettings, partition_s: float, cluster: ManagedCluster, run_log: RunLog
) -> LiveRunResult:
    async with start_cluster(cluster, run_log) as shards:
        (harness,) = shards.values()
        ledger.create(cluster.effects / ledger.FILE)
        message = (
            f"{len(cluster.peers)} peers take orders for {settings.seconds:g} s with partitions of {partition_s:g} s"
        )
        run_log.report(f"{message}, seed {settings.seed}")
        workload = OrderWorkload(harness.http, settings.seed, settings.rate)
        await harness.run_and_heal(
            settings.seconds, workload, plan_partitions(settings.seed, cluster.peers, settings.seconds, partition_s)
        )
        state = await wait_for_reconciliation(harness.http)
        run_log.report(_describe_reconciliation(state))
        evidence = await harness.collect_evidence(workload.requests, KEY_PREFIX)
    observed = OrderEvidence(
        evidence=evidence,
        tried=frozenset(workload.attempted),
        receipts=workload.receipts,
        partition_state=state,
        ledger=ledger.read(cluster.effects / ledger.FILE),
    )
    _save_evidence(cluster.directory, observed)
    orders = OrderIndex(observed)
    outcome = build_result(
        settings.seed, cluster.peers, cluster.network.mechanisms, ("partition",), evidence, run_checks(orders), run_log
    )
    return msgspec.structs.replace(outcome, attempts=len(observed.ledger.runs), summary=summarize(orders))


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
