"""Checks every peer against the ledger, which the handlers and clients have written outside the cluster.

An execution may be repeated only if its outcome was never committed. The receipt that a client saw must therefore
still be the result on every peer, and it must come from the last execution.
"""

from collections import defaultdict
from typing import Any

import quorate
from tests.upgrades import bank
from tests.upgrades.cluster import TIMEOUT_S, BankCluster

WAKE_KEY = "wake"
"""The idempotency key of the signal that wakes the sleeping workflow."""


def audit(cluster: BankCluster, savings: list[int] = bank.SAVINGS) -> None:
    """End the load, wake the sleeping workflows, and assert that nothing was lost or repeated."""
    cluster.dismiss_customers()
    workflows = {note["subject"]: note["task"] for note in cluster.read_ledger("started")}
    with quorate.Client(cluster.url("a"), timeout=TIMEOUT_S) as client:
        client.schedules.pause("tick")
        client.resume("queue", f"default/{bank.CLOSED_QUEUE}")
        client.signal(workflows["saver"], bank.wake, len(savings), key=WAKE_KEY)
        for name in cluster.customers:
            client.signal(workflows[name], bank.deposit, "")
    for peer in cluster.ids:
        with quorate.Client(cluster.url(peer), timeout=TIMEOUT_S) as client:
            results = {name: client.task(task).result(TIMEOUT_S) for name, task in workflows.items()}
            receipts = _check_workflows(cluster, results, savings)
            receipts += _check_payments(cluster, peer) + _check_schedule(client)
            check_executions(cluster.read_ledger("ran"), receipts)
            _check_lock(cluster, client)
            for note in cluster.read_ledger("stored"):
                assert client.task(note["task"]).result(TIMEOUT_S)[::-1] == bank.make_document(note["subject"]), note
    cluster.wait_until_ready()


def check_executions(executions: list[dict[str, Any]], receipts: list[str]) -> None:
    """Assert that each effect belongs to one task and has one committed receipt, which is that of its last run."""
    by_subject = defaultdict(list)
    for execution in sorted(executions, key=lambda execution: execution["fence"]):
        by_subject[execution["subject"]].append(execution)
    for runs in by_subject.values():
        assert len({run["task"] for run in runs}) == 1, f"several tasks caused one effect: {runs}"
        assert len({run["fence"] for run in runs}) == len(runs), f"an attempt ran twice: {runs}"
    last = [runs[-1]["receipt"] for runs in by_subject.values()]
    assert sorted(last) == sorted(receipts), f"effects were lost or repeated: {set(last) ^ set(receipts)}"


def _subjects(receipts: list[str]) -> list[str]:
    return [receipt.partition(" ")[0] for receipt in receipts]


def _check_workflows(cluster: BankCluster, results: dict[str, Any], savings: list[int]) -> list[str]:
    (before_sleep,) = cluster.read_ledger("published", subject="saver")
    expected = {"receipt": before_sleep["receipt"], "savings": savings, "is_intact": True}
    assert results["saver"] == expected, results["saver"]
    assert _subjects(results["pool"]) == [f"item-{item}" for item in range(bank.POOL_ITEMS)], results["pool"]
    receipts = [before_sleep["receipt"], *results["pool"]]
    for name in cluster.customers:
        seen = [note["receipt"] for note in cluster.read_ledger("published", subject=name)]
        assert _subjects(seen) == [f"{name}-deposit-{number}" for number in range(len(seen))], seen
        assert results[name] == seen, (results[name], seen)
        receipts += seen
    return receipts


def _check_payments(cluster: BankCluster, peer: str) -> list[str]:
    seen = {note["task"]: note["receipt"] for note in cluster.read_ledger("paid")}
    stored = cluster.wait_for_tasks(peer, seen)
    for task, receipt in seen.items():
        assert stored[task].get("result") == receipt, (stored[task], receipt)
    return list(seen.values())


def _check_schedule(client: quorate.Client) -> list[str]:
    receipts = [client.task(info.id).result(TIMEOUT_S) for info in client.tasks(handler=bank.tick.name)]
    seconds = sorted(int(subject.removeprefix("tick-")) for subject in _subjects(receipts))
    assert seconds == list(range(seconds[0], seconds[-1] + 1)), f"occurrences were lost or repeated: {seconds}"
    return receipts


def _check_lock(cluster: BankCluster, client: quorate.Client) -> None:
    notes = cluster.read_ledger("locked", "counted")
    rounds = client.kv.get("rounds").value
    assert [note["kind"] for note in notes] == ["locked", "counted"] * rounds, (rounds, notes)
    assert [note["value"] for note in notes[1::2]] == list(range(1, rounds + 1)), notes
    fences = [note["fence"] for note in notes[::2]]
    assert fences == sorted(set(fences)), fences
