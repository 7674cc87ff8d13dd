"""The `exhaustive` marker, which moves most variants of a parametrized test to the slow tier.

Invariant: a marked test keeps at least one variant in the fast tier, unless all of them are marked `slow`.
"""

from collections import defaultdict
from collections.abc import Iterable

import pytest


def mark_extra_variants(items: Iterable[pytest.Item]) -> None:
    """Mark the variants of each exhaustive test as slow, except for `fast` evenly spaced ones."""
    variants: defaultdict[tuple[str, int], list[pytest.Item]] = defaultdict(list)
    for item in items:
        marker = item.get_closest_marker("exhaustive")
        if marker is not None and item.get_closest_marker("slow") is None:
            variants[item.nodeid.partition("[")[0], marker.kwargs.get("fast", 1)].append(item)
    for (_test, fast_count), group in variants.items():
        fast_positions = {number * len(group) // fast_count for number in range(fast_count)}
        for position, item in enumerate(group):
            if position not in fast_positions:
                item.add_marker(pytest.mark.slow)
                item.add_marker(pytest.mark.extra_variant)
