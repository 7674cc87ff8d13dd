"""The markers that leave only a sample of costly tests in the fast tier, and move the others to the slow tier.

`exhaustive` samples the variants of one parametrized test. `sampled` then samples the remaining tests of a module.

Invariant: a marked test or module keeps at least one item in the fast tier, unless all of them are marked `slow`.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence

import pytest


def move_extras_to_slow_tier(items: Sequence[pytest.Item]) -> None:
    for item in _find_extras(items, "exhaustive", 1, lambda item: item.nodeid.partition("[")[0]):
        item.add_marker(pytest.mark.slow)
        item.add_marker(pytest.mark.extra_variant)
    for item in _find_extras(items, "sampled", 2, lambda item: item.nodeid.partition("::")[0]):
        item.add_marker(pytest.mark.slow)
        item.add_marker(pytest.mark.extra_test)


def _find_extras(
    items: Iterable[pytest.Item], marker_name: str, default_count: int, group_of: Callable[[pytest.Item], str]
) -> Iterator[pytest.Item]:
    """Yield the fast items that have a marker, except for `fast` evenly spaced ones of each group."""
    groups: defaultdict[tuple[str, int], list[pytest.Item]] = defaultdict(list)
    for item in items:
        marker = item.get_closest_marker(marker_name)
        if marker is not None and item.get_closest_marker("slow") is None:
            groups[group_of(item), marker.kwargs.get("fast", default_count)].append(item)
    for (_group, fast_count), group in groups.items():
        fast_positions = {number * len(group) // fast_count for number in range(fast_count)}
        yield from (item for position, item in enumerate(group) if position not in fast_positions)
