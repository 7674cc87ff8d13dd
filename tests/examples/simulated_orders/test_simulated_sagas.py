"""Check that the saga example's tests fail without fencing tokens and pass with them."""

import re

import pytest

from tests.examples.simulated_orders.test_simulated_orders import EXAMPLE, run_pytest

SEEDS = 10
SEARCH_SEEDS = 100
"""The maximum number of seeds to try when searching for a failure.

It is generous because the first failing seed changes whenever the simulator's event order changes.
"""


@pytest.mark.slow  # Simulates many clusters with faults.
@pytest.mark.timeout(400)
def test_fenced_sagas_pass_on_every_seed() -> None:
    output = run_pytest(str(EXAMPLE), "-k", "safe", "--quorate-seeds", str(SEEDS))
    assert f"{2 * SEEDS} passed" in output, output


@pytest.mark.slow
def test_running_many_seeds_finds_a_reproducible_double_refund() -> None:
    output = run_pytest(str(EXAMPLE), "-k", "racy and ends", "--quorate-seeds", str(SEARCH_SEEDS), "-x")
    assert "1 failed" in output, output
    repeat = re.search(r"To reproduce:  pytest '(.*)' --quorate-seed (\d+)", output)
    digest = re.search(r"\(digest \w{32}\)", output)
    assert repeat is not None
    assert digest is not None
    assert digest[0] in run_pytest(repeat[1], "--quorate-seed", repeat[2])


@pytest.mark.slow
def test_well_timed_peer_freeze_breaks_compensation_only_without_fencing_tokens() -> None:
    assert "3 failed" in run_pytest(str(EXAMPLE), "-k", "racy and frozen", "--quorate-seeds", "3")
    assert "3 passed" in run_pytest(str(EXAMPLE), "-k", "safe and frozen", "--quorate-seeds", "3")
