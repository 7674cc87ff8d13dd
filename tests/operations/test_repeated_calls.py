"""Check the section "Work that is lost or repeated" of the backup guide, by doing the same work twice from a backup."""

from collections import defaultdict
from pathlib import Path

import pytest

import quorate
from tests.operations.features import is_known, read_error, read_result, wait_for, wait_for_stage
from tests.operations.installation import Installation
from tests.operations.runbook import run_runbook
from tests.operations.shop import payments, tasks

pytestmark = [pytest.mark.slow, pytest.mark.real_peers]

SAME_CALL = [
    "task in the backup",
    "call of a workflow that had not started",
    "step",
    "child task",
    "call with a random argument",
    "call after a restart",
    "task that is retried",
    "workflow that is retried from the failure",
    "saga that is retried",
]
SAME_ID_WITH_OTHER_ARGUMENTS = [
    "task that a handler submits",
    "call that differs in an optional field",
    "call whose arguments are not compared",
]
NEW_ID = [
    "task that is submitted again with its key",
    "workflow that is submitted again with its key",
    "call with the time",
    "call with another signal's value",
    "call with another result",
    "call of a child workflow that was created later",
    "workflow that is retried from the start",
]

Calls = dict[str, dict[str, str]]
"""The action of each `call_id`, by subject."""


class Work:
    """The tasks that the backup contains."""

    def __init__(self, site: Installation) -> None:
        self._site = site
        submit = site.client.submit
        self._checkout = submit(payments.checkout).id
        self._held = [
            submit(tasks.book.options(held=True), "task in the backup", "pay").id,
            submit(payments.pay_once.options(held=True), "call of a workflow that had not started").id,
            submit(payments.bill_customers.options(held=True)).id,
        ]
        self._failed_task = submit(tasks.ship, "task that is retried").id
        self._continued = submit(tasks.deliver, "workflow that is retried from the failure").id
        self._started_again = submit(tasks.deliver, "workflow that is retried from the start").id
        self._saga = submit(tasks.order, "saga that is retried").id
        site.client.signal(self._saga, tasks.approval, "ada")
        for task in (self._failed_task, self._continued, self._started_again, self._saga):
            assert read_error(site, task)
        for subject in (*SAME_CALL, *NEW_ID):
            site.set_flag(subject)
        site.client.schedules.set(
            "billing", "every 1s", payments.bill_period.request(), overlap="allow", catch_up="all"
        )

    def finish(self, approver: str) -> None:
        client = self._site.client
        client.signal(self._checkout, tasks.approval, approver)
        for task in self._held:
            client.ready(task)
        client.retry(self._failed_task)
        client.retry(self._continued, from_="failure")
        client.retry(self._saga, from_="failure")
        client.retry(self._started_again, from_="start")
        client.run(tasks.book.options(key="task"), "task that is submitted again with its key", "pay")
        client.run(payments.pay_once.options(key="workflow"), "workflow that is submitted again with its key")
        for task in (self._checkout, *self._held, self._failed_task, self._continued, self._started_again, self._saga):
            read_result(self._site, task)
        wait_for(lambda: self._site.read_ledger("task that a handler submits"), "the submitted task runs")


def read_calls(site: Installation) -> Calls:
    calls: Calls = defaultdict(dict)
    for entry in site.read_ledger():
        calls[entry["subject"]][entry["call_id"]] = entry["action"]
    return calls


def clear_ledger(site: Installation) -> None:
    (site.directory / tasks.LEDGER).write_text("")


def test_repeated_calls_keep_their_ids_as_the_backup_guide_says(tmp_path: Path) -> None:
    with Installation(tmp_path, "shop.payments").serving() as site:
        work = Work(site)
        refunded = site.client.submit(tasks.order, "refunded").id
        wait_for_stage(site, refunded, "charged")
        run_runbook("one-machine", site, "Backup and restore", block=0)
        occurrence = f"occurrence {site.client.schedules.next('billing', 1)[0].at}"

        clear_ledger(site)
        site.client.cancel(refunded)
        submissions = site.submit_in_transactions("transaction")
        work.finish("ada")
        assert isinstance(read_error(site, refunded), quorate.TaskCancelledError)
        wait_for(lambda: all(is_known(site, task) for task in submissions), "the relays deliver the submissions")
        wait_for(lambda: site.read_ledger(occurrence), "the schedule fires")
        site.stop_peers()
        first = read_calls(site)

        clear_ledger(site)
        run_runbook("one-machine", site, "Backup and restore", block=1)
        site.start_peers()
        wait_for(lambda: site.client.count(awaiting="approval") == 2, "the workflows await their lost signals")
        # The child workflow's calls keep their IDs by chance if exactly as many tasks precede it as before.
        site.client.submit_many([{"handler": "builtin.noop", "held": True}] * 1_000)
        work.finish("grace")
        site.set_flag("refunded")
        site.client.signal(refunded, tasks.approval, "ada")
        read_result(site, refunded)
        later = site.submit_in_transactions("later")
        wait_for(lambda: all(is_known(site, task) for task in later), "the relays deliver later submissions")
        assert not any(is_known(site, task) for task in submissions)
        wait_for(lambda: site.read_ledger(occurrence), "the schedule catches up")
        second = read_calls(site)

    for subject in SAME_CALL:
        assert first[subject] == second[subject] != {}, subject
    for subject in SAME_ID_WITH_OTHER_ARGUMENTS:
        assert first[subject].keys() == second[subject].keys(), subject
        assert first[subject] != second[subject], subject
    for subject in (*NEW_ID, occurrence):
        assert len(first[subject]) == len(second[subject]) > 0, subject
        assert first[subject].keys().isdisjoint(second[subject]), subject
    # The restored order knows nothing of its refund, so it ships without charging again.
    assert [list(calls["refunded"].values()) for calls in (first, second)] == [["refund"], ["ship"]]
