"""Helpers that run a worker pool and record the outcomes of its attempts."""

import asyncio
import math
import tempfile
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.node.handlers.registry import HandlerRegistry, HandlerSources
from quorate.node.workers.pool.pool import WorkerPool
from quorate.node.workers.pool.worker import Worker
from quorate.node.workers.protocol.messages import WorkerSettings
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Returned, Stopping, Succeeded, TaskId
from tests.node.workers import handlers
from tests.polling import eventually_async


class PoolHarness:
    """Wraps a worker pool.

    `outcomes` holds every attempt outcome that the pool reported, by task ID and fencing token.
    """

    pool: WorkerPool

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._gates: set[Path] = set()
        self.outcomes: dict[tuple[str, int], list[AttemptOutcome]] = {}
        self.reports: dict[tuple[str, int], Stopping] = {}
        self._waiting: dict[tuple[str, int], asyncio.Future[AttemptOutcome]] = {}
        self._started = 0

    def on_done(self, task: TaskId, fence: int, outcome: AttemptOutcome | Stopping) -> None:
        if isinstance(outcome, Stopping):
            self.reports[task, fence] = outcome
            return
        self.outcomes.setdefault((task, fence), []).append(outcome)
        waiting = self._waiting.pop((task, fence), None)
        if waiting is not None and not waiting.done():
            waiting.set_result(outcome)

    def start(self, handler: str, args: Any = None, **fields: Any) -> Attempt:
        self._started += 1
        attempt = make_attempt(handler, args, number=self._started, **fields)
        self.pool.start(attempt)
        return attempt

    async def outcome(self, attempt: Attempt, within_s: float = 20.0) -> AttemptOutcome:
        key = (attempt.task, attempt.fence)
        if key in self.outcomes:
            return self.outcomes[key][0]
        future = self._waiting.setdefault(key, asyncio.get_running_loop().create_future())
        async with asyncio.timeout(within_s):
            return await future

    async def stopping(self, attempt: Attempt) -> Stopping:
        await self.wait_until(lambda: (attempt.task, attempt.fence) in self.reports, "the attempt is stopping")
        return self.reports[attempt.task, attempt.fence]

    async def run(self, handler: str, args: Any = None, **fields: Any) -> AttemptOutcome:
        return await self.outcome(self.start(handler, args, **fields))

    def gate(self, name: str = "gate") -> Path:
        """Return a path whose creation releases the `t.gate` handlers that wait for it."""
        self._gates.add(self.directory / name)
        return self.directory / name

    def open_gates(self) -> None:
        for gate in self._gates:
            gate.touch()

    def start_gated(self, name: str = "gate", handler: str = "t.gate", **fields: Any) -> Attempt:
        return self.start(handler, {"path": str(self.gate(name))}, **fields)

    def has_started(self, attempt: Attempt) -> bool:
        job = self.pool._jobs.get((attempt.task, attempt.fence))
        return job is not None and job.started_at > 0

    def pid_of(self, attempt: Attempt) -> int:
        """Return the process ID of the worker that holds an attempt."""
        worker = self.pool._jobs[attempt.task, attempt.fence].worker
        assert worker is not None
        return worker.pid

    @property
    def workers(self) -> list[Worker]:
        return self.pool.supervisor.workers

    @property
    def still_running(self) -> int:
        return sum(len(worker.stopping) for worker in self.workers)

    async def wait_until_started(self, *attempts: Attempt) -> None:
        await self.wait_until(lambda: all(map(self.has_started, attempts)), "the handlers run")

    async def wait_until(self, predicate: Callable[[], bool], what: str) -> None:
        async def check() -> bool:
            return predicate()

        await eventually_async(check, within_s=20, what=what)


def make_attempt(
    handler: str,
    args: Any = None,
    *,
    number: int = 1,
    timeout_s: float = 300.0,
    results: Mapping[str, Any] | None = None,
    attempt: int = 1,
    deadline_ms: int = 0,
    checkpoints: tuple[SavedCheckpoint, ...] = (),
    schedule: str = "",
    occurrence_ms: int = 0,
    priority: int = 0,
    version: str = "",
    clock_offset_ms: int | None = None,
    isolated: bool = False,
    group_size: int = 0,
    fence: int | None = None,
    namespace: str = "shop",
) -> Attempt:
    task = f"01J00000000000000000{number:06d}"
    return Attempt(
        task=TaskId(task),
        handler=handler,
        args=msgspec.json.encode({} if args is None else args),
        attempt=attempt,
        fence=number if fence is None else fence,
        group_size=1 if isolated else group_size,
        timeout_ms=round(timeout_s * 1000),
        deadline_ms=deadline_ms,
        results={TaskId(name): msgspec.json.encode(value) for name, value in (results or {}).items()},
        namespace=namespace,
        queue="default",
        version=version,
        principal="ann",
        labels={"colour": "red"},
        trace="",
        checkpoints=checkpoints,
        schedule=schedule,
        occurrence_ms=occurrence_ms,
        priority=priority,
        clock_offset_ms=clock_offset_ms,
    )


@asynccontextmanager
async def pool_harness(
    *,
    processes: bool = False,
    registry: HandlerRegistry | None = None,
    modules: tuple[str, ...] = (handlers.__name__,),
    wait_s: float | None = None,
    limits_waits: bool = False,
    **settings: Any,
) -> AsyncIterator[PoolHarness]:
    """Open a pool whose shared workers run in this process or, with `processes`, in their own.

    A cluster would claim a returned attempt again. The harness does not, so attempts wait unless `limits_waits` is set.
    """
    sources = HandlerSources(modules)
    settings.setdefault("max_threads", 4)
    if registry is None and not processes:
        registry = HandlerRegistry()
        registry.load_sources(sources)
    load = None if registry is None else lambda _on_step: registry
    with tempfile.TemporaryDirectory() as directory, pytest.MonkeyPatch.context() as patch:
        for limit in () if limits_waits else ("WORKER_WAIT_S", "MAX_WAIT_S"):
            patch.setattr(f"quorate.node.workers.pool.pool.{limit}", math.inf)
        harness = PoolHarness(Path(directory))
        harness.pool = WorkerPool(sources, WorkerSettings(**settings), harness.on_done, load)
        harness.pool.supervisor.set_lease(float("inf"))
        try:
            await harness.pool.open(wait_s)
            yield harness
        finally:
            harness.open_gates()
            await harness.pool.drain(5.0)
            await harness.wait_until(lambda: processes or not harness.still_running, "all handlers have returned")
            await harness.pool.close(10.0)
            assert not harness.workers
    assert all(len(outcomes) == 1 for outcomes in harness.outcomes.values())


def is_alive(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    try:
        state = Path(f"/proc/{pid}/stat").read_text("utf-8").rpartition(")")[2].split()[0]
    except (FileNotFoundError, ProcessLookupError):  # The process exited before or during the read.
        return False
    return state != "Z"


def value_of(outcome: AttemptOutcome) -> Any:
    assert isinstance(outcome, Succeeded), outcome
    return msgspec.json.decode(outcome.result)


def unstarted(reason: str) -> Returned:
    return Returned(reason, has_started=False)


def error_type(outcome: AttemptOutcome) -> str:
    assert isinstance(outcome, Failed), outcome
    return outcome.error.type
