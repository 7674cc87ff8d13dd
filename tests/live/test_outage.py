"""The outage drill at a small size."""

from pathlib import Path

import pytest

from tests.live.outage_drill import run_drill, start_drill

pytestmark = pytest.mark.slow


def test_one_interrupted_and_repeated_action_repairs_an_outage(tmp_path: Path) -> None:
    with start_drill(tmp_path) as drill:
        run_drill(drill, workflows=300, successes=1_000)
