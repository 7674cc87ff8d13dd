"""Shrink a failing scenario to a minimal one.

Lists are reduced with ddmin (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002). A large
reduction changes the timing and can hide the failure, so such candidates are also tried with other seeds.

Invariants:
- A candidate is kept only if it was run and failed the same check as the original.
- The same scenario and run budget give the same result on every machine.
"""

import math
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import takewhile
from typing import TypeVar

import msgspec
from msgspec import NODEFAULT
from msgspec.structs import replace

from quorate.netsim.runner.validation import is_valid
from quorate.netsim.scenario.scenario import PEER_NAMES, ParallelFlow, Scenario, SequentialFlow

StructT = TypeVar("StructT", bound=msgspec.Struct)
FRACTIONS = (0.1, 0.25, 0.5, 0.75, 0.9)
MIN_SECONDS = 0.1
SEEDS_TRIED = 3
COARSE_PIECES = 4
MAX_DIGITS = 3
"""The largest number of decimal places to try when rounding."""
KEPT_FIELDS = ("conditions", "peers", "raft_only", "workflows_only", "on", "via")
"""The fields whose default is no simpler than another value."""


class ShrinkResult(msgspec.Struct, frozen=True):
    scenario: Scenario
    runs: int
    """Number of candidates that were run."""
    finished: bool
    """False if shrinking reached its run or time limit, in which case a smaller failing scenario may exist."""


class _BudgetExhausted(Exception):
    """Raised to stop the search when its budget is exhausted."""


class _ShrinkSearch:
    """Tracks the smallest failing scenario and the remaining budget."""

    def __init__(self, scenario: Scenario, fails: Callable[[Scenario], bool], max_runs: int, until: float) -> None:
        self.best = scenario
        self._seed = scenario.seed
        self.runs = 0
        self._max_runs = max_runs
        self._until = until
        self._fails = fails
        self._tried = {msgspec.json.encode(scenario)}

    def try_candidate(self, candidate: Scenario) -> bool:
        """Run a smaller scenario. If it still reproduces the failure, keep it as the best so far and return True."""
        if (encoded := msgspec.json.encode(candidate)) in self._tried or not is_valid(candidate):
            return False
        if self.runs >= self._max_runs or time.monotonic() >= self._until:
            raise _BudgetExhausted
        self._tried.add(encoded)
        self.runs += 1
        if self._fails(candidate):
            self.best = candidate
        return self.best is candidate

    def try_with_seeds(self, candidate: Scenario) -> bool:
        """Try to reproduce the failure with a smaller scenario, using its own seed and then a few adjacent seeds."""
        if candidate == self.best:
            return False
        others = (replace(candidate, seed=self._seed + offset) for offset in range(SEEDS_TRIED))
        return self.try_candidate(candidate) or any(self.try_candidate(other) for other in others)

    def ddmin(self, field: str) -> None:
        """Remove progressively smaller chunks of the faults or the operations."""
        items = getattr(self.best, field)
        if items and self.try_with_seeds(replace(self.best, **{field: ()})):
            return
        pieces = 2
        while len(items) > 1:
            size = -(-len(items) // pieces)
            for start in range(0, len(items), size):
                kept = items[:start] + items[start + size :]
                try_reduction = self.try_with_seeds if pieces <= COARSE_PIECES else self.try_candidate
                if try_reduction(replace(self.best, **{field: kept})):
                    items = kept
                    pieces = max(pieces - 1, 2)
                    break
            else:
                if size == 1:
                    return
                pieces = min(pieces * 2, len(items))


def shrink(scenario: Scenario, fails: Callable[[Scenario], bool], runs: int, until: float = math.inf) -> ShrinkResult:
    """Search for a smaller scenario that is valid and still fails.

    Args:
        scenario: A failing scenario.
        fails: Returns whether a candidate reproduces the failure.
        runs: Maximum number of candidates to run.
        until: The value of `time.monotonic` after which no further candidate is run.
    """
    search = _ShrinkSearch(scenario, fails, runs, until)
    before = None
    with suppress(_BudgetExhausted):
        while before != search.best:
            before = search.best
            _shrink_pass(search)
        return ShrinkResult(search.best, search.runs, True)
    return ShrinkResult(search.best, search.runs, False)


def _shrink_pass(search: _ShrinkSearch) -> None:
    """Try each way of shrinking the scenario until it finds nothing, starting with those that remove the most."""
    for candidates in (_shorter, _without_a_kind, _flows_of_one_task):
        while any(map(search.try_with_seeds, candidates(search.best))):
            continue
    search.ddmin("faults")
    search.ddmin("operations")
    while any(map(search.try_candidate, _fewer_peers(search.best))):
        continue
    for name in ("load", "conditions", "faults", "operations"):
        while any(map(search.try_candidate, _simpler_field(search.best, name))):
            continue


def _shorter(best: Scenario) -> Iterator[Scenario]:
    """Yield shorter scenarios, without the faults and operations that fall after the new end."""
    for fraction in FRACTIONS:
        seconds = round(max(best.seconds * fraction, MIN_SECONDS), MAX_DIGITS)
        if seconds < best.seconds:
            faults = tuple(fault for fault in best.faults if fault.at < seconds)
            operations = tuple(operation for operation in best.operations if operation.at < seconds)
            yield replace(best, seconds=seconds, faults=faults, operations=operations)


def _without_a_kind(best: Scenario) -> Iterator[Scenario]:
    for kind in sorted({operation.do for operation in best.operations}):
        yield replace(best, operations=tuple(operation for operation in best.operations if operation.do != kind))
    for kind in sorted({fault.do for fault in best.faults}):
        yield replace(best, faults=tuple(fault for fault in best.faults if fault.do != kind))


def _flows_of_one_task(best: Scenario) -> Iterator[Scenario]:
    """Yield a scenario in which every submitted task graph is replaced by a single default task."""
    yield replace(best, operations=tuple(replace(operation, flow=None) for operation in best.operations))


def _fewer_peers(best: Scenario) -> Iterator[Scenario]:
    """Yield a scenario without the last peer and without the faults and operations that name it."""
    removed = PEER_NAMES[best.conditions.peers - 1]
    regions = best.conditions.regions
    regions = {name: tuple(peer for peer in peers if peer != removed) for name, peers in regions.items()}
    yield replace(
        best,
        conditions=replace(best.conditions, peers=best.conditions.peers - 1, regions=regions),
        faults=tuple(fault for fault in best.faults if removed not in (*fault.on, *fault.to)),
        operations=tuple(operation for operation in best.operations if operation.via != removed),
    )


def _simpler_field(struct: StructT, name: str) -> Iterator[StructT]:
    """Yield copies of a struct in which one field has its default or a simpler value."""
    (field,) = (field for field in msgspec.structs.fields(struct) if field.name == name)
    value = getattr(struct, name)
    default = field.default if field.default_factory is NODEFAULT else field.default_factory()
    if value == default:
        return
    if default is not NODEFAULT and name not in KEPT_FIELDS:
        yield replace(struct, **{name: default})
    yield from (replace(struct, **{name: simpler}) for simpler in _simpler(value))


def _simpler(value: object) -> Iterator[object]:
    """Yield simpler versions of any part of a scenario."""
    if isinstance(value, SequentialFlow | ParallelFlow):
        yield from value.parts
    if isinstance(value, msgspec.Struct):
        for name in value.__struct_fields__:
            yield from _simpler_field(value, name)
    elif isinstance(value, tuple):
        for n, item in enumerate(value):
            yield (*value[:n], *value[n + 1 :])
            yield from ((*value[:n], simpler, *value[n + 1 :]) for simpler in _simpler(item))
    elif isinstance(value, float):
        yield from takewhile(value.__ne__, (round(value, digits) for digits in range(MAX_DIGITS + 1)))
