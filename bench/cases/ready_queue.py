"""What order costs inside the state machine: beside a million waiting tasks, with timers and dependants due at once.

Law: one process, no log, no disk: the figures are ratios, and times of applying alone.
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
    RenewSession,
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
    """A machine and its time."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.elapsed = 0
        self.number = 0
        self.last = 0
        self.apply(OpenSession("a", 1, 1 << 40, PeerDescriptor("", 999, ("h",))))

    def apply(self, *commands: Command) -> float:
        """Seconds it took to apply them, in one entry."""
        ops = []
        for command in commands:
            self.number += 1
            ops.append(msgspec.Raw(encode(Op("a", 1, self.number, self.number, encode(command)))))
        return self.advance_ms(1, ops)

    def advance_ms(self, ms: int, ops: list[msgspec.Raw] | None = None) -> float:
        self.elapsed += ms
        entry = encode(LogEntry(self.elapsed, (START_MS + self.elapsed) << 16, False, ops or []))
        begun = time.perf_counter()
        self.machine.apply(self.machine.index + 1, 1, entry)
        return time.perf_counter() - begun

    def new_task(self, **more: object) -> NewTask:
        self.last += 1
        return NewTask(ulid.make(START_MS, self.last), "h", b"{}", **more)  # type: ignore[arg-type]  # fields of it

    def fill(self, count: int, **more: object) -> None:
        for _ in range(0, count, BATCH):
            self.apply(Submit(tuple(self.new_task(**more) for _ in range(min(BATCH, count)))))

    def finish_all(self, tasks: list[TaskId]) -> None:
        fences = [(task, self.machine.tasks[task].fence) for task in tasks if task in self.machine.tasks]
        self.apply(*[Finish(task, fence, (SetResult(b"1"),)) for task, fence in fences if fence])


def measure_with_backlog(waiting: int) -> tuple[float, float, float]:
    """Microseconds beside so many waiting tasks, medians: of (a claim with its head, a submission, a change of a peer's
    load with the deal that follows)."""
    driven = StateMachineDriver()
    driven.fill(waiting)
    gc.collect()
    gc.freeze()
    claims, submissions, loads = [], [], []
    planner = Planner("a", 0.0, PlacementPolicy(default="load"), lambda _handler: CLAIM_BATCH)
    for cpu in range(ROUNDS):
        begun = time.perf_counter()
        head = driven.machine.ready_for(driven.machine.sessions["a"], CLAIM_BATCH)
        drawn_s = time.perf_counter() - begun
        claims.append(
            (drawn_s + driven.apply(Claim("a", 1, tuple((task.id, task.attempt) for task in head)))) / CLAIM_BATCH
        )
        driven.finish_all([task.id for task in head])
        submissions.append(driven.apply(Submit(tuple(driven.new_task() for _ in range(CLAIM_BATCH)))) / CLAIM_BATCH)
        told_s = driven.apply(RenewSession("a", 1, 999, PeerLoad(cpu=cpu)))
        begun = time.perf_counter()
        planner.choose(driven.machine, (), CLAIM_BATCH, float(cpu))
        loads.append(told_s + time.perf_counter() - begun)
    gc.unfreeze()
    claim, submission, load = [sorted(some)[ROUNDS // 2] * 1e6 for some in (claims, submissions, loads)]
    return claim, submission, load


def ready_queue(run: BenchOptions) -> Iterator[Measurement]:
    many = run.choose(MANY, 200_000)
    with monitor_host(run.directory) as watching:
        few_claim, few_submit, few_load = measure_with_backlog(FEW)
        many_claim, many_submit, many_load = measure_with_backlog(many)
        timers, released = timers_ms(), released_ms()
    machine = watching.host
    yield Measurement("order", f"a claim beside {FEW:,} waiting", few_claim, "us", machine)
    yield Measurement("order", f"a claim beside {many:,}, times that", many_claim / few_claim, "x", machine, 2.0)
    yield Measurement("order", f"a submission beside {FEW:,} waiting", few_submit, "us", machine)
    yield Measurement("order", f"a submission beside {many:,}, times that", many_submit / few_submit, "x", machine, 2.0)
    yield Measurement("order", f"a change of a peer's load, and its next deal, beside {FEW:,}", few_load, "us", machine)
    yield Measurement("order", f"  beside {many:,}, times that", many_load / few_load, "x", machine, 2.0)
    yield Measurement("order", f"{DUE:,} timers due at once, applied", timers, "ms", machine, 2_000, "time")
    yield Measurement(
        "order", f"{DUE:,} dependants released by one end, applied", released, "ms", machine, 1_000, "time"
    )


def timers_ms() -> float:
    driven = StateMachineDriver()
    driven.fill(DUE, not_before_ms=START_MS + 60_000)
    spent_s = driven.advance_ms(61_000)
    while driven.machine.ready_count < DUE:
        spent_s += driven.advance_ms(1)
    return spent_s * 1e3


def released_ms() -> float:
    driven = StateMachineDriver()
    first = driven.new_task()
    driven.apply(Submit((first,)))
    driven.fill(DUE, after=(first.id,))
    driven.apply(Claim("a", 1, ((first.id, 0),)))
    spent_s = driven.apply(Finish(first.id, driven.machine.tasks[first.id].fence, (SetResult(b"1"),)))
    while driven.machine.ready_count < DUE:
        spent_s += driven.advance_ms(1)
    return spent_s * 1e3
