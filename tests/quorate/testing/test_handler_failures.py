"""Tests that combine handler failures with peer failures."""

import quorate
from quorate.testing import Cluster


@quorate.task("t.cleanup")
def cleanup() -> str:
    """A failure handler."""
    return str(quorate.current().phase)


def test_failure_handler_is_reassigned_after_peer_crash(cluster: Cluster) -> None:

    @quorate.task("t.fails")
    def fails() -> None:
        raise quorate.Fail("no use")

    @quorate.task("t.slow-cleanup")
    def slow_cleanup() -> int:
        context = quorate.current()
        cluster.effect("cleanuping", failure=context.failure.message if context.failure else "")
        context.sleep(3)
        return context.raw_fence

    cluster.register(fails, slow_cleanup)
    cluster.when("cleanuping", lambda effect: cluster.kill(effect.peer))
    handle = cluster.submit(fails.options(on_failure=slow_cleanup.request()))
    handle.exception()
    info = handle.info()
    first, second = cluster.effects("cleanuping")
    assert first.peer != second.peer
    assert first.fence < second.fence == info.failure_result
    assert (info.state, info.attempt, second.data["failure"]) == ("failed", 3, "no use")
    assert [plan.failure for plan in info.recovery] == ["handler_error", "peer_lost"]


def test_peer_crash_does_not_consume_a_retry(cluster: Cluster) -> None:

    @quorate.task("t.flaky", retry=quorate.Retry(max=2, schedule=(0.1,)))
    def flaky() -> None:
        cluster.effect(f"attempt {quorate.current().attempt}")
        quorate.current().sleep(0.5)
        raise ValueError("never")

    cluster.register(flaky, cleanup)
    cluster.when("attempt 2", lambda effect: cluster.kill(effect.peer))
    handle = cluster.submit(flaky.options(on_failure=cleanup.request()))
    handle.exception()
    info = handle.info()
    assert [effect.attempt for effect in cluster.effects()] == [1, 2, 3, 4]
    assert (info.state, info.attempt, info.failure_result) == ("failed", 5, "failure")
    cluster.check()


def test_open_breaker_survives_leader_crash(cluster: Cluster) -> None:
    @quorate.task("t.breaks", breaker=quorate.Breaker(failures=2, open_ms=8_000))
    def breaks() -> None:
        cluster.effect("ran", at=cluster.now)
        if len(cluster.effects("ran")) <= 2:
            raise ConnectionError("down")

    cluster.register(breaks)
    for _ in range(2):
        cluster.submit(breaks).exception()
    opened = cluster.now
    waiting = cluster.submit(breaks)
    cluster.run(1)
    cluster.kill(cluster.leader)
    waiting.result()
    assert cluster.effects("ran")[-1].data["at"] >= opened + 6, "not before the breaker lets a probe through"
    cluster.check()
