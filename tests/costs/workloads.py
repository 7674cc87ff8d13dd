"""Run fixed workloads on three simulated peers, and measure the cost of one operation.

Invariants:
- The counts depend on the code and on the version of Python, but not on the machine or its load.
- Workflows run one at a time, because the cost of concurrent ones varies by 15% with the order of events.
"""

from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from multiprocessing import get_context
from unittest import mock

import quorate
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.world import World
from quorate.testing import Cluster
from quorate.testing.workers import LockstepWorkers
from tests.costs.budget import Cost
from tests.costs.meter import Meter

CONDITIONS = Conditions(delay_s=(2e-4, 2e-4), flush_s=(5e-4, 5e-4), snapshot_entries=50_000, segment_bytes=1 << 22)
"""A fast network and disk without jitter, and a log that is not compacted during a workload."""
SHORT_SLOTS = 8
"""A real worker pool reports short handlers once it has measured them, so that a submission also claims its task."""
WARM_UP_OPERATIONS = 10
STEPS_PER_WORKFLOW = 10
SETTLE_S = 0.25
"""The time in which the followers apply the last entries."""


@quorate.task("budget.noop")
def noop(_argument: object = None) -> int:
    return 1


@quorate.step
def increment(number: int) -> int:
    return number + 1


@quorate.workflow("budget.steps")
def call_steps(count: int) -> int:
    number = 0
    for _ in range(count):
        number = increment(number)
    return number


@quorate.workflow("budget.children")
def call_children(count: int) -> int:
    return sum(noop(number) for number in range(count))


def run_single_calls(cluster: Cluster, count: int) -> None:
    for _ in range(count):
        cluster.via(cluster.leader).submit(noop).result()


def run_bulk(cluster: Cluster, count: int) -> None:
    list(cluster.via(cluster.leader).map(noop, range(count)))


def run_children(cluster: Cluster, count: int) -> None:
    cluster.via(cluster.leader).submit(call_children, count).result()


def run_steps(cluster: Cluster, count: int) -> None:
    for _ in range(count // STEPS_PER_WORKFLOW):
        cluster.via(cluster.leader).submit(call_steps, STEPS_PER_WORKFLOW).result()


def run_idle_seconds(cluster: Cluster, count: int) -> None:
    cluster._world.run(count - SETTLE_S)  # `Cluster.run` would skip the idle time.


@dataclass(frozen=True)
class Workload:
    run: Callable[[Cluster, int], None]
    operations: int


WORKLOADS = {
    "single call": Workload(run_single_calls, 40),
    "bulk task": Workload(run_bulk, 300),
    "child": Workload(run_children, 30),
    "step": Workload(run_steps, 50),
    "idle second": Workload(run_idle_seconds, 10),
}


class MeasuredCluster(Cluster):
    _checks_guarantees = False  # The checkers call the product's code.

    def _create_world(self, peers: int) -> World:
        return World(self.seed, conditions=CONDITIONS)


def measure_in_new_process(name: str) -> Cost:
    """Measure a workload without the caches and the middleware that earlier code has left in this process."""
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        return pool.submit(measure, name).result()


def measure(name: str) -> Cost:
    workload = WORKLOADS[name]
    meter = Meter()
    short_slots = mock.patch.object(LockstepWorkers, "short_slots_for", return_value=SHORT_SLOTS)
    with meter.installed(), short_slots, MeasuredCluster() as cluster:
        world = cluster._world
        cluster.register(noop, call_steps, call_children)
        cluster.force_replays = False
        cluster.run(1)
        workload.run(cluster, WARM_UP_OPERATIONS)
        world.run(2 - world.now % 1)  # Start on a whole second, so that the same periodic work is always included.

        message_sizes: list[int] = []
        world.network.send_watchers.append(lambda _source, _target, frame: message_sizes.append(len(frame)))
        before = _read_counters(world)
        with meter.counting():
            workload.run(cluster, workload.operations)
            world.run(SETTLE_S)
        after = _read_counters(world)

    in_state_machine = [count for function, count in meter.bytecodes.items() if function.startswith("consensus/fsm/")]
    totals = {
        "bytecodes": meter.bytecodes.total(),
        "state machine bytecodes": sum(in_state_machine),
        "calls": meter.calls,
        **{counter: after[counter] - before[counter] for counter in before},
        "messages": len(message_sizes),
        "message bytes": sum(message_sizes),
    }
    return Cost(
        totals={counter: round(total / workload.operations, 2) for counter, total in totals.items()},
        functions={function: round(total / workload.operations) for function, total in meter.bytecodes.items()},
    )


def _read_counters(world: World) -> dict[str, int]:
    return {
        "peer steps": world.steps,
        "log entries": max(peer.raft.commit_index for peer in world.live_peers()),
        "flushes": sum(host.disk.flushes for host in world.hosts.values()),
    }
