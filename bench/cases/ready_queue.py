"""Measure scheduling cost with a million ready tasks, and when many delayed or dependent tasks become ready at once.

This benchmark drives the state machine directly, without a Raft log or a disk.
"""

import gc
import time
from collections.abc import Iterator

import msgspec

from bench.cases import BenchOptions
from bench.measurement import Measurement
from bench.probes import monitor_host
from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import StateMachine
from quorate.consensus.protocol.commands import (
    Claim,
    Command,
    Finish,
    LogEntry,
    Op,
    OpenSession,
    PeerDescriptor,
    SetResult,
    Submit,
)
from quorate.scheduling.model import ulid
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.placement.candidate import PeerLoad
from quorate.scheduling.placement.strategies import PlacementPolicy

START_MS = 1_700_000_000_000
BATCH = 10_000
FEW, MANY = 1_000, 1_000_000
ROUNDS = 300
DUE = 10_000
CLAIM_BATCH = 16

encode = msgspec.msgpack.encode


class StateMachineDriver:
    """Applies commands to a state machine with a manual clock."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.elapsed = 0
        self.number = 0
        self.last = 0
        self.apply(OpenSession("a", 1, 1 << 40, PeerDescriptor("", 999, ("h",))))

    def apply(self, *commands: Command) -> float:
        """Apply the commands in one log entry and return the duration in seconds."""
        ops = []
        for command in commands:
            self.number += 1
            ops.append(msgspec.Raw(encode(Op("a", 1, self.number, self.number, encode(command)))))
        return self.advance_ms(1, ops)

    def advance_ms(self, ms: int, ops: list[msgspec.Raw] | None = None) -> float:
        self.elapsed += ms
        entry = encode(LogEntry(self.elapsed, (START_MS + self.elapsed) << 16, False, ops or []))
        started = time.perf_counter()
        self.machine.apply(self.machine.index + 1, 1, entry)
        return time.perf_counter() - started

    def new_task(self, **fields: object) -> NewTask:
        self.last += 1
        return NewTask(ulid.make(START_MS, self.last), "h", b"{}", **fields)  # type: ignore[arg-type]  # NewTask fields

    def fill(self, count: int, **fields: object) -> None:
        for _ in range(0, count, BATCH):
            self.apply(Submit(tuple(self.new_task(**fields) for _ in range(min(BATCH, count)))))

    def finish_all(self, tasks: list[TaskId]) -> None:
        fences = [(task, self.machine.tasks[task].fence) for task in tasks if task in self.machine.tasks]
        self.apply(*[Finish(task, fence, (SetResult(b"1"),)) for task, fence in fences if fence])


def measure_with_backlog(waiting: int) -> tuple[float, float, float]:
    """Time three scheduler operations while `waiting` tasks are in the ready queue.

    Returns:
        The median microseconds to claim one task, to submit one task, and to apply a peer's load report and then choose
        the next tasks for that peer.
    """
    driver = StateMachineDriver()
    driver.fill(waiting)
    gc.collect()
    gc.freeze()
    claims, submissions, loads = [], [], []
    reported: dict[str, PeerLoad] = {}
    planner = Planner("a", 0.0, PlacementPolicy(default="load"), lambda _handler: CLAIM_BATCH, reported)
    for cpu in range(ROUNDS):
        started = time.perf_counter()
        head = driver.machine.ready_for(driver.machine.sessions["a"], CLAIM_BATCH)
        select_s = time.perf_counter() - started
        claims.append(
            (select_s + driver.apply(Claim("a", 1, tuple((task.id, task.attempt) for task in head)))) / CLAIM_BATCH
        )
        driver.finish_all([task.id for task in head])
        submissions.append(driver.apply(Submit(tuple(driver.new_task() for _ in range(CLAIM_BATCH)))) / CLAIM_BATCH)
        reported["a"] = PeerLoad(cpu=cpu)
        started = time.perf_counter()
        planner.choose(driver.machine, (), CLAIM_BATCH, float(cpu))
        loads.append(time.perf_counter() - started)
    gc.unfreeze()
    claim, submission, load = [sorted(samples)[ROUNDS // 2] * 1e6 for samples in (claims, submissions, loads)]
    return claim, submission, load


def ready_queue(options: BenchOptions) -> Iterator[Measurement]:
    many = options.choose(MANY, 200_000)
    with monitor_host(options.directory) as monitor:
        few_claim, few_submit, few_load = measure_with_backlog(FEW)
        many_claim, many_submit, many_load = measure_with_backlog(many)
        timers, released = timers_ms(), released_ms()
    host = monitor.host
    yield Measurement("ready-queue", f"claim with {FEW:,} tasks waiting", few_claim, "us", host)
    yield Measurement("ready-queue", f"  relative cost with {many:,}", many_claim / few_claim, "x", host, 2.0)
    yield Measurement("ready-queue", f"submission with {FEW:,} tasks waiting", few_submit, "us", host)
    yield Measurement("ready-queue", f"  relative cost with {many:,}", many_submit / few_submit, "x", host, 2.0)
    yield Measurement("ready-queue", f"load update and assignment with {FEW:,} tasks waiting", few_load, "us", host)
    yield Measurement("ready-queue", f"  relative cost with {many:,}", many_load / few_load, "x", host, 2.0)
    yield Measurement("ready-queue", f"apply time to fire {DUE:,} timers", timers, "ms", host, 2_000, "time")
    yield Measurement("ready-queue", f"apply time to release {DUE:,} dependents", released, "ms", host, 1_000, "time")


def timers_ms() -> float:
    driver = StateMachineDriver()
    driver.fill(DUE, not_before_ms=START_MS + 60_000)
    spent_s = driver.advance_ms(61_000)
    while driver.machine.ready_count < DUE:
        spent_s += driver.advance_ms(1)
    return spent_s * 1e3


def released_ms() -> float:
    driver = StateMachineDriver()
    first = driver.new_task()
    driver.apply(Submit((first,)))
    driver.fill(DUE, after=(first.id,))
    driver.apply(Claim("a", 1, ((first.id, 0),)))
    spent_s = driver.apply(Finish(first.id, driver.machine.tasks[first.id].fence, (SetResult(b"1"),)))
    while driver.machine.ready_count < DUE:
        spent_s += driver.advance_ms(1)
    return spent_s * 1e3
