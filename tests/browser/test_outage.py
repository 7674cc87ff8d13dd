"""The repair of the outage drill from the dashboard, at a small size."""

from pathlib import Path

import pytest
from playwright.sync_api import Page

from tests.live.outage_drill import start_drill

pytestmark = pytest.mark.slow


def test_operator_repairs_an_outage_from_the_overview(page: Page, tmp_path: Path) -> None:
    with start_drill(tmp_path) as drill:
        drill.cause_outage(100)
        drill.repair_from_dashboard(page, 100)
        drill.audit()
