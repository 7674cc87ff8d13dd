"""The detection of evicted workflows that do not end."""

import math
from unittest.mock import Mock

from quorate.node.system.clock import RunningClock
from quorate.node.workers.workflow_hosts import UNWIND_S, WorkflowHosts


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
