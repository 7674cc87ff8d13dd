"""Fail many workflows on real peers with default limits, repair them with one action, and audit an outside ledger.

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
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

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


class OutageDrill:
    """The stages of the drill. Each raises `AssertionError` if the cluster has lost or repeated something."""

    def __init__(self, cluster: LiveCluster, client: quorate.Client, report: Callable[[str], object]) -> None:
        self.cluster = cluster
        self.client = client
        self._report = report
        self._started_at = time.monotonic()
        self._orders = 0

    def report(self, stage: str) -> None:
        sizes = [process_memory_bytes(self.cluster.processes[peer].pid) >> 20 for peer in self.cluster.ids]
        self._report(f"{time.monotonic() - self._started_at:5.0f} s  {stage}; the peers use {sizes} MiB")

    def run_orders(self, count: int) -> None:
        """Run workflows until they have ended: a third sagas, a tenth with large journals, and a tenth in entities."""
        first, self._orders = self._orders, self._orders + count
        in_entities = range(first, first + count // 10)
        for order in in_entities:
            customer = order // ORDERS_PER_CUSTOMER
            submitter = self.client.options(namespace=NAMESPACES[customer % 2], unique_key=f"customer-{customer}")
            submitter.signal_with_start(shop.customer, shop.new_order, order, customer % 3 == 0)
        for start in range(in_entities.stop, self._orders, BATCH):
            orders = range(start, min(start + BATCH, self._orders))
            self.client.submit_many([_build_request(order) for order in orders])
        self.wait_until_idle()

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
        preview = self.client.bulk.preview("retry", rerun=True, error="ConnectionError")
        assert preview.matched == preview.done == count, preview
        body = json.dumps({"action": "retry", "rerun": True, "filter": {"error": "ConnectionError"}}).encode()
        url = f"{self.cluster.url(self.cluster.ids[0])}/v1/tasks/bulk"
        with urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})) as lines:
            assert len(list(islice(lines, count // 4))) == count // 4
        report = self.client.bulk.retry(rerun=True, error="ConnectionError")
        assert (report.unknown, report.stopped) == (0, ""), report
        # The interrupted action can still get ahead of its repetition.
        assert set(report.reasons) <= {"not_ended", "not_failed", "already_rerun"}, report
        self.report(f"the preview promised {preview.rerun} reruns, and the repeated action retried {report.done} tasks")

    def repair_from_dashboard(self, page: "Page", count: int) -> None:
        page.set_default_timeout(PATIENCE_S * 1_000)
        page.goto(f"{self.cluster.url(self.cluster.ids[0])}/ui")
        page.get_by_role("link", name=f"Failed {count:,}").click()
        page.get_by_role("button", name="Retry all matching").click()
        page.get_by_role("heading", name=f"Retry {count:,} tasks?").wait_for()
        page.get_by_role("button", name="again").click()
        self.report(f"the dashboard says {page.locator('#notice').inner_text()!r}")
        self.wait_until_idle()
        page.goto(f"{self.cluster.url(self.cluster.ids[0])}/ui")
        page.get_by_text("No open failures").wait_for()

    def audit(self) -> None:
        """Check that every order was charged and shipped exactly once, and that no failure is left."""
        self.wait_until_idle()
        lines = (self.cluster.directory / shop.LEDGER).read_text().splitlines()
        balances = Counter[tuple[int, str]]()
        for line in set(lines):
            _key, order, account, amount = line.split()
            balances[int(order), account] += int(amount)
        expected = [(order, account) for order in range(self._orders) for account in ("charged", "shipped")]
        wrong = {entry: balances[entry] for entry in expected if balances[entry] != 1}
        assert not wrong, f"{len(wrong)} balances are wrong: {dict(islice(wrong.items(), 20))}"
        assert self.client.diagnostics.open_failures().total == 0
        self.report(f"{self._orders} orders balance, with {len(lines) - len(set(lines))} repeated keys in the ledger")

    def wait_until_idle(self) -> None:
        def is_idle() -> bool:
            status, statistics = self.cluster.request(self.cluster.leader() or "a", "GET", "/v1/statistics")
            return status == 200 and not any(statistics["depth"].values())

        eventually(is_idle, PATIENCE_S, "all tasks to end")


def _build_request(order: int) -> dict[str, object]:
    # Together with the entities, this gives the shares that `run_orders` states.
    workflow = (shop.large, *[shop.saga] * 3, *[shop.plain] * 5)[order % 9]
    return {"handler": workflow.name, "args": [order], "namespace": NAMESPACES[order % 2]}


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
