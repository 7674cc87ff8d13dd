"""The markers that divide a module or a parametrized test between the fast tier and the slow tier.

`fast` exempts a test from the `slow` marker of its module. `exhaustive` moves the variants of a test to the slow tier.
`sampled` moves them to the end of that tier, where a time limit may skip some.

Invariants:
- Adding a test never changes the tier of another test.
- An `exhaustive` test keeps at least one variant in the fast tier, unless all of them are marked `slow`.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import pytest


def assign_tiers(items: Sequence[pytest.Item]) -> None:
    """Leave the `slow` marker on exactly the items of the slow tier."""
    _exempt_fast_tests(items)
    for item in _find_extra_variants(items):
        item.add_marker(pytest.mark.slow)
        item.add_marker(pytest.mark.extra_variant)


def order_samples_last(items: Sequence[pytest.Item]) -> list[pytest.Item]:
    """Move the `sampled` tests to the end, and interleave them, so that an interrupted run has a share of each."""
    tests: defaultdict[str, list[pytest.Item]] = defaultdict(list)
    for item in items:
        if item.get_closest_marker("sampled"):
            tests[item.nodeid.partition("[")[0]].append(item)
    shares = {item: number / len(variants) for variants in tests.values() for number, item in enumerate(variants)}
    return sorted(items, key=lambda item: shares.get(item, -1))


def _exempt_fast_tests(items: Sequence[pytest.Item]) -> None:
    """Move the `slow` marker of a module that has `fast` tests to its other tests."""
    modules = {item.getparent(pytest.Module) for item in items if item.get_closest_marker("fast")}
    for item in items:
        is_slow = item.get_closest_marker("slow") and not item.get_closest_marker("fast")
        if is_slow and item.getparent(pytest.Module) in modules:
            item.add_marker(pytest.mark.slow)
    for module in filter(None, modules):
        module.own_markers[:] = [marker for marker in module.own_markers if marker.name != "slow"]


def _find_extra_variants(items: Iterable[pytest.Item]) -> Iterator[pytest.Item]:
    """Yield the fast variants of each `exhaustive` test, except for `fast` evenly spaced ones."""
    tests: defaultdict[tuple[str, int], list[pytest.Item]] = defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("exhaustive")
        if marker is not None and item.get_closest_marker("slow") is None:
            tests[item.nodeid.partition("[")[0], marker.kwargs.get("fast", 1)].append(item)
    for (_test, fast_count), variants in tests.items():
        fast_positions = {number * len(variants) // fast_count for number in range(fast_count)}
        yield from (item for position, item in enumerate(variants) if position not in fast_positions)
