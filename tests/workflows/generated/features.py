"""The features that a run can exercise, and the pairs of them that a campaign has covered.

A feature counts only if it has taken effect in a run, while the root workflow was unfinished. A statement that is never
reached does not count, and neither does a request that arrives too late.
"""

import itertools
from collections import Counter
from collections.abc import Iterable
from typing import Literal, get_args

Feature = Literal[
    "restart",
    "cancellation",
    "forced cancellation",
    "total timeout",
    "step timeout",
    "retry",
    "compensation",
    "update",
    "signal with start",
    "backlog",
    "throttle",
    "published value",
    "idle days",
    "crash",
    "deploy",
    "neighbour",
    "hostile neighbour",
]
FEATURES: tuple[Feature, ...] = get_args(Feature)

BACKLOG_MIN = 200
"""The number of messages that must arrive together to count as a backlog."""
IDLE_HOURS_MIN = 48


class Coverage:
    """Counts the runs in which each pair of features has taken effect together."""

    def __init__(self) -> None:
        self.runs = Counter(dict.fromkeys(itertools.combinations(FEATURES, 2), 0))

    def add(self, features: Iterable[Feature]) -> None:
        self.runs.update(itertools.combinations(sorted(features, key=FEATURES.index), 2))

    def list_missing(self) -> list[tuple[Feature, Feature]]:
        return [pair for pair, count in self.runs.items() if not count]

    def describe(self) -> str:
        """Return a table of the runs for each pair, followed by the pairs that no run has covered."""
        width = max(map(len, FEATURES))
        lines = [" " * (width + 3) + "".join(f"{number:>5}" for number in range(1, len(FEATURES)))]
        for index, feature in enumerate(FEATURES):
            counts = "".join(f"{self.runs[other, feature]:>5}" for other in FEATURES[:index])
            lines.append(f"{index + 1:>2} {feature:<{width}}{counts}".rstrip())
        missing = self.list_missing()
        lines.append(f"The runs have covered {len(self.runs) - len(missing)} of {len(self.runs)} pairs of features.")
        return "\n".join(lines + [f"Not covered: {first} and {second}" for first, second in missing])
