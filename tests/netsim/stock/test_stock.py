"""Unmodified PySyncObj 0.3.17 violates invariants on seeds that Quorate passes.

Run `python -m tests.netsim.stock --seeds 100` for the full comparison.
"""

import pytest

from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from tests.netsim.stock.run import compare, run_stock

pytestmark = pytest.mark.slow

KNOWN = (("plain", 7), ("pipelining", 14), ("compaction", 1))
SEARCHED = 30


@pytest.mark.parametrize(("profile", "known"), KNOWN)
def test_stock_pysyncobj_fails_on_seed_that_quorate_passes(profile: str, known: int) -> None:
    for seed in (known, *range(SEARCHED)):
        if run_stock(seed, profile):
            assert play(generate_scenario(seed, PROFILES[profile])).violation is None
            return
    pytest.fail(f"PySyncObj passed all {SEARCHED} seeds of {profile}; expected at least one violation")


def test_simulation_of_unmodified_pysyncobj_is_deterministic() -> None:
    assert run_stock(1, "compaction") == run_stock(1, "compaction")


def test_comparison_counts_failing_seeds_of_pysyncobj_and_quorate() -> None:
    row = compare("compaction", range(1, 2))
    assert (row.profile, row.seeds, row.quorate_failures) == ("compaction", 1, 0)
    assert row.first in (1, None)
    assert row.stock_failures == (row.first is not None)
