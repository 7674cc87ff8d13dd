"""Virtual clocks and seeded random number generators.

Each peer has its own clock. Its monotonic clock may drift from simulation time, and its wall clock may also jump.

Invariant: simulated code never reads a real clock.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

T = TypeVar("T")

WALL_START_MS = 1_750_000_000_000
"""The Unix time at which all wall clocks start by default."""


class VirtualClock:
    """Implements the clock interface for one peer on top of simulation time."""

    def __init__(self, world: "TimeSource", rate: float = 1.0) -> None:
        self._world = world
        self.rate = rate
        self._from_world = 0.0
        self._from_own = 0.0
        self._offset_ms = self._greatest_offset_ms = 0
        self._least_offset_ms = 0
        self.has_jumped = False
        self.skipped_s = 0.0
        """The time that the wall clock has counted and the monotonic clock has not, because it was skipped."""

    @property
    def wall_offset_ms(self) -> int:
        """The offset of the wall clock. Setting it makes the wall clock jump."""
        return self._offset_ms

    @wall_offset_ms.setter
    def wall_offset_ms(self, offset_ms: int) -> None:
        self.has_jumped |= offset_ms != self._offset_ms
        self._offset_ms = offset_ms
        self._greatest_offset_ms = max(self._greatest_offset_ms, offset_ms)
        self._least_offset_ms = min(self._least_offset_ms, offset_ms)

    @property
    def offset_range_ms(self) -> int:
        """The difference between the greatest and the least offset that the wall clock has had."""
        return self._greatest_offset_ms - self._least_offset_ms

    def set_rate(self, rate: float) -> None:
        """Change the clock's rate without changing its current reading."""
        self._from_own = self.monotonic()
        self._from_world = self._world.now
        self.rate = rate

    def skip(self, seconds: float) -> None:
        """Hide the next `seconds` of simulation time from the monotonic clock. Call this before `Timeline.skip`."""
        self._from_own = self.monotonic()
        self._from_world = self._world.now + seconds
        self.skipped_s += seconds * self.rate

    def monotonic(self) -> float:
        return self._from_own + (self._world.now - self._from_world) * self.rate

    def wall_ms(self) -> int:
        return max(0, self._offset_ms + self._unshifted_ms())

    def _unshifted_ms(self) -> int:
        return self._world.wall_start_ms + int((self.monotonic() + self.skipped_s) * 1000)

    def furthest_ms(self) -> int:
        """Return what the wall clock would read now if its largest forward jump were still in effect."""
        return self._unshifted_ms() + self._greatest_offset_ms

    def world_time(self, monotonic: float) -> float:
        """Convert a reading of this monotonic clock to simulation time."""
        return self._from_world + (monotonic - self._from_own) / self.rate


class ContinuousClock:
    """A view of a host's clock whose monotonic reading starts at the host's and includes all time skipped later."""

    def __init__(self, clock: VirtualClock) -> None:
        self._clock = clock
        self._skipped_before_s = clock.skipped_s

    def monotonic(self) -> float:
        return self._clock.monotonic() + (self._clock.skipped_s - self._skipped_before_s)

    def wall_ms(self) -> int:
        return self._clock.wall_ms()


class TimeSource:
    """Provides the current simulation time, in seconds."""

    now: float = 0.0
    wall_start_ms: int = WALL_START_MS
    """The Unix time that corresponds to simulation time 0."""


class SeededEntropy:
    """A deterministic source of random numbers that is seeded by a string."""

    random: Callable[[], float]
    getrandbits: Callable[[int], int]

    def __init__(self, seed: str) -> None:
        self._seed = seed

    def __getattr__(self, name: str) -> Any:
        """Create the underlying random number generator on first use, because most instances are never used."""
        if name not in ("random", "getrandbits"):
            raise AttributeError(name)
        stream = random.Random(self._seed)
        self.random = stream.random
        self.getrandbits = stream.getrandbits
        return vars(self)[name]

    def below(self, n: int) -> int:
        """Return a uniformly distributed integer from 0 to n - 1."""
        return int(self.random() * n)

    def choice(self, items: Sequence[T]) -> T:
        return items[self.below(len(items))]

    def weighted_choice(self, choices: Sequence[tuple[float, T]]) -> T:
        """Choose among (weight, item) pairs, and return the item."""
        point = self.random() * sum(weight for weight, _ in choices)
        for weight, item in choices:
            point -= weight
            if point < 0:
                return item
        return choices[0][1]

    def between(self, low: float, high: float) -> float:
        return low + (high - low) * self.random()

    def rounded(self, low: float, high: float, digits: int) -> float:
        """Return a uniformly distributed number with few decimal places, which keeps a scenario readable."""
        return round(self.between(low, high), digits)

    def arrivals(self, start: float, end: float, mean_gap_s: float) -> Iterator[float]:
        """Yield random times between `start` and `end`, in order."""
        while (start := start + self.random() * 2.0 * mean_gap_s) < end:
            yield round(start, 4)

    def with_probability(self, p: float) -> bool:
        return self.random() < p
