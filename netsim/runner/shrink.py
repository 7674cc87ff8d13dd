"""Shrink a failing scenario to a minimal one.

Lists are reduced with ddmin (Zeller and Hildebrandt, "Simplifying and Isolating Failure-Inducing Input", 2002). A large
reduction changes the timing and can hide the failure, so such candidates are also tried with other seeds.

Invariants:
- A candidate is kept only if it was run and failed the same check as the original.
- The same scenario and run budget give the same result on every machine.
"""

from collections.abc import Callable, Iterator
from typing import TypeVar

import msgspec
from msgspec.structs import replace

from quorate.netsim.scenario.operations import HandlerScript, OperationParams, TaskOptionsSpec
from quorate.netsim.scenario.scenario import PEER_NAMES, Conditions, Fault, Flow, Load, Scenario, TaskFlow

T = TypeVar("T")
Candidates = Callable[[Scenario], Iterator[Scenario]]
FRACTIONS = (0.1, 0.25, 0.5, 0.75, 0.9)
MIN_SECONDS = 0.1
SEEDS_TRIED = 3
COARSE_PIECES = 4
DIGITS = (0, 1, 2, 3)
"""The numbers of decimal places to try when rounding."""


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

    def __init__(
        self, scenario: Scenario, fails: Callable[[Scenario], bool], runs: int, should_continue: Callable[[], bool]
    ) -> None:
        self.best = scenario
        self.runs = 0
        self._fails = fails
        self._max_runs = runs
        self._should_continue = should_continue
        self._seed = scenario.seed
        self._tried = {msgspec.json.encode(scenario)}

    def try_candidate(self, candidate: Scenario) -> bool:
        """Run a smaller scenario. If it still reproduces the failure, keep it as the best so far and return True."""
        encoded = msgspec.json.encode(candidate)
        if encoded in self._tried:
            return False
        if self.runs >= self._max_runs or not self._should_continue():
            raise _BudgetExhausted
        self._tried.add(encoded)
        self.runs += 1
        if not self._fails(candidate):
            return False
        self.best = candidate
        return True

    def try_with_seeds(self, candidate: Scenario) -> bool:
        """Try to reproduce the failure with a smaller scenario, using its own seed and then a few adjacent seeds."""
        if candidate == self.best:
            return False
        others = (replace(candidate, seed=self._seed + offset) for offset in range(SEEDS_TRIED))
        return self.try_candidate(candidate) or any(self.try_candidate(other) for other in others)

    def descend(self, candidates: Candidates) -> None:
        """Repeatedly replace the scenario with its first smaller variant that still fails, until no variant fails."""
        while any(self.try_candidate(candidate) for candidate in candidates(self.best)):
            continue

    def descend_with_seeds(self, candidates: Candidates) -> None:
        while any(self.try_with_seeds(candidate) for candidate in candidates(self.best)):
            continue

    def ddmin(self, items: tuple[T, ...], build: Callable[[tuple[T, ...]], Scenario]) -> None:
        """Remove progressively smaller chunks of `items`. `build` creates a scenario from the remaining items."""
        if items and self.try_with_seeds(build(())):
            return
        pieces = 2
        while len(items) > 1:
            size = -(-len(items) // pieces)
            for start in range(0, len(items), size):
                kept = items[:start] + items[start + size :]
                try_reduction = self.try_with_seeds if pieces <= COARSE_PIECES else self.try_candidate
                if try_reduction(build(kept)):
                    items, pieces = kept, max(pieces - 1, 2)
                    break
            else:
                if size == 1:
                    return
                pieces = min(pieces * 2, len(items))


def shrink(
    scenario: Scenario,
    fails: Callable[[Scenario], bool],
    runs: int = 300,
    should_continue: Callable[[], bool] = lambda: True,
) -> ShrinkResult:
    """Search for a smaller scenario that still fails.

    Args:
        scenario: A failing scenario.
        fails: Returns whether a candidate reproduces the failure.
        runs: Maximum number of candidates to run.
        should_continue: Called before each run. Returning False ends the search.
    """
    search = _ShrinkSearch(scenario, fails, runs, should_continue)
    try:
        before = None
        while before != search.best:
            before = search.best
            _shrink_pass(search)
    except _BudgetExhausted:
        return ShrinkResult(search.best, search.runs, False)
    return ShrinkResult(search.best, search.runs, True)


def _shrink_pass(search: _ShrinkSearch) -> None:
    """Try each way of shrinking the scenario once, starting with those that remove the most."""
    for candidates in (_shorter, _without_a_kind, _flows_of_one_task):
        search.descend_with_seeds(candidates)
    search.ddmin(search.best.faults, lambda kept: replace(search.best, faults=kept))
    search.ddmin(search.best.operations, lambda kept: replace(search.best, operations=kept))
    for candidates in (
        _less_load,
        _fewer_peers,
        _smaller_flows,
        _simpler_operations,
        _default_conditions,
        _milder_faults,
        _rounder_operations,
    ):
        search.descend(candidates)


def _shorter(best: Scenario) -> Iterator[Scenario]:
    """Yield shorter scenarios, without the faults and operations that fall after the new end."""
    for fraction in FRACTIONS:
        seconds = _rounded(max(best.seconds * fraction, MIN_SECONDS))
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


def _less_load(best: Scenario) -> Iterator[Scenario]:
    if best.load is None:
        return
    yield replace(best, load=None)
    for load in _lighter(best.load, best.seconds):
        yield replace(best, load=load)


def _lighter(load: Load, seconds: float) -> Iterator[Load]:
    until_s = seconds if load.until_s is None else load.until_s
    for fraction in FRACTIONS:
        if (rate := _rounded(load.rate * fraction)) > 0:
            yield replace(load, rate=rate)
        yield replace(load, until_s=_rounded(until_s * fraction))
    if load.option_share:
        yield replace(load, option_share=0.0)
    for kind in sorted(load.controls):
        yield replace(load, controls={name: rate for name, rate in load.controls.items() if name != kind})


def _fewer_peers(best: Scenario) -> Iterator[Scenario]:
    """Yield a scenario without the last peer and without the faults and operations that name it."""
    left = best.conditions.peers - 1
    if not left:
        return
    removed = PEER_NAMES[left]
    regions = {
        name: tuple(peer for peer in peers if peer != removed) for name, peers in best.conditions.regions.items()
    }
    yield replace(
        best,
        conditions=replace(best.conditions, peers=left, regions=regions),
        faults=tuple(fault for fault in best.faults if removed not in (*fault.on, *fault.to)),
        operations=tuple(operation for operation in best.operations if operation.via != removed),
    )


def _smaller_flows(best: Scenario) -> Iterator[Scenario]:
    for n, operation in enumerate(best.operations):
        for flow in _simpler(operation.flow):
            yield replace(best, operations=_with(best.operations, n, replace(operation, flow=flow)))


def _simpler(flow: Flow | None) -> Iterator[Flow | None]:
    """Yield simpler versions of a task graph, including each of its parts."""
    if flow is None:
        return
    yield None
    if isinstance(flow, TaskFlow):
        yield from _toward_default(flow, TaskFlow())
        if flow.options is not None:
            yield from (replace(flow, options=options) for options in _toward_default(flow.options, TaskOptionsSpec()))
        if flow.script is not None:
            yield from (replace(flow, script=script) for script in _toward_default(flow.script, HandlerScript()))
        return
    yield from flow.parts
    for n, part in enumerate(flow.parts):
        if len(flow.parts) > 1:
            yield type(flow)(parts=(*flow.parts[:n], *flow.parts[n + 1 :]))
        for simpler in _simpler(part):
            if simpler is not None:
                yield type(flow)(parts=_with(flow.parts, n, simpler))


def _simpler_operations(best: Scenario) -> Iterator[Scenario]:
    for n, operation in enumerate(best.operations):
        for params in _simpler_params(operation.params):
            yield replace(best, operations=_with(best.operations, n, replace(operation, params=params)))


def _simpler_params(params: OperationParams | None) -> Iterator[OperationParams | None]:
    """Yield simpler versions of an operation's parameters.

    The versions are no parameters at all (None) and copies with fields reset to their defaults.
    """
    if params is None:
        return
    yield None
    yield from _toward_default(params, type(params)())


def _default_conditions(best: Scenario) -> Iterator[Scenario]:
    default = replace(Conditions(), peers=best.conditions.peers)
    for conditions in _toward_default(best.conditions, default):
        yield replace(best, conditions=conditions)


def _toward_default(value: T, default: T) -> Iterator[T]:
    """Yield the struct `default`, and then copies of the struct `value` that each have one field reset."""
    assert isinstance(value, msgspec.Struct)
    if value == default:
        return
    yield default
    for name in value.__struct_fields__:
        if getattr(value, name) != getattr(default, name):
            yield replace(value, **{name: getattr(default, name)})


def _milder_faults(best: Scenario) -> Iterator[Scenario]:
    for n, fault in enumerate(best.faults):
        for milder in _milder(fault):
            if milder.at <= best.seconds:
                yield replace(best, faults=_with(best.faults, n, milder))


def _milder(fault: Fault) -> Iterator[Fault]:
    """Yield versions of a fault with one target removed or with one number rounded."""
    for name in ("on", "to"):
        peers = getattr(fault, name)
        if len(peers) > 1:
            yield from (replace(fault, **{name: (*peers[:n], *peers[n + 1 :])}) for n in range(len(peers)))
    yield from (replace(fault, at=at) for at in _rounder(fault.at))
    if fault.for_s is not None:
        yield from (replace(fault, for_s=for_s) for for_s in _rounder(fault.for_s))
    if isinstance(fault.amount, float):
        yield from (replace(fault, amount=amount) for amount in _rounder(fault.amount))


def _rounder_operations(best: Scenario) -> Iterator[Scenario]:
    for n, operation in enumerate(best.operations):
        for rounder in _rounder(operation.at):
            if rounder > best.seconds:
                continue
            yield replace(best, operations=_with(best.operations, n, replace(operation, at=rounder)))


def _rounder(value: float) -> Iterator[float]:
    for digits in DIGITS:
        rounded = round(value, digits)
        if rounded == value:
            return
        yield rounded


def _rounded(value: float) -> float:
    return round(value, DIGITS[-1])


def _with(items: tuple[T, ...], n: int, item: T) -> tuple[T, ...]:
    return (*items[:n], item, *items[n + 1 :])
