"""The division of the tests into the fast tier and the slow tier."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.conftest import NEEDS_PACKAGE
from tests.tiers import assign_tiers, order_samples_last

pytest_plugins = ["pytester"]

ROOT = Path(__file__).resolve().parent.parent
TEST_REFERENCE = re.compile(r"`(tests/[\w/]+\.py(?:::\w+)?)`")
GUARANTEE_ROW = re.compile(r"^\| \d+\. .*", re.MULTILINE)

SETTINGS = """
[pytest]
addopts = -p no:asyncio -p no:schemathesis
markers =
    slow
    exhaustive
    extra_variant
    fast
    sampled
"""

SUITE = """
import pytest

pytestmark = pytest.mark.exhaustive

def test_plain(): ...

@pytest.mark.parametrize("n", [pytest.param(0, marks=pytest.mark.slow), 1, 2])
def test_first(n): ...

@pytest.mark.exhaustive(fast=2)
@pytest.mark.parametrize("n", range(4))
def test_spaced(n): ...
"""


def test_each_test_keeps_its_sample_in_the_fast_tier(pytester: pytest.Pytester) -> None:
    pytester.makeini(SETTINGS)
    items = pytester.getitems(SUITE)
    assign_tiers(items)
    fast = [item.name for item in items if not item.get_closest_marker("slow")]
    extra = [item.name for item in items if item.get_closest_marker("extra_variant")]
    assert fast == ["test_plain", "test_first[1]", "test_spaced[0]", "test_spaced[2]"]
    assert extra == ["test_first[2]", "test_spaced[1]", "test_spaced[3]"]


def test_slow_module_keeps_only_its_named_tests_in_the_fast_tier(pytester: pytest.Pytester) -> None:
    pytester.makeini(SETTINGS)
    named = SUITE.replace("def test_spaced", "@pytest.mark.fast\ndef test_spaced")
    items = pytester.getitems(f"{named}\npytestmark = [pytestmark, pytest.mark.slow]")
    assign_tiers(items)
    assert [item.name for item in items if not item.get_closest_marker("slow")] == ["test_spaced[0]", "test_spaced[2]"]


def test_sampled_tests_run_last_and_take_turns(pytester: pytest.Pytester) -> None:
    pytester.makeini(SETTINGS)
    suite = SUITE.replace("@pytest.mark.parametrize", "@pytest.mark.sampled\n@pytest.mark.parametrize")
    items = order_samples_last(pytester.getitems(f"{suite}\ndef test_last(): ..."))
    names = " ".join(item.name.removeprefix("test_") for item in items)
    assert names == "plain last first[0] spaced[0] spaced[1] first[1] spaced[2] first[2] spaced[3]"


def list_fast_tests() -> set[str]:
    """Return the names of the tests that `make test` runs, and the paths of their modules."""
    command = [sys.executable, "-m", "pytest", "-q", "--collect-only", "-m", "not slow and not soak"]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    tests = {line.partition("[")[0] for line in output.splitlines() if "::" in line}
    return tests | {test.partition("::")[0] for test in tests}


@pytest.mark.slow
def test_fast_tier_checks_every_guarantee_and_feature() -> None:
    guarantees = GUARANTEE_ROW.findall((ROOT / "docs/concepts/simulation.md").read_text("utf-8"))
    features = filter(TEST_REFERENCE.search, (ROOT / "docs/features.md").read_text("utf-8").splitlines())
    assert guarantees
    fast_tests = list_fast_tests()
    unchecked = []
    for row in (*guarantees, *features):
        references = TEST_REFERENCE.findall(row)
        # `make test` cannot check an integration whose package it does not install.
        is_optional = all((ROOT / reference).parent in NEEDS_PACKAGE for reference in references)
        if not is_optional and fast_tests.isdisjoint(references):
            unchecked.append(row)
    assert unchecked == []
