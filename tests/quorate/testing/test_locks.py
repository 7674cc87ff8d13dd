"""Tests for locks inside handlers on a simulated cluster."""

import asyncio

import pytest

import quorate
from quorate.context import OperationFailedError
from quorate.testing import Cluster, Effect


def test_lock_is_mutually_exclusive_between_handlers_on_different_peers(cluster: Cluster) -> None:
    @quorate.task("t.turn")
    def turn() -> int:
        context = quorate.current()
        with context.lock("door") as held:
            cluster.effect("in")
            context.sleep(0.3)
            cluster.effect("out")
            return held.fence

    @quorate.task("t.async_turn")
    async def async_turn() -> int:
        lock = quorate.current().lock("door")
        held = await asyncio.to_thread(lock.acquire)
        cluster.effect("in")
        await asyncio.sleep(0.3)
        cluster.effect("out")
        quorate.current().release(held)
        return held.fence

    cluster.register(turn, async_turn)
    handles = [cluster.submit(handler) for handler in (turn, async_turn, turn, async_turn, turn)]
    fences = [handle.result() for handle in handles]
    assert [effect.name for effect in cluster.effects()] == ["in", "out"] * 5
    assert len(set(fences)) == 5


def test_lock_held_on_killed_peer_passes_to_next_attempt(cluster: Cluster) -> None:
    @quorate.task("t.hold")
    def hold() -> int:
        context = quorate.current()
        with context.lock("door") as held:
            cluster.effect("held", fence=held.fence)
            context.sleep(1)
        return context.attempt

    cluster.register(hold)

    def kill(effect: Effect) -> None:
        cluster.kill(effect.peer)

    cluster.when("held", kill)
    assert cluster.submit(hold).result() == 2
    first, second = cluster.effects("held")
    assert second.data["fence"] > first.data["fence"]


def test_deadlock_fails_one_handler_and_unblocks_the_other(cluster: Cluster) -> None:

    @quorate.task("t.cross", retry=quorate.Retry(max=5, schedule=(0.1,)))
    def cross(mine: str, other: str) -> str:
        context = quorate.current()
        with context.lock(mine):
            context.sleep(0.5)
            try:
                with context.lock(other):
                    return "both"
            except OperationFailedError as error:
                return error.reason

    cluster.register(cross)
    handles = [cluster.submit(cross, "a", "b"), cluster.submit(cross, "b", "a")]
    assert sorted(handle.result() for handle in handles) == ["both", "deadlock"]


@pytest.mark.parametrize("wait", [0, 0.2])
def test_lock_wait_timeout_raises_in_handler(cluster: Cluster, wait: float) -> None:
    @quorate.task("t.long")
    def long() -> None:
        with quorate.current().lock("door"):
            cluster.effect("held")
            quorate.current().sleep(5)

    @quorate.task("t.try")
    def attempt() -> str:
        try:
            with quorate.current().lock("door", wait=wait):
                return "held"
        except OperationFailedError as error:
            return error.reason

    cluster.register(long, attempt)
    cluster.submit(long)
    cluster.run_until(lambda: bool(cluster.effects("held")))
    assert cluster.submit(attempt).result() == "held"
