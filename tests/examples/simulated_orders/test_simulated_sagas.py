"""The sagas of the example, under their own tests: what is undone in haste is found, and mended it is gone."""

import re

import pytest

from tests.examples.simulated_orders.test_simulated_orders import EXAMPLE, run_pytest

SEEDS = 10
SEARCH_SEEDS = 100
"""The hunt stops at the first that shows it; which one that is moves with every change of the order of steps."""


@pytest.mark.slow  # twenty simulated clusters under chaos
@pytest.mark.timeout(400)
def test_every_saga_ends_done_or_undone_with_its_books_balanced() -> None:
    """On ten seeds, through partitions, kills and freezes."""
    told = run_pytest(str(EXAMPLE), "-k", "careful", "--quorate-seeds", str(SEEDS))
    assert f"{2 * SEEDS} passed" in told, told


def test_a_refund_made_twice_is_found_on_a_seed_that_repeats_it() -> None:
    """The compensation asked without its fence; the story shows both refunds."""
    told = run_pytest(str(EXAMPLE), "-k", "hasty and ends", "--quorate-seeds", str(SEARCH_SEEDS), "-x")
    assert "1 failed" in told, told
    repeat = re.search(r"To reproduce:  pytest '(.*)' --quorate-seed (\d+)", told)
    digest = re.search(r"\(digest \w{32}\)", told)
    assert repeat is not None
    assert digest is not None
    assert digest[0] in run_pytest(repeat[1], "--quorate-seed", repeat[2])


def test_the_moment_written_down_as_a_test_fails_on_every_seed_and_mended_on_none() -> None:
    assert "3 failed" in run_pytest(str(EXAMPLE), "-k", "hasty and stops", "--quorate-seeds", "3")
    assert "3 passed" in run_pytest(str(EXAMPLE), "-k", "careful and stops", "--quorate-seeds", "3")
