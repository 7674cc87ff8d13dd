"""With `stops_last_worker`, an idle peer has no worker process, and starts one for any work."""

import math
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

import quorate
from quorate.node.workers.pool.supervisor import SCHEDULE_SOON_S, START_HOOKS_INTERVAL_S
from quorate.node.workers.pool.worker import IDLE_TIMEOUT_S
from quorate.node.workers.protocol.messages import LogFailure
from quorate.scheduling.model.task import TaskError, TaskId
from tests.live.processes import LiveCluster
from tests.node.workers.harness import PoolHarness, pool_harness, value_of

pytestmark = pytest.mark.slow


def end_idle_timeout(harness: PoolHarness) -> None:
    for worker in harness.workers:
        worker.active_at -= IDLE_TIMEOUT_S


async def scale_to_zero(harness: PoolHarness) -> None:
    end_idle_timeout(harness)
    supervisor = harness.pool.supervisor
    await harness.wait_until(lambda: not supervisor.workers and not supervisor._generation.server, "all have stopped")


async def test_peer_without_a_worker_stays_ready_and_starts_one_for_the_next_attempt() -> None:
    async with pool_harness(processes=True, stops_last_worker=True) as harness:
        slots = harness.pool.slots
        await scale_to_zero(harness)
        harness.pool.supervisor._served_at -= 3_600
        harness.pool._check()
        assert not harness.workers
        assert (harness.pool.problem, harness.pool.slots, harness.pool.is_idle) == ("", slots, True)
        attempt = harness.start_gated()
        harness.open_gates()
        assert value_of(await harness.outcome(attempt))
        assert not any(harness.pool.supervisor.restarts.values())


async def test_failure_that_a_worker_must_log_starts_one() -> None:
    async with pool_harness(processes=True, stops_last_worker=True) as harness:
        await scale_to_zero(harness)
        harness.pool.log_failure(LogFailure(TaskId("task"), "t.gate", 1, TaskError("ProcessDied", "lost"), ""))
        await harness.wait_until(lambda: not harness.pool.needs_shared_worker(), "the failure has been sent")
        assert [worker.ready for worker in harness.workers] == [True]


@pytest.mark.parametrize(("processes", "stops_last_worker"), [(True, False), (False, True)])
async def test_last_worker_stays_by_default_and_in_the_process_of_the_application(
    processes: bool, stops_last_worker: bool
) -> None:
    async with pool_harness(processes=processes, stops_last_worker=stops_last_worker) as harness:
        end_idle_timeout(harness)
        harness.pool._check()
        assert [worker.serving for worker in harness.workers] == [True]


async def test_last_worker_stays_while_a_schedule_is_due_soon() -> None:
    async with pool_harness(processes=True, stops_last_worker=True) as harness:
        harness.pool.supervisor.find_next_schedule_s = lambda: SCHEDULE_SOON_S
        end_idle_timeout(harness)
        harness.pool._check()
        assert [worker.serving for worker in harness.workers] == [True]
        harness.pool.supervisor.find_next_schedule_s = lambda: SCHEDULE_SOON_S + 1
        await scale_to_zero(harness)


async def test_pool_knows_when_the_next_schedule_is_due(tmp_path: Path) -> None:
    async with quorate.Peer(LiveCluster(tmp_path, "a").file, "a") as peer, quorate.AsyncClient() as client:
        assert peer._node is not None
        find_next_schedule_s = peer._node.pool.supervisor.find_next_schedule_s
        assert find_next_schedule_s() == math.inf
        start = datetime.now(UTC) + timedelta(hours=1)
        await client.schedules.set("rare", f"every 2h from {start:%Y-%m-%dT%H:%M:%SZ}", "builtin.echo")
        assert SCHEDULE_SOON_S < find_next_schedule_s() <= 3_660
        await client.schedules.set("frequent", "* * * * *", "builtin.echo")
        assert find_next_schedule_s() <= 120
        await client.schedules.pause("frequent")
        assert find_next_schedule_s() > SCHEDULE_SOON_S


START_HOOK = """
import pathlib
import quorate

@quorate.on_worker_start
def record_start():
    with pathlib.Path(__file__).with_name("starts").open("a") as file:
        file.write("started ")
"""


async def test_start_hooks_run_again_after_a_long_time_without_a_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "relaying.py").write_text(START_HOOK)
    monkeypatch.syspath_prepend(tmp_path)
    async with pool_harness(processes=True, modules=("relaying",), stops_last_worker=True) as harness:
        await scale_to_zero(harness)
        harness.pool._check()
        assert not harness.workers
        harness.pool.supervisor._served_at -= START_HOOKS_INTERVAL_S
        await harness.wait_until(lambda: any(worker.ready for worker in harness.workers), "a worker has started")
        assert (tmp_path / "starts").read_text().split() == ["started", "started"]
        await scale_to_zero(harness)
