"""The main loop of a simulation.

It starts the peers, applies the workload and the faults, ends all faults and waits for the cluster to recover.

Safety is checked after every step. At the end, every accepted task must have ended, every request must be answered, and
all replicas must be equal.
"""

import gc
import traceback
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import msgspec

from quorate.consensus.protocol.commands import Claim
from quorate.netsim.checkers import SETTLE_WITHIN_S, InvariantMonitor, all_checkers, raft_checkers
from quorate.netsim.runner.profiles import Profile
from quorate.netsim.runner.swarm import expand_load, generate_scenario
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.workload.clients import SimClients
from quorate.netsim.world.world import World

TOMBSTONES_EXPIRED_S = 17.0
"""Time after which the next log entry removes a finished task from the state machine."""
LAST_ENTRY_S = 1.0
"""Time allowed for that entry to reach every peer."""
LEADER_WITHIN_S = 10.0
POLL_S = 0.1
TRACEBACK_LINES = 6

Observer = Callable[[World], None]
"""A hook that is called before any peer starts. It may register callbacks that observe the simulation."""


class RunReport(msgspec.Struct, frozen=True, kw_only=True):
    """Statistics of one simulation.

    `faults` counts the injections of each fault kind, `failpoints` how often each failpoint was reached, and `checks`
    how often each checker ran.
    """

    name: str
    seed: int
    digest: str
    virtual_s: float
    operations: int
    """Number of answered requests."""
    accepted: int
    """Number of acknowledged tasks."""
    attempts: int
    stale_writes: int
    """Number of writes by former lock holders that fencing rejected."""
    faults: dict[str, int]
    failpoints: dict[str, int]
    checks: dict[str, int]


class RunOutcome(msgspec.Struct, frozen=True):
    report: RunReport
    violation: Violation | None


def run(seed: int, profile: Profile) -> RunReport:
    """Generate a scenario from a seed and run it. Raises `Violation` if a check fails."""
    outcome = play(generate_scenario(seed, profile))
    if outcome.violation is not None:
        raise outcome.violation
    return outcome.report


@contextmanager
def _no_garbage_collection() -> Iterator[None]:
    """Disable the cycle collector. A run creates few cycles, and collection costs about 10% of the time.

    The collector is enabled only once the world is unreachable, so that one young collection frees all of it.
    """
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@_no_garbage_collection()
def play(scenario: Scenario, *, trace: Trace | None = None, observers: Sequence[Observer] = ()) -> RunOutcome:
    """Run a scenario. A failed check or an exception in a peer is returned as the outcome's `violation`."""
    scenario = expand_load(scenario)
    world = World(scenario.seed, conditions=scenario.conditions, trace=trace)
    clients = SimClients(world)
    create_checkers = raft_checkers if scenario.conditions.raft_only else all_checkers
    monitor = InvariantMonitor(world, create_checkers(world, clients.record))
    world.watchers.append(monitor.step)
    violation: Violation | None = None
    try:
        for observe in observers:
            observe(world)
        _play(world, scenario, clients, monitor)
    except Violation as error:
        violation = error
    except AssertionError as error:
        violation = Violation("assertion", _last_lines(error))
    except Exception as error:  # noqa: BLE001 - any exception in a peer is a bug to report
        violation = Violation("no_exception", _last_lines(error))
    if violation is not None:
        violation.at = world.now
        world.trace.record(world.now, "violation", check=violation.check, text=violation.text)
    return RunOutcome(_report(world, scenario, clients, monitor), violation)


def _play(world: World, scenario: Scenario, clients: SimClients, monitor: InvariantMonitor) -> None:
    clients.schedule(scenario.operations)
    for fault in scenario.faults:
        world.schedule_fault(fault)
    for peer in world.ids:
        world.try_start(peer)
    if not scenario.faults and not world.run_until(lambda: world.leader() is not None, LEADER_WITHIN_S):
        raise Violation("progress", f"no leader was elected within {LEADER_WITHIN_S:g} s, although there are no faults")
    world.run(max(0.0, scenario.seconds - world.now))
    world.heal_everything()
    clients.stop()
    deadline = world.now + SETTLE_WITHIN_S
    while outstanding := clients.outstanding() or monitor.outstanding():
        if world.now > deadline:
            monitor.end()  # Let the responsible checker raise a specific violation first.
            raise Violation(
                "progress",
                f"the cluster has still not recovered {SETTLE_WITHIN_S:g} s after all faults ended: {outstanding}",
            )
        world.run(POLL_S)
    world.trace.record(world.now, "settled")
    monitor.end()
    if not scenario.conditions.raft_only:
        run_until_tombstones_deleted(world)
        monitor.end()


def run_until_tombstones_deleted(world: World) -> None:
    """Run until the tasks that have finished exist only in the task history.

    This ends with a command that has no effect, because an idle cluster keeps expired tombstones until its next entry.
    """
    world.run(TOMBSTONES_EXPIRED_S)
    leader = world.leader()
    if leader is not None:
        claim = Claim(leader.id, leader.replica.proposer.incarnation, ())
        leader.replica.propose(claim, leader.now() + LAST_ENTRY_S, lambda _outcome, _index: None)
        world.wake(leader.id)
        world.run(LAST_ENTRY_S)


def _report(world: World, scenario: Scenario, clients: SimClients, monitor: InvariantMonitor) -> RunReport:
    return RunReport(
        name=scenario.name,
        seed=scenario.seed,
        digest=world.digest,
        virtual_s=round(world.now, 3),
        operations=clients.responses,
        accepted=len(clients.acknowledged),
        attempts=len(world.finished_attempts),
        stale_writes=sum(not write.accepted for write in clients.record.coordination.writes),
        faults=dict(sorted(world.injected.items())),
        failpoints=dict(sorted(world.reached.items())),
        checks=monitor.check_counts(),
    )


def _last_lines(error: BaseException) -> str:
    lines = "".join(traceback.format_exception(error)).strip().splitlines()
    return "\n".join(lines[-TRACEBACK_LINES:])
