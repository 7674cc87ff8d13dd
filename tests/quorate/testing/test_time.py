"""Tests for the cluster's time, as handlers and tests read it."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate.testing import Cluster

START = datetime(2031, 3, 1, 9, 30, tzinfo=ZoneInfo("Europe/Berlin"))
TOLERANCE = timedelta(seconds=0.1)


@pytest.mark.quorate(start=START)
def test_handler_and_test_read_simulated_time_from_chosen_start(cluster: Cluster) -> None:
    seen: list[tuple[datetime, datetime]] = []

    @quorate.task("t.clock")
    def read_clock() -> None:
        context = quorate.current()
        for _ in range(2):
            seen.append((context.now(), cluster.wall_time))
            context.sleep(10)

    assert cluster.wall_time == START
    cluster.register(read_clock)
    cluster.submit(read_clock).result()
    assert all(now.tzinfo is UTC and timedelta(0) <= actual - now < TOLERANCE for now, actual in seen)
    assert abs(seen[1][0] - seen[0][0] - timedelta(seconds=10)) < TOLERANCE
    assert abs(cluster.wall_time - START - timedelta(seconds=cluster.now)) < TOLERANCE


@pytest.mark.exhaustive
@pytest.mark.parametrize("jump_s", [-3600, 3600])
def test_time_and_deadline_ignore_skewed_host_clock(cluster: Cluster, jump_s: int) -> None:
    @quorate.task("t.clock")
    def read_clock() -> None:
        context = quorate.current()
        context.sleep(1)
        cluster.effect("read", error=abs(context.now() - cluster.wall_time), remaining=context.deadline.remaining_s)

    cluster.register(read_clock)
    skewed = next(peer for peer in cluster.peers if peer != cluster.leader)
    cluster.fault("clock_jump", skewed, amount=jump_s)
    options = cluster.via(skewed).options(deadline=cluster.wall_time + timedelta(seconds=60))
    for handle in [options.submit(read_clock) for _ in range(9)]:
        handle.result()
    reads = [effect.data for effect in cluster.effects("read") if effect.peer == skewed]
    assert reads
    assert all(read["error"] < TOLERANCE and 55 < read["remaining"] < 60 for read in reads)


def test_time_ignores_jump_of_host_clock_during_attempt(cluster: Cluster) -> None:
    @quorate.task("t.clock")
    def measure() -> float:
        before = quorate.current().now()
        cluster.effect("started")
        return (quorate.current().now() - before).total_seconds()

    cluster.register(measure)
    cluster.when("started", lambda effect: cluster.fault("clock_jump", effect.peer, amount=-3600))
    assert 0 < cluster.submit(measure).result() < 1


def test_handler_that_polls_the_time_lets_it_advance(cluster: Cluster) -> None:
    @quorate.task("t.spin")
    def spin() -> None:
        context = quorate.current()
        end = context.now() + timedelta(milliseconds=20)
        while context.now() < end:
            pass

    cluster.register(spin)
    cluster.submit(spin).result()


@pytest.mark.parametrize("start", [START.replace(tzinfo=None), "2031-03-01", datetime(1900, 1, 1, tzinfo=UTC)])
def test_invalid_start_is_rejected(start: datetime) -> None:
    with pytest.raises(ValueError, match=r"start: got .* expected a datetime with a time zone"):
        Cluster(start=start)
