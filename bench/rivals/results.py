"""The measured values, and the ratios and verdicts that follow from them.

Invariant: a ratio divides two values of the same round, so a change in the machine's speed affects both alike.
"""

import statistics
from collections.abc import Sequence
from typing import Literal, NamedTuple

import msgspec

from bench.rivals.rows import ROWS, TITLES, Target

Verdict = Literal["goal met", "met", "missed", ""]
Samples = dict[str, dict[str, list[float]]]
"""The value of each round, by row and then by system."""


class Quartiles(NamedTuple):
    lower: float
    median: float
    upper: float


def compute_quartiles(values: Sequence[float]) -> Quartiles:
    if min(values) == max(values):
        return Quartiles(*[values[0]] * 3)
    return Quartiles(*statistics.quantiles(values, method="inclusive"))


class Results(msgspec.Struct, frozen=True):
    """The contents of the JSON output.

    Attributes:
        environments: A description of the machine and the software versions, by row.
        scale: The factor by which the sizes of the workloads were multiplied.
    """

    environments: dict[str, str]
    samples: Samples
    scale: float = 1.0

    @property
    def systems(self) -> list[str]:
        return [system for system in TITLES if any(system in values for values in self.samples.values())]

    def count_rounds(self, row: str) -> int:
        return min(map(len, self.samples[row].values()))

    def value(self, row: str, system: str) -> Quartiles | None:
        values = self.samples.get(row, {}).get(system)
        return compute_quartiles(values) if values else None

    def ratio(self, row: str, target: Target) -> Quartiles | None:
        """Divide Quorate's value in each round by the target's reference, or return None if either is missing."""
        ours = self.samples.get(row, {}).get("quorate")
        theirs = self.samples.get(target.baseline or row, {}).get(target.rival or "quorate")
        if not ours or not theirs:
            return None
        return compute_quartiles([_divide(*pair) for pair in zip(ours, theirs, strict=True)])

    def verdict(self, row: str) -> Verdict:
        """Return the verdict, which is empty if the row has no target or a value that it needs was not measured."""
        is_met = self.meets(row, ROWS[row].required)
        if is_met is None:
            return ""
        if not is_met:
            return "missed"
        return "goal met" if self.meets(row, ROWS[row].goal) else "met"

    def meets(self, row: str, target: Target | None) -> bool | None:
        if target is None:
            return None
        result = self.ratio(row, target) if target.reference else self.value(row, "quorate")
        if result is None:
            return None
        return result.median >= target.limit if ROWS[row].better == "higher" else result.median <= target.limit


def _divide(ours: float, theirs: float) -> float:
    if theirs:
        return ours / theirs
    return float("inf") if ours else 1.0
