"""Benchmark measurements and their targets.

Targets assume two idle cores and an fsync latency of 0.3 ms. On a slower host, "rate" and "time" targets scale with the
available CPU or the fsync latency, whichever is worse. "fixed" targets, such as memory sizes and timer-driven delays,
do not scale.
"""

from typing import Literal

import msgspec

FLUSH_MS = 0.3
CORES = 2.0

TargetScaling = Literal["rate", "time", "fixed"]


class HostCapacity(msgspec.Struct, frozen=True):
    """The CPU cores and disk speed that were available during a measurement."""

    available_cores: float
    """Cores not used by processes outside the benchmark."""
    flush_ms: float
    """Median fdatasync latency of a 4 KiB append."""

    @property
    def share(self) -> float:
        """This host's speed as a fraction of the speed that the benchmark targets assume, capped at 1."""
        return min(1.0, self.available_cores / CORES, FLUSH_MS / self.flush_ms)


class Measurement(msgspec.Struct, frozen=True):
    case: str
    name: str
    value: float
    unit: str
    host: HostCapacity
    target: float | None = None
    """The required value, or None if the measurement is informational."""
    kind: TargetScaling = "fixed"

    @property
    def scaled_target(self) -> float | None:
        if self.target is None or self.kind == "fixed":
            return self.target
        return self.target * self.host.share if self.kind == "rate" else self.target / self.host.share

    @property
    def verdict(self) -> str:
        target = self.scaled_target
        if target is None:
            return ""
        met = self.value >= target if self.kind == "rate" else self.value <= target
        return "ok" if met else "missed"


def format_number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def format_row(measurement: Measurement) -> str:
    bound = "" if measurement.target is None else (">= " if measurement.kind == "rate" else "<= ")
    return (
        f"{measurement.case:17} {measurement.name:62} {format_number(measurement.value):>8} {measurement.unit:8}"
        f"{bound + format_number(measurement.target):>11} {format_number(measurement.scaled_target):>8}"
        f" {measurement.host.available_cores:6.2f} {measurement.host.flush_ms:6.2f}  {measurement.verdict}"
    )


HEADER = f"{'case':17} {'measurement':62} {'result':>8} {'':8}{'target':>11} {'scaled':>8} {'cores':>6} {'fsync':>6}"
"""The header of the results table. It includes the CPU cores and fsync latency available during each measurement."""


def to_json(measurement: Measurement) -> dict[str, object]:
    return {
        **msgspec.to_builtins(measurement),
        "scaled_target": measurement.scaled_target,
        "verdict": measurement.verdict,
    }
