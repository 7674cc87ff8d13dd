"""Benchmark cases. Each case is a generator of measurements."""

from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from bench.measurement import Measurement


class BenchOptions(msgspec.Struct, frozen=True):
    """Options for all cases. `directory` is on the disk under test. `quick` shortens runs but keeps the targets."""

    directory: Path
    quick: bool

    def choose(self, full: int, quick: int) -> int:
        return quick if self.quick else full


Case = Callable[[BenchOptions], Iterator[Measurement]]
