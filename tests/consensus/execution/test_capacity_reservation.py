"""Tests that small tasks cannot starve a task that needs most of a peer's resources."""

from random import Random

from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from quorate.consensus.fsm.queries.reservations import MAX_STARVED_CLASSES, STARVATION_MS
from quorate.consensus.protocol.commands import Claim, Finish, OpenSession, PeerDescriptor, SetResult
from quorate.scheduling.model.options import Constraint, TaskOptions
from quorate.scheduling.model.task import NewTask, TaskId
from tests.consensus.execution.support import make_planner
from tests.consensus.fsm.harness import TTL_MS, LogHarness, id_of, new
from tests.properties import examples

PATIENCE_MS = 50
STEP_MS = 100
LONGEST_STEPS = 30
CPU = 4_000
BIG = 1


def big(number: int = BIG, cpu: int = CPU, **more: object) -> NewTask:
    return new(number, options=TaskOptions(requires={"cpu": cpu}, **more))  # type: ignore[arg-type]  # fields of `TaskOptions`


class Cluster:
    """Several simulated peers that claim tasks from one state machine. Each task runs for a random number of steps."""

    def __init__(self, *peers: str, cpu: int = CPU) -> None:
        self.log = LogHarness()
        self.planners = {peer: make_planner(peer, PATIENCE_MS / 1_000) for peer in peers}
        self.ends: dict[TaskId, int] = {}
        self.now = 0
        for peer in peers:
            info = PeerDescriptor("", 10, ("h",), resources={"cpu": cpu})
            self.log.done(OpenSession(peer, 1, TTL_MS * 1_000, info), peer)

    def step(self, rng: Random) -> list[TaskId]:
        """Finish due attempts, let each peer claim tasks, and advance the clock. Return the claimed tasks."""
        log, granted = self.log, []
        for ended in [task_id for task_id, at in self.ends.items() if at <= self.now]:
            del self.ends[ended]
            log.done(Finish(ended, log.machine.tasks[ended].fence, (SetResult(b"1"),)))
        for peer, planner in self.planners.items():
            free = 10 - len(log.machine.running_on(peer))
            for task in planner.choose(log.machine, (), free, log.elapsed / 1_000):
                planner.on_claim_sent(task.id, peer, False)
                (fence,) = log.done(Claim(peer, 1, ((task.id, task.attempt),)), peer)
                planner.on_claim_resolved(task.id)
                if fence:
                    granted.append(task.id)
                    self.ends[task.id] = self.now + rng.randint(1, LONGEST_STEPS)
        self.now += 1
        log.wait(STEP_MS)
        return granted


@settings(max_examples=examples(20), deadline=None, phases=(Phase.explicit, Phase.generate))
@given(seed=st.integers(0, 1 << 32), peers=st.integers(1, 3))
def test_task_with_large_resource_needs_starts_within_bounded_time(seed: int, peers: int) -> None:
    rng = Random(seed)
    cluster = Cluster(*"abc"[:peers])
    last = 1
    began: int | None = None
    cluster.log.submit(*[new(n, options=TaskOptions(requires={"cpu": 1_000})) for n in range(2, 14)])
    last = 13
    cluster.step(rng)
    cluster.log.submit(big())
    bound = STARVATION_MS // STEP_MS + LONGEST_STEPS + 5
    for step in range(bound):
        more = range(last + 1, last + 1 + max(0, 20 - cluster.log.machine.ready_count))
        last += len(more)
        if more:
            cluster.log.submit(*[new(n, options=TaskOptions(requires={"cpu": 1_000})) for n in more])
        if id_of(BIG) in cluster.step(rng):
            began = step
            break
    assert began is not None, f"the large task has not started after {bound * STEP_MS / 1000} s"


def cluster_with_starved_task(*peers: str, **more: int) -> Cluster:
    """Return a cluster in which a large task has waited long enough for a peer to reserve capacity for it.

    Each peer is running one small task.
    """
    cluster = Cluster(*peers)
    for number, peer in enumerate(peers, 100):
        where = (Constraint("peer", "=", (peer,)),)
        cluster.log.submit(new(number, options=TaskOptions(requires={"cpu": 1_000}, where=where)))
        cluster.log.claim(number, peer)
    cluster.log.submit(big(**more))
    cluster.log.wait(STARVATION_MS)
    return cluster


def submit_small(cluster: Cluster, *numbers: int, **more: int) -> list[TaskId]:
    """Submit small tasks, and return the IDs of all tasks that at least one peer would now claim."""
    log = cluster.log
    log.submit(*[new(n, options=TaskOptions(requires={"cpu": 500}), **more) for n in numbers])
    chosen = set()
    for peer in cluster.planners:
        planner = make_planner(peer, 0.0)
        chosen |= {task.id for task in planner.choose(log.machine, (), 10, 0.0)}
    return sorted(chosen)


def test_capacity_is_reserved_only_after_task_has_waited_and_fits_on_no_peer() -> None:
    cluster = Cluster("a")
    cluster.log.submit(new(100, options=TaskOptions(requires={"cpu": 1_000})))
    cluster.log.claim(100)
    cluster.log.submit(big())
    cluster.log.wait(STARVATION_MS - 1_000)
    assert submit_small(cluster, 2) == [id_of(2)]
    cluster.log.wait(2_000)
    assert submit_small(cluster, 3) == []
    info = PeerDescriptor("", 10, ("h",), resources={"cpu": CPU})
    cluster.log.done(OpenSession("b", 1, TTL_MS, info), "b")
    assert submit_small(cluster, 4) == [id_of(2), id_of(3), id_of(4)], "the task fits on b, so a reserves nothing"


def test_exactly_one_peer_reserves_capacity_for_starved_task() -> None:
    cluster = cluster_with_starved_task("a", "b", "c")
    reserving_peer = cluster.log.machine.reserving_peer(cluster.log.task(BIG))
    submit_small(cluster, *range(2, 14))
    for peer in "abc":
        chosen = make_planner(peer, 0.0).choose(cluster.log.machine, (), 10, 0.0)
        assert bool(chosen) is (peer != reserving_peer)


def test_reserved_capacity_does_not_block_tasks_with_higher_priority_or_no_resource_needs() -> None:
    cluster = cluster_with_starved_task("a")
    assert submit_small(cluster, 2, priority=5) == [id_of(2)]
    cluster.log.submit(new(3))
    assert [task.id for task in make_planner("a", 0.0).choose(cluster.log.machine, (), 10, 0.0)] == [
        id_of(2),
        id_of(3),
    ]


def test_backlog_of_large_tasks_does_not_block_task_that_needs_no_resources() -> None:
    cluster = Cluster("a")
    cluster.log.submit(new(100, options=TaskOptions(requires={"cpu": 1_000})))
    cluster.log.claim(100)
    cluster.log.submit(*[big(number, CPU - number) for number in range(1, 5 * MAX_STARVED_CLASSES)])
    cluster.log.wait(STARVATION_MS)
    cluster.log.submit(new(200))
    assert [task.id for task in make_planner("a", 0.0).choose(cluster.log.machine, (), 1, 0.0)] == [id_of(200)]
