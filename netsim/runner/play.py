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

from quorate.netsim.checkers import (
    ALL_CHECKERS,
    RAFT_CHECKERS,
    RETENTION_CHECKERS,
    UNDISTURBED_CHECKERS,
    WORKFLOW_CHECKERS,
)
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.liveness import SETTLE_WITHIN_S, detect_busy_loop
from quorate.netsim.checkers.core.monitor import InvariantMonitor
from quorate.netsim.report.transcript import format_transcript
from quorate.netsim.runner.swarm import expand_load
from quorate.netsim.scenario.scenario import Scenario
from quorate.netsim.scenario.trace import Trace, TraceEvent
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.workload.clients import SimClients
from quorate.netsim.world.cluster import WorkflowWorkersFactory
from quorate.netsim.world.past import write_old_directories
from quorate.netsim.world.read_back import reading_back
from quorate.netsim.world.world import World

OK = "ok"
TOMBSTONES_EXPIRED_S = 17.0
"""Time after which the next log entry removes a finished task from the state machine."""
LAST_ENTRY_S = 1.0
"""Time allowed for that entry to reach every peer."""
LEADER_WITHIN_S = 10.0
POLL_S = 0.1
TRACEBACK_LINES = 6

Observer = Callable[[World], None]
"""A hook that is called before any peer starts. It may register callbacks that observe the simulation."""
WorkflowRuntime = Callable[[World], WorkflowWorkersFactory]
"""Provides the workers for scripted workflows, which belong to a higher layer. See `quorate.testing.scripted`."""


class RunResult(msgspec.Struct, frozen=True):
    """The result and the statistics of one simulation.

    Attributes:
        profile: The label under which a campaign counts the result.
        seed: The seed of the campaign's job.
        check: `ok`, or the name of the checker that failed.
        text: The violation message.
        at: Time of the violation, in virtual seconds.
        faults: The number of injections of each fault kind.
        failpoints: How often each failpoint was reached.
        checks: How often each checker ran.
        events: The stored events of the trace.
    """

    profile: str = ""
    seed: int = 0
    check: str = OK
    text: str = ""
    at: float = 0.0
    scenario: Scenario = Scenario()
    digest: str = ""
    virtual_s: float = 0.0
    real_s: float = 0.0
    faults: dict[str, int] = {}
    failpoints: dict[str, int] = {}
    checks: dict[str, int] = {}
    events: list[TraceEvent] = []

    @property
    def failed(self) -> bool:
        """Whether the result differs from the one that the scenario expects."""
        return self.check != self.scenario.expect

    @property
    def violation(self) -> Violation | None:
        return None if self.check == OK else Violation(self.check, self.text, self.at)

    @property
    def transcript(self) -> str:
        return format_transcript(self.events)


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
@reading_back(commands=True)
def play(
    scenario: Scenario,
    *,
    runtime: WorkflowRuntime | None = None,
    trace: Trace | None = None,
    observers: Sequence[Observer] = (),
) -> RunResult:
    """Run a scenario. A failed check or an exception in a peer is reported in the result.

    Raises:
        ValueError: The scenario has workflows, but there is no `runtime`.
    """
    world = World(scenario.seed, conditions=scenario.conditions, trace=trace)
    if scenario.conditions.workflows:
        if runtime is None:
            raise ValueError(
                "cannot run a scenario with workflows; pass runtime=quorate.testing.scripted.serve_scripts"
            )
        world.make_workflow_workers = runtime(world)
    clients = SimClients(world)
    if scenario.conditions.raft_only:
        detect_busy_loop(world)
    expanded = expand_load(scenario)
    monitor = InvariantMonitor(world, clients.record, _select_checkers(expanded))
    check = OK
    text = ""
    at = 0.0
    try:
        for observe in observers:
            observe(world)
        _play(world, expanded, clients, monitor)
    except Violation as violation:
        check = violation.check
        text = violation.text
    except Exception as error:  # noqa: BLE001 - any exception in a peer or the simulator is a bug to report
        check = "assertion" if isinstance(error, AssertionError) else "no_exception"
        text = "\n".join(traceback.format_exc().strip().splitlines()[-TRACEBACK_LINES:])
    finally:
        world.stop_workflows()
    if check != OK:
        at = world.now
        world.record("violation", check=check, text=text)
    return RunResult(
        check=check,
        text=text,
        at=at,
        scenario=scenario,
        digest=world.trace.digest,
        virtual_s=round(world.now, 3),
        faults=dict(sorted(world.injected.items())),
        failpoints=dict(sorted(world.reached.items())),
        checks=monitor.check_counts(),
        events=world.trace.events,
    )


def _select_checkers(scenario: Scenario) -> Sequence[type[Checker]]:
    conditions = scenario.conditions
    if conditions.raft_only:
        return RAFT_CHECKERS
    checkers = WORKFLOW_CHECKERS if conditions.workflows_only else ALL_CHECKERS
    if conditions.has_small_history:
        checkers = RETENTION_CHECKERS
    if any(operation.do == "intervene" for operation in scenario.operations):
        return [checker for checker in checkers if checker not in UNDISTURBED_CHECKERS]
    return checkers


def record_run(scenario: Scenario, *, runtime: WorkflowRuntime | None = None, messages: bool = False) -> RunResult:
    """Run a scenario and keep the events of its trace."""
    return play(scenario, runtime=runtime, trace=Trace(keep=True, messages=messages))


def _play(world: World, scenario: Scenario, clients: SimClients, monitor: InvariantMonitor) -> None:
    if scenario.conditions.past:
        write_old_directories(world, scenario.conditions.past)
    clients.start(scenario.operations)
    for fault in scenario.faults:
        world.schedule_fault(fault)
    for peer in world.ids:
        world.try_start(peer)
    for worker in world.workers.values():
        worker.start()
    if not scenario.faults and not world.run_until(lambda: world.leader() is not None, LEADER_WITHIN_S):
        raise Violation("progress", f"no leader was elected within {LEADER_WITHIN_S:g} s, although there are no faults")
    world.run(max(0.0, scenario.seconds - world.now))
    world.heal_everything()
    clients.stop()
    deadline = world.now + SETTLE_WITHIN_S
    while outstanding := clients.outstanding() or monitor.outstanding():
        if world.now > deadline:
            monitor.end()  # Let the responsible checker raise a specific violation first.
            text = f"the cluster has still not recovered {SETTLE_WITHIN_S:g} s after all faults ended: {outstanding}"
            raise Violation("progress", text)
        world.run(POLL_S)
    world.record("settled")
    monitor.end()
    if not (scenario.conditions.raft_only or scenario.conditions.workflows_only):
        run_until_tombstones_deleted(world)
        monitor.end()


def run_until_tombstones_deleted(world: World) -> None:
    """Run until the tasks that have finished exist only in the task history."""
    world.run(TOMBSTONES_EXPIRED_S)
    if world.append_empty_entry(LAST_ENTRY_S):
        world.run(LAST_ENTRY_S)
