"""A measured figure beside its floor.

Law: the floors are those of two idle cores and a disk that flushes in 0.3 ms. On less they scale, by what was measured
while the figure itself was: rates fall, and times grow, with the share of two cores that was left to us or with how
much slower the disk flushes, whichever is worse. A rate of `computing` needs no disk, and falls with the cores alone.
Bytes, and what the cluster's own timers decide, do not scale.
"""

from typing import Literal

import msgspec

FLUSH_MS = 0.3
CORES = 2.0

TargetScaling = Literal["rate", "computing", "time", "fixed"]
RATES = ("rate", "computing")


class HostCapacity(msgspec.Struct, frozen=True):
    """What the machine could do while a figure was taken."""

    available_cores: float
    """Cores that nobody but the benchmark used."""
    flush_ms: float
    """fdatasync of a 4 KiB append, median."""

    @property
    def share(self) -> float:
        """Of what the floors are stated for; 1.0 at most."""
        return min(1.0, self.available_cores / CORES, FLUSH_MS / self.flush_ms)


class Measurement(msgspec.Struct, frozen=True):
    case: str
    name: str
    value: float
    unit: str
    host: HostCapacity
    target: float | None = None
    """None: told for its own sake."""
    kind: TargetScaling = "fixed"

    @property
    def scaled_target(self) -> float | None:
        if self.target is None or self.kind == "fixed":
            return self.target
        if self.kind == "computing":
            return self.target * min(1.0, self.host.available_cores / CORES)
        return self.target * self.host.share if self.kind == "rate" else self.target / self.host.share

    @property
    def verdict(self) -> str:
        floor = self.scaled_target
        if floor is None:
            return ""
        enough = self.value >= floor if self.kind in RATES else self.value <= floor
        return "ok" if enough else "short"


def format_number(value: float | None) -> str:
    if value is None:
        return ""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"


def format_row(figure: Measurement) -> str:
    bound = "" if figure.target is None else (">= " if figure.kind in RATES else "<= ")
    return (
        f"{figure.case:9} {figure.name:62} {format_number(figure.value):>8} {figure.unit:8}"
        f"{bound + format_number(figure.target):>11} {format_number(figure.scaled_target):>8}"
        f" {figure.host.available_cores:6.2f} {figure.host.flush_ms:6.2f}  {figure.verdict}"
    )


HEADER = f"{'case':9} {'figure':62} {'measured':>8} {'':8}{'floor':>11} {'scaled':>8} {'cores':>6} {'flush':>6}"
"""`cores`: left to us meanwhile; `flush`: median ms meanwhile."""


def to_json(figure: Measurement) -> dict[str, object]:
    return {**msgspec.to_builtins(figure), "scaled_floor": figure.scaled_target, "verdict": figure.verdict}
