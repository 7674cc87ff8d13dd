"""The detection of evicted workflows that do not end, and the collection of what ended workflows leave."""

import itertools
import math
import operator
from unittest.mock import Mock

import pytest

from quorate.node.system.clock import RunningClock
from quorate.node.workers import workflow_hosts
from quorate.node.workers.workflow_hosts import GARBAGE_BYTES, UNWIND_S, WorkflowHosts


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
