"""The detection of evicted workflows that do not end, and the collection of what ended workflows leave."""

import itertools
import math
import operator
import threading
from unittest.mock import Mock

import pytest

from quorate.node.system.clock import RunningClock
from quorate.node.workers.pool.local_worker import LocalWorker
from quorate.node.workers.process import monitor, workflow_hosts
from quorate.node.workers.process.workflow_hosts import GARBAGE_BYTES, UNWIND_S, WorkflowHosts
from tests.node.workers.harness import pool_harness


def test_time_in_the_queue_does_not_count_as_unwinding() -> None:
    monotonic = Mock()
    hosts = WorkflowHosts(RunningClock(monotonic), may_interrupt=True)
    evicted = Mock(unwinding_since=math.inf)
    hosts.unwinding.add(evicted)

    def is_stuck_at(now: float, thread: int | None) -> bool:
        monotonic.return_value, evicted.execution.thread = now, thread
        hosts.check()
        return hosts.has_stuck_function

    assert not is_stuck_at(0, thread=None)
    assert not is_stuck_at(3 * UNWIND_S, thread=1)
    assert is_stuck_at(5 * UNWIND_S, thread=1)


@pytest.mark.parametrize(
    ("elapsed_s", "is_idle", "collects"), [(1, True, False), (3, True, True), (20, False, False), (30, False, True)]
)
def test_idle_worker_collects_garbage_sooner_than_a_busy_one(
    monkeypatch: pytest.MonkeyPatch, elapsed_s: float, is_idle: bool, collects: bool
) -> None:
    monkeypatch.setattr(workflow_hosts, "gc", gc := Mock())
    monkeypatch.setattr(workflow_hosts, "time", time := Mock())
    time.monotonic.return_value, time.thread_time.side_effect = 0, itertools.count(step=0.5)
    hosts = WorkflowHosts(RunningClock(), may_interrupt=True)
    monkeypatch.setattr(hosts.threads, "put", operator.call)
    hosts.garbage_bytes = GARBAGE_BYTES
    hosts.check()
    gc.collect.assert_called_once()

    hosts.garbage_bytes, time.monotonic.return_value = GARBAGE_BYTES, elapsed_s
    hosts.check(is_idle=is_idle)

    assert gc.collect.call_count == 1 + collects


async def test_worker_is_no_longer_idle_when_an_attempt_wakes_its_monitor(monkeypatch: pytest.MonkeyPatch) -> None:
    checks: list[bool] = []
    monkeypatch.setattr(WorkflowHosts, "check", lambda _hosts, *, is_idle: checks.append(is_idle))
    monkeypatch.setattr(monitor, "HEARTBEAT_S", 0.01)
    monkeypatch.setattr(monitor, "IDLE_HEARTBEAT_S", 0.01)
    async with pool_harness() as harness:
        await harness.wait_until(lambda: True in checks, "the worker is idle")
        (worker,) = harness.workers
        assert isinstance(worker, LocalWorker)
        assert worker._runner is not None
        resume = threading.Event()
        monkeypatch.setattr(worker._runner._clock, "tick", tick := Mock(side_effect=lambda _wait_s: resume.wait()))
        try:
            await harness.wait_until(lambda: tick.called, "the monitor sleeps")
            await harness.wait_until_started(harness.start_gated())
            checks.clear()
        finally:
            resume.set()
        await harness.wait_until(lambda: bool(checks), "the monitor has woken")
        assert not checks[0]
