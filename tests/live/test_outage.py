"""The outage drill at a small size."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.live import outage_workflows as shop
from tests.live.outage_drill import run_drill, start_drill

pytestmark = pytest.mark.slow


def test_one_interrupted_and_repeated_action_repairs_an_outage(tmp_path: Path) -> None:
    with start_drill(tmp_path) as drill:
        run_drill(drill, workflows=300, successes=1_000)


def test_bulk_retries_from_the_start_have_one_effect_although_the_workflows_fail_again(tmp_path: Path) -> None:
    orders = range(20)
    with start_drill(tmp_path) as drill, ThreadPoolExecutor(2) as terminals:
        (tmp_path / shop.OUTAGE).touch()
        drill.client.submit_many([{"handler": shop.plain.name, "args": [order]} for order in orders])
        drill.wait_until_idle()
        cursor = drill.client.bulk.preview("retry", error="ConnectionError").cursor

        def retry() -> int:
            report = drill.client.bulk.retry(from_="start", error="ConnectionError", cursor=cursor)
            assert (report.unknown, report.problems) == (0, ())
            return report.done

        concurrent = [terminals.submit(retry) for _ in range(2)]
        assert sum([action.result() for action in concurrent]) == len(orders)
        drill.wait_until_idle()
        assert drill.client.diagnostics.open_failures().total == len(orders)
        assert retry() == 0
        assert shop.read_balances(tmp_path) == {(order, "charged"): 2 for order in orders}
