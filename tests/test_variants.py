"""The `exhaustive` and `sampled` markers divide tests between the tiers."""

import pytest

from tests.variants import move_extras_to_slow_tier

pytest_plugins = ["pytester"]

SETTINGS = """
[pytest]
addopts = -p no:asyncio -p no:schemathesis
markers =
    slow
    exhaustive
    extra_variant
    sampled
    extra_test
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
    move_extras_to_slow_tier(items)
    fast = [item.name for item in items if not item.get_closest_marker("slow")]
    extra = [item.name for item in items if item.get_closest_marker("extra_variant")]
    assert fast == ["test_plain", "test_first[1]", "test_spaced[0]", "test_spaced[2]"]
    assert extra == ["test_first[2]", "test_spaced[1]", "test_spaced[3]"]


def test_sampled_module_keeps_two_of_its_remaining_tests_in_the_fast_tier(pytester: pytest.Pytester) -> None:
    pytester.makeini(SETTINGS)
    items = pytester.getitems(f"{SUITE}\npytestmark = [pytestmark, pytest.mark.sampled]")
    move_extras_to_slow_tier(items)
    fast = [item.name for item in items if not item.get_closest_marker("slow")]
    extra = [item.name for item in items if item.get_closest_marker("extra_test")]
    assert fast == ["test_plain", "test_spaced[0]"]
    assert extra == ["test_first[1]", "test_spaced[2]"]
