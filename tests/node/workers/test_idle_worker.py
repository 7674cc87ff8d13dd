"""With `stops_last_worker`, an idle peer has no worker process, and starts one for any work."""

import pytest

from quorate.node.workers.ipc import LogFailure
from quorate.scheduling.model.task import TaskError, TaskId
from tests.node.workers.harness import PoolHarness, pool_harness, value_of

pytestmark = pytest.mark.slow


def end_idle_timeout(harness: PoolHarness) -> None:
    for worker in harness.workers:
        worker.idle_timeout_s = 0.0


async def rest(harness: PoolHarness) -> None:
    end_idle_timeout(harness)
    await harness.wait_until(lambda: not harness.workers, "the worker has stopped")


async def test_peer_without_a_worker_stays_ready_and_starts_one_for_the_next_attempt() -> None:
    async with pool_harness(processes=True, stops_last_worker=True) as harness:
        slots = harness.pool.slots
        await rest(harness)
        harness.pool.supervisor._served_at -= 3_600
        assert (harness.pool.problem, harness.pool.slots, harness.pool.is_idle) == ("", slots, True)
        attempt = harness.start_gated()
        harness.open_gates()
        assert value_of(await harness.outcome(attempt))
        assert not any(harness.pool.supervisor.restarts.values())


async def test_failure_that_a_worker_must_log_starts_one() -> None:
    async with pool_harness(processes=True, stops_last_worker=True) as harness:
        await rest(harness)
        harness.pool.log_failure(LogFailure(TaskId("task"), "t.gate", 1, TaskError("ProcessDied", "lost"), ""))
        await harness.wait_until(lambda: not harness.pool.has_work, "the failure has been sent")
        assert [worker.ready for worker in harness.workers] == [True]


@pytest.mark.parametrize(("processes", "stops_last_worker"), [(True, False), (False, True)])
async def test_last_worker_stays_by_default_and_in_the_process_of_the_application(
    processes: bool, stops_last_worker: bool
) -> None:
    async with pool_harness(processes=processes, stops_last_worker=stops_last_worker) as harness:
        end_idle_timeout(harness)
        harness.pool._check()
        assert [worker.serving for worker in harness.workers] == [True]
