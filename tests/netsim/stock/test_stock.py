"""Stock PySyncObj 0.3.17 in the same world breaks what ours keeps, on the same seeds. The whole table:
`python -m tests.netsim.stock --seeds 100`.
"""

import pytest

from quorate.netsim.runner.play import play
from quorate.netsim.runner.profiles import PROFILES
from quorate.netsim.runner.swarm import generate_scenario
from tests.netsim.stock.run import compare, run_stock

KNOWN = (("plain", 7), ("pipelining", 14), ("compaction", 1))
SEARCHED = 30


@pytest.mark.parametrize(("profile", "known"), KNOWN)
def test_stock_breaks_a_law_that_ours_keeps(profile: str, known: int) -> None:
    """On the seed that is known, or on another of the first ones; ours on that same seed."""
    for seed in (known, *range(SEARCHED)):
        if run_stock(seed, profile):
            assert play(generate_scenario(seed, PROFILES[profile])).violation is None
            return
    pytest.fail(f"stock kept every law on {SEARCHED} seeds of {profile}: the comparison shows nothing")


def test_a_run_of_stock_is_a_function_of_its_seed() -> None:
    """The same laws are broken, in the same words, at the same moments."""
    assert run_stock(1, "compaction") == run_stock(1, "compaction")


def test_a_row_counts_the_bad_seeds_of_both() -> None:
    """As many as were played, and the first bad one."""
    row = compare("compaction", range(1, 2))
    assert (row.profile, row.seeds, row.quorate_failures) == ("compaction", 1, 0)
    assert row.first in (1, None)
    assert row.stock_failures == (row.first is not None)
