"""Playing a scenario: start, load and faults, heal, settle, final checks. The one loop of all runs.

Law: safety is checked at every step; at the end every accepted task has ended, every request was answered, all
replicas are equal. What breaks is told as a `Violation`, never raised out of `play`.
"""

import gc
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import msgspec

from quorate.netsim.checkers import SETTLE_WITHIN_S, InvariantMonitor, all_checkers
from quorate.netsim.runner.profiles import Profile
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.workload.clients import SimClients
from quorate.netsim.world.world import World

TOMBSTONES_EXPIRED_S = 17.0
"""By then the state has forgotten what has ended, and only history can answer for it."""
LEADER_WITHIN_S = 10.0
POLL_S = 0.1
TRACEBACK_LINES = 6

Observer = Callable[[World], None]
"""Given the world before anything starts; it may add watchers."""


class RunReport(msgspec.Struct, frozen=True, kw_only=True):
    """`faults`: struck, by kind. `points`: fault points reached, by name. `checks`: made, by name."""

    name: str
    seed: int
    digest: str
    virtual_s: float
    operations: int
    """Requests answered."""
    accepted: int
    """Tasks acknowledged."""
    attempts: int
    stale_writes: int
    """Tried by programs that held their lock no more; all of them were refused."""
    faults: dict[str, int]
    points: dict[str, int]
    checks: dict[str, int]


class RunOutcome(msgspec.Struct, frozen=True):
    report: RunReport
    violation: Violation | None


def run(seed: int, profile: Profile) -> RunReport:
    """One drawn run. Raises the `Violation` that it ends in."""
    outcome = play(generate_scenario(seed, profile))
    if outcome.violation is not None:
        raise outcome.violation
    return outcome.report


def play(scenario: Scenario, *, trace: Trace | None = None, observers: Sequence[Observer] = ()) -> RunOutcome:
    """Never raises for what peers, checkers or clients find wrong: that is the outcome's `violation`."""
    scenario = expand_load(scenario)
    world = World(scenario.seed, conditions=scenario.conditions, trace=trace)
    clients = SimClients(world)
    watch = InvariantMonitor(world, all_checkers(world, clients.record))
    world.watchers.append(watch.step)
    violation: Violation | None = None
    with _no_garbage_collection():
        try:
            for observe in observers:
                observe(world)
            _play(world, scenario, clients, watch)
        except Violation as broken:
            violation = broken
        except AssertionError as broken:
            violation = Violation("assertion", _last_lines(broken))
        except Exception as broken:  # noqa: BLE001 - whatever a peer raises is what is looked for
            violation = Violation("no_exception", _last_lines(broken))
    if violation is not None:
        violation.at = world.now
        world.trace.record(world.now, "violation", check=violation.check, text=violation.text)
    return RunOutcome(_report(world, scenario, clients, watch), violation)


def _play(world: World, scenario: Scenario, clients: SimClients, watch: InvariantMonitor) -> None:
    clients.schedule(scenario.operations)
    for fault in scenario.faults:
        world.schedule_fault(fault)
    for peer in world.ids:
        world.try_start(peer)
    if not scenario.faults and not world.run_until(lambda: world.leader() is not None, LEADER_WITHIN_S):
        raise Violation("progress", f"no leader within {LEADER_WITHIN_S:g} s of a quiet start")
    world.run(max(0.0, scenario.seconds - world.now))
    world.heal_everything()
    clients.stop()
    within = world.now + SETTLE_WITHIN_S
    while what := clients.outstanding() or watch.outstanding():
        if world.now > within:
            watch.end()  # the checker that demands it says so
            raise Violation("progress", f"not settled {SETTLE_WITHIN_S:g} s after healing: {what}")
        world.run(POLL_S)
    world.trace.record(world.now, "settled")
    watch.end()
    world.run(TOMBSTONES_EXPIRED_S)
    watch.end()


def _report(world: World, scenario: Scenario, clients: SimClients, watch: InvariantMonitor) -> RunReport:
    return RunReport(
        name=scenario.name,
        seed=scenario.seed,
        digest=world.digest,
        virtual_s=round(world.now, 3),
        operations=clients.responses,
        accepted=len(clients.acknowledged),
        attempts=len(world.finished_attempts),
        stale_writes=clients.record.coordination.stale_writes,
        faults=dict(sorted(world.injected.items())),
        points=dict(sorted(world.reached.items())),
        checks=watch.check_counts(),
    )


@contextmanager
def _no_garbage_collection() -> Iterator[None]:
    """A run makes little that refers to itself, and looking for it takes a tenth of the time."""
    was = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was:
            gc.enable()


def _last_lines(error: BaseException) -> str:
    lines = "".join(traceback.format_exception(error)).strip().splitlines()
    return "\n".join(lines[-TRACEBACK_LINES:])
