"""One run of orders: cuts of one length, again and again, while both sides take orders; then the book is reckoned up.

Law: nothing else strikes, so whatever the book lacks or has too much of is the fault of a cut.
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
"""What peers that are cut off do with orders of the queue `order.QUEUE`."""
WORKERS = {"min": 2, "max": 32}
"""Some orders last; they only wait."""


def run(settings: LiveRunSettings, application: str, cut_s: float, say: Reporter) -> LiveRunResult:
    """application: the module the peers serve. cut_s: how long each cut lasts.

    Raises as `quorate.netsim.live.run.run` does, and settle.CannotTell.
    """
    with prepare_cluster(settings, application, {"queues": {QUEUE: QUEUE_SETTINGS}, "workers": WORKERS}) as cluster:
        return run_interruptibly(_run(settings, cut_s, cluster, RunLog(say)))


async def _run(settings: LiveRunSettings, cut_s: float, cluster: ManagedCluster, tally: RunLog) -> LiveRunResult:
    async with start_cluster(cluster, tally) as stage:
        ledger.create(cluster.effects / ledger.FILE)
        words = f"{len(cluster.peers)} peers take orders; cuts of {cut_s:g} s for {settings.seconds:g} s"
        tally.report(f"{words}, seed {settings.seed}")
        shop = OrderWorkload(stage.http, settings.seed, settings.rate)
        await stage.run_and_heal(
            settings.seconds, shop, plan_partitions(settings.seed, cluster.peers, settings.seconds, cut_s)
        )
        told = await wait_for_reconciliation(stage.http)
        tally.report(_describe_reconciliation(told))
        evidence = await stage.collect_evidence(shop.requests, KEY_PREFIX)
    accounts = OrderEvidence(
        evidence=evidence,
        tried=frozenset(shop.attempted),
        receipts=shop.receipts,
        told=told,
        book=ledger.read(cluster.effects / ledger.FILE),
    )
    _save_evidence(cluster.directory, accounts)
    orders = OrderIndex(accounts)
    outcome = build_result(
        settings.seed, cluster.peers, cluster.network.mechanisms, ("partition",), evidence, run_checks(orders), tally
    )
    return msgspec.structs.replace(outcome, attempts=len(accounts.book.runs), account=summarize(orders))


def _describe_reconciliation(told: ObservedPartitionState) -> str:
    """How long it took after each cut."""
    taken_s = sorted(branch.seconds["total"] or 0.0 for branch in told.branches)
    if not told.is_settled or not taken_s:
        return "something is still to be reconciled" if taken_s else "there was nothing to reconcile"
    half_s, all_s = taken_s[(len(taken_s) - 1) // 2], taken_s[-1]
    return (
        f"all is reconciled: half of it {half_s:.1f} s after its cut, the last {all_s:.1f} s (some were cut off again)"
    )


def _save_evidence(folder: Path, accounts: OrderEvidence) -> None:
    """Beside the peers' logs and data and the book: all that was judged."""
    (folder / "accounts.json").write_bytes(msgspec.json.encode(accounts))
