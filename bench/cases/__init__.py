"""Benchmark cases. Each case is a function that yields its measurements."""

from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from bench.measurement import Measurement


class BenchOptions(msgspec.Struct, frozen=True):
    """Options shared by all benchmark cases.

    Attributes:
        directory: Directory for the peers' data, on the disk that is being measured.
        quick: Whether to use shorter runs. The results must meet the same performance targets.
        size: The number of workflows in the cases `sleeping-workflows` and `timer-storm`, of workers in
            `worker-churn` or of finished tasks in `worker-start`, or None for their default.
    """

    directory: Path
    quick: bool
    size: int | None = None

    def choose(self, full: int, quick: int) -> int:
        return quick if self.quick else full


Case = Callable[[BenchOptions], Iterator[Measurement]]
