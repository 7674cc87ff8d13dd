"""One file for each figure, or for figures of the same cluster."""

from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec

from bench.measurement import Measurement


class BenchOptions(msgspec.Struct, frozen=True):
    """`folder`: on the disk that is measured. `quick`: shorter, for a look; the floors stay."""

    directory: Path
    quick: bool

    def choose(self, full: int, quick: int) -> int:
        return quick if self.quick else full


Case = Callable[[BenchOptions], Iterator[Measurement]]
