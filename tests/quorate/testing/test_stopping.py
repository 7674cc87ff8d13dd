"""The fixture stops handlers as a real peer does."""

import asyncio
import itertools

import pytest

import quorate
from quorate.testing import Cluster


def test_handler_is_interrupted_and_its_retry_does_not_overlap_it(cluster: Cluster) -> None:
    steps: list[str] = []

    @quorate.task("stopping.poll", timeout=0.1, retry=quorate.Retry(max=1, schedule=[0]))
    def poll() -> None:
        context = quorate.current()
        try:
            while True:
                context.get("key")
                steps.append(f"attempt {context.attempt}")
        except quorate.Interrupted:
            steps.append("interrupted")
            raise

    cluster.register(poll)
    error = cluster.submit(poll).exception()
    assert isinstance(error, quorate.TaskFailedError)
    assert "in poll" in error.traceback
    cluster.run_until(lambda: steps.count("interrupted") == 2)
    assert [step for step, _ in itertools.groupby(steps)] == ["attempt 1", "interrupted", "attempt 2", "interrupted"]


@pytest.mark.parametrize("pause_s", [7, 60])
def test_pause_of_all_hosts_does_not_stop_an_async_handler(cluster: Cluster, pause_s: float) -> None:
    @quorate.task("stopping.wait")
    async def wait() -> tuple[int, bool, str]:
        await asyncio.sleep(100)
        context = quorate.current()
        return context.attempt, context.lost.is_set(), context.stop_reason

    cluster.register(wait)
    handle = cluster.submit(wait)
    cluster.run(1)
    cluster.freeze(*cluster.peers, for_s=pause_s)
    cluster.run(pause_s)
    assert handle.result() == (1, True, "")


def test_sleep_does_not_end_normally_without_a_lease(cluster: Cluster) -> None:
    sleeps: list[tuple[bool, bool]] = []

    @quorate.task("stopping.tick")
    def tick() -> None:
        context = quorate.current()
        while (False, True) not in sleeps:
            sleeps.append((context.sleep(0.2), context.lost.is_set()))

    cluster.register(tick)
    handle = cluster.submit(tick)
    cluster.run(1)
    cluster.partition(str(cluster.info(handle.id).peer), for_s=10)
    cluster.run(10)
    assert set(sleeps) == {(True, False), (False, True)}
