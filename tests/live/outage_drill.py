"""Fail many workflows on real peers with default limits, repair them in bulk, and audit an outside ledger.

Run it at full size with `python -m tests.live.outage_drill`. With `--browser`, it adds a second outage and repairs that
from the dashboard.
"""

import argparse
import json
import shutil
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal, NamedTuple

import quorate
from quorate.node.system.host import process_memory_bytes
from tests.live import outage_workflows as shop
from tests.live.processes import LiveCluster
from tests.polling import eventually

if TYPE_CHECKING:
    from playwright.sync_api import Page

NAMESPACES = ("north", "south")
ORDERS_PER_CUSTOMER = 5
BATCH = 1_000
PATIENCE_S = 1_800
APPROVERS = 16


class OrderKind(NamedTuple):
    """A workflow, and the accounts other than `charged` and `shipped` on which it must have one net effect."""

    workflow: str
    accounts: tuple[str, ...] = ()
    approval: Literal["signal", "update"] | None = None


KINDS = (
    OrderKind(shop.plain.name),
    OrderKind(shop.large.name),
    OrderKind(shop.saga.name),
    OrderKind(shop.charge_before_saga.name, ("reserved",)),
    OrderKind(shop.approval_before_saga.name, ("reserved",), "signal"),
    OrderKind(shop.approval_before_saga.name, ("reserved",), "update"),
    OrderKind(shop.approval_in_saga.name, (), "signal"),
    OrderKind(shop.approval_in_saga.name, (), "update"),
    OrderKind(shop.call_after_error.name),
    OrderKind(shop.branches.name, ("invoiced",)),
    OrderKind(shop.failing_saga_in_branch.name, ("reserved", "invoiced")),
    OrderKind(shop.cancelled_saga_in_branch.name, ("reserved",)),
    OrderKind(shop.saga_in_child.name, ("reserved",)),
)
"""Their number is odd, so that each kind occurs in both namespaces."""


class OutageDrill:
    """The stages of the drill. Each raises `AssertionError` if the cluster has lost or repeated something."""

    def __init__(self, cluster: LiveCluster, client: quorate.Client, report: Callable[[str], object]) -> None:
        self.cluster = cluster
        self.client = client
        self._report = report
        self._started_at = time.monotonic()
        self._orders = 0
        self._expected = Counter[tuple[int, str]]()

    def report(self, stage: str) -> None:
        sizes = [process_memory_bytes(self.cluster.processes[peer].pid) >> 20 for peer in self.cluster.ids]
        self._report(f"{time.monotonic() - self._started_at:5.0f} s  {stage}; the peers use {sizes} MiB")

    def run_orders(self, count: int) -> None:
        """Run workflows until they have ended. A tenth of the orders go to entities, and the rest to the `KINDS`."""
        first = self._orders
        self._orders += count
        for order in range(first, self._orders):
            self._expected.update([(order, "charged"), (order, "shipped")])
        in_entities = range(first, first + count // 10)
        for order in in_entities:
            customer = order // ORDERS_PER_CUSTOMER
            submitter = self.client.options(namespace=NAMESPACES[customer % 2], unique_key=f"customer-{customer}")
            submitter.signal_with_start(shop.customer, shop.new_order, order, customer % 3 == 0)
        for start in range(in_entities.stop, self._orders, BATCH):
            self._submit(range(start, min(start + BATCH, self._orders)))
        self.wait_until_idle()

    def _submit(self, orders: range) -> None:
        is_outage = (self.cluster.directory / shop.OUTAGE).exists()
        for order in orders:
            kind = _kind_of(order)
            self._expected.update([(order, account) for account in kind.accounts])
            if is_outage and kind.workflow == shop.call_after_error.name:
                self._expected[order, "delayed"] = 1
        handles = self.client.submit_many([_build_request(order) for order in orders])
        with ThreadPoolExecutor(APPROVERS) as approvers:
            list(approvers.map(_approve, orders, handles))

    def cause_outage(self, count: int) -> None:
        outage = self.cluster.directory / shop.OUTAGE
        outage.touch()
        self.run_orders(count)
        outage.unlink()
        summary = self.client.diagnostics.open_failures()
        assert summary.total == count, summary
        self.report(f"{count} workflows have failed")

    def run_other_tasks(self, count: int) -> None:
        for start in range(0, count, 5 * BATCH):
            numbers = range(start, min(start + 5 * BATCH, count))
            self.client.submit_many([{"handler": "builtin.noop", "namespace": NAMESPACES[0]} for _ in numbers])
            self.wait_until_idle()
        self.report(f"{count} other tasks have succeeded")

    def kill_leader(self) -> None:
        leader = eventually(lambda: self.cluster.leader() or "", PATIENCE_S, "a leader")
        self.cluster.kill(leader)
        self.cluster.start(leader, env=_environment(self.cluster))
        self.cluster.wait_until_ready()

    def repair_with_interruption(self, count: int) -> None:
        """Begin the bulk action, drop its connection after a quarter of the tasks, and repeat it from the start."""
        preview = self.client.bulk.preview("retry", error="ConnectionError")
        assert preview.matched == sum([group.count for group in preview.groups]) == count, preview
        for group in preview.groups:
            self._report(f"{group.count:9} would {group.effect}{' (needs a choice)' if group.needs else ''}")
            assert bool(group.effect_from_start) == bool(group.needs), group
        body = json.dumps({"action": "retry", "filter": {"error": "ConnectionError"}}).encode()
        url = f"{self.cluster.url(self.cluster.ids[0])}/v1/tasks/bulk"
        with urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})) as lines:
            assert len(list(islice(lines, count // 4))) == count // 4
        report = self.client.bulk.retry(error="ConnectionError")
        assert (report.unknown, report.stopped) == (0, ""), report
        # The interrupted action can still get ahead of its repetition.
        assert set(report.reasons) <= {"needs_choice", "already_retried"}, report
        self.wait_until_idle()
        assert self.client.diagnostics.open_failures().total == report.reasons["needs_choice"] == preview.refused
        self.report(f"the repeated action retried {report.done} tasks, and left {report.reasons}")

    def repair_with_choice(self) -> None:
        """Continue the workflows that the default retry has left, because they need a choice."""
        left = Counter(task.handler for task in self.client.tasks(open_failures=True))
        # A parallel branch can make its next call while the saga of the other one compensates.
        expected = {shop.call_after_error.name, shop.approval_in_saga.name, shop.failing_saga_in_branch.name}
        assert set(left) <= expected, left
        assert left[shop.call_after_error.name] == sum([account == "delayed" for _, account in self._expected]), left
        report = self.client.bulk.retry(from_="failure", error="ConnectionError")
        assert report.matched == report.done == left.total(), report
        self.report(f"a retry from the failure has continued {dict(left)}")

    def repair_from_dashboard(self, page: "Page", count: int) -> None:
        page.set_default_timeout(PATIENCE_S * 1_000)
        page.goto(f"{self.cluster.url(self.cluster.ids[0])}/ui")
        page.get_by_role("link", name=f"Failed {count:,}").click()
        page.get_by_role("button", name="Retry all matching").click()
        page.get_by_text("although report_delay ran after the error").wait_for()
        page.get_by_role("button", name="Preview a retry from the start").wait_for()
        page.get_by_role("button", name="Preview a retry from the failure").click()
        page.get_by_role("button", name=f"Retry {count:,} tasks").click()
        self.report(f"the dashboard says {page.locator('#notice').inner_text()!r}")
        self.wait_until_idle()
        page.goto(f"{self.cluster.url(self.cluster.ids[0])}/ui")
        page.get_by_text("No open failures").wait_for()

    def audit(self) -> None:
        """Check that every order has had each of its effects exactly once, and that no failure is left."""
        self.wait_until_idle()
        failures = self.client.diagnostics.open_failures()
        assert failures.total == 0, failures
        balances = shop.read_balances(self.cluster.directory)
        wrong = {entry: balances[entry] for entry in (balances - self._expected) + (self._expected - balances)}
        assert not wrong, f"{len(wrong)} balances are wrong: {dict(islice(wrong.items(), 20))}"
        self.report(f"{self._orders} orders have had each of their {balances.total()} net effects once")

    def wait_until_idle(self) -> None:
        """Wait until every peer has applied the end of all tasks, because any of them may count the open failures."""
        eventually(lambda: all(map(self._is_idle, self.cluster.ids)), PATIENCE_S, "all tasks to end")

    def _is_idle(self, peer: str) -> bool:
        # The statistics are local, so a peer that has not applied an acknowledged submission or retry would seem idle.
        # Any linearizable read makes it catch up first.
        if self.cluster.request(peer, "GET", "/v1/failures?consistency=linearizable")[0] != 200:
            return False
        status, statistics = self.cluster.request(peer, "GET", "/v1/statistics")
        return status == 200 and not any(statistics["depth"].values())


def _kind_of(order: int) -> OrderKind:
    return KINDS[order % len(KINDS)]


def _build_request(order: int) -> dict[str, object]:
    kind = _kind_of(order)
    args = [order] if kind.approval is None else [order, kind.approval == "update"]
    return {"handler": kind.workflow, "args": args, "namespace": NAMESPACES[order % 2]}


def _approve(order: int, handle: quorate.Handle[Any]) -> None:
    approval = _kind_of(order).approval
    if approval == "signal":
        handle.signal(shop.approval, order)
    elif approval == "update":
        assert handle.update(shop.approval_request, order, timeout=PATIENCE_S) == order


def _environment(cluster: LiveCluster) -> dict[str, str]:
    return {shop.DIRECTORY_VARIABLE: str(cluster.directory)}


@contextmanager
def start_drill(directory: Path, report: Callable[[str], object] = print) -> Iterator[OutageDrill]:
    cluster = LiveCluster(directory, more=f"modules: [{shop.__name__}]\n")
    with cluster.running(_environment(cluster)), quorate.Client(list(map(cluster.url, cluster.ids))) as client:
        yield OutageDrill(cluster, client, report)


def run_drill(drill: OutageDrill, workflows: int, successes: int) -> None:
    drill.run_orders(workflows // 10)
    drill.report(f"{workflows // 10} workflows have succeeded before the outage")
    drill.cause_outage(workflows)
    drill.run_other_tasks(successes)
    drill.kill_leader()
    drill.repair_with_interruption(workflows)
    drill.repair_with_choice()
    drill.audit()


def _repeat_in_browser(drill: OutageDrill, workflows: int) -> None:
    from playwright.sync_api import sync_playwright  # Only this option needs the package.

    drill.cause_outage(workflows)
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=shutil.which("chromium")) as browser,
    ):
        drill.repair_from_dashboard(browser.new_page(), workflows)
    drill.audit()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--workflows", type=int, default=20_000)
    parser.add_argument("--successes", type=int, default=100_000)
    parser.add_argument("--browser", action="store_true")
    parser.add_argument("--keep", type=Path, help="an empty directory for the data and logs of the peers")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary, start_drill(options.keep or Path(temporary)) as drill:
        run_drill(drill, options.workflows, options.successes)
        if options.browser:
            _repeat_in_browser(drill, options.workflows)


if __name__ == "__main__":
    main()
