"""Helpers that run a worker pool and record the outcomes of its attempts."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from typing import Any

import msgspec

from quorate.node.handlers.effects import DEFAULT_STAGING, StagingSettings
from quorate.node.handlers.registry import HandlerRegistry
from quorate.node.workers.pool import WorkerPool
from quorate.scheduling.model.effects import SavedCheckpoint
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed, Succeeded, TaskId
from tests.node.workers import handlers
from tests.polling import eventually_async


class PoolHarness:
    """Wraps a worker pool.

    `outcomes` holds every attempt outcome that the pool reported, by task ID and fencing token.
    """

    pool: WorkerPool

    def __init__(self) -> None:
        self.outcomes: dict[tuple[str, int], list[AttemptOutcome]] = {}
        self._waiting: dict[tuple[str, int], asyncio.Future[AttemptOutcome]] = {}
        self._started = 0

    def on_done(self, task: TaskId, fence: int, outcome: AttemptOutcome) -> None:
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

    async def run(self, handler: str, args: Any = None, **fields: Any) -> AttemptOutcome:
        return await self.outcome(self.start(handler, args, **fields))

    async def wait_until_started(self, *attempts: Attempt) -> None:
        """Wait until the handlers of these attempts are running.

        Waiting for an empty queue is not enough, because a dequeued attempt can still be cancelled before its handler
        starts.
        """
        jobs = [self.pool._jobs[(attempt.task, attempt.fence)] for attempt in attempts]
        await self.wait_until(lambda: all(job.started_at is not None for job in jobs), "the handlers run")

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
) -> Attempt:
    task = f"01J00000000000000000{number:06d}"
    return Attempt(
        task=TaskId(task),
        handler=handler,
        args=msgspec.json.encode({} if args is None else args),
        attempt=attempt,
        fence=number,
        timeout_ms=round(timeout_s * 1000),
        deadline_ms=deadline_ms,
        results={TaskId(name): msgspec.json.encode(value) for name, value in (results or {}).items()},
        namespace="shop",
        queue="default",
        version=version,
        principal="ann",
        labels={"colour": "red"},
        trace="",
        checkpoints=checkpoints,
        schedule=schedule,
        occurrence_ms=occurrence_ms,
        priority=priority,
    )


@asynccontextmanager
async def pool_harness(
    *,
    threads: tuple[int, int] = (1, 4),
    processes: int = 2,
    registry: HandlerRegistry | None = None,
    rules: StagingSettings = DEFAULT_STAGING,
) -> AsyncIterator[PoolHarness]:
    harness = PoolHarness()
    if registry is None:
        registry = HandlerRegistry()
        registry.load(handlers.__name__)
    loop = asyncio.get_running_loop()
    harness.pool = WorkerPool(registry, *threads, harness.on_done, loop, max_processes=processes, staging=rules)
    try:
        yield harness
    finally:
        for gate in handlers.GATES.values():
            gate.set()
        await harness.pool.stop(5.0)
        await harness.wait_until(lambda: harness.pool.threads == 0, "all threads have exited")
        handlers.GATES.clear()


def value_of(outcome: AttemptOutcome) -> Any:
    assert isinstance(outcome, Succeeded), outcome
    return msgspec.json.decode(outcome.result)


def error_type(outcome: AttemptOutcome) -> str:
    assert isinstance(outcome, Failed), outcome
    return outcome.error.type
