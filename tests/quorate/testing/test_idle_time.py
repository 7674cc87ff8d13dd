"""Tests for skipping idle time: long timers fire on time, and cost about as much as short ones."""

import asyncio
import concurrent.futures
import contextlib
import math
import random
from collections import Counter
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate.api.cluster import DRAIN, DrainRequest
from quorate.testing import Cluster, WaitLimitError
from quorate.testing.idle import skipper

pytestmark = pytest.mark.exhaustive

HOUR = 3_600.0
DAY = 24 * HOUR
WEEK = 7 * DAY
MONTH = 30 * DAY
TOLERANCE_S = 0.2

Scenario = Callable[[Cluster, float], None]
SCENARIOS: list[tuple[Scenario, float]] = []


def scenario(longest_s: float = MONTH) -> Callable[[Scenario], Scenario]:
    """Register a function that waits for a given duration, up to `longest_s`, and asserts what happens."""

    def register(function: Scenario) -> Scenario:
        SCENARIOS.append((function, longest_s))
        return function

    return register


def about(seconds: float, tolerance_s: float = TOLERANCE_S) -> object:
    return pytest.approx(seconds, abs=tolerance_s, rel=0)


def steps_of(cluster: Cluster) -> int:
    return cluster._world.steps


def follower_of(cluster: Cluster) -> str:
    return next(peer for peer in cluster.peers if peer != cluster.leader)


def started_cluster(seed: int = 0, peers: int = 3) -> Cluster:
    cluster = Cluster(seed, peers=peers)
    cluster.register(clock, nap, async_nap)
    cluster.run(0)
    return cluster


@quorate.task("idle.clock")
def clock() -> float:
    return quorate.current().now().timestamp()


@quorate.task("idle.nap", timeout=3 * MONTH)
def nap(seconds: float) -> float:
    context = quorate.current()
    before = context.now()
    context.sleep(seconds)
    return (context.now() - before).total_seconds()


@quorate.task("idle.async_nap", timeout=3 * MONTH)
async def async_nap(seconds: float) -> float:
    before = quorate.current().now()
    await asyncio.sleep(seconds)
    return (quorate.current().now() - before).total_seconds()


@scenario()
def delay_with_result(cluster: Cluster, seconds: float) -> None:
    due = cluster.wall_time.timestamp() + seconds
    assert cluster.options(delay=seconds).submit(clock).result() == about(due)
    assert cluster.wall_time.timestamp() == about(due)


@scenario()
def not_before_with_run(cluster: Cluster, seconds: float) -> None:
    handle = cluster.options(not_before=cluster.wall_time + timedelta(seconds=seconds)).submit(clock)
    cluster.run(timedelta(seconds=seconds - 0.1))
    assert handle.state == "scheduled"
    cluster.run(0.2)
    assert handle.state == "succeeded"


@scenario()
def delay_with_run_until(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    cluster.run_until(cluster.options(delay=seconds).submit(clock).done)
    assert cluster.now == about(due)


@scenario()
def delay_with_futures(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    futures = [cluster.options(delay=seconds * share).submit(clock).future() for share in (1, 0.5)]
    assert list(concurrent.futures.as_completed(futures)) == futures[::-1]
    assert cluster.now == about(due)


@scenario()
def delay_with_event_stream(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    cluster.options(delay=seconds).submit(clock)
    next(event for event in cluster.events() if event.data.get("kind") == "succeeded")
    assert cluster.now == about(due)


@scenario()
def delay_with_client_wait_in_handler(cluster: Cluster, seconds: float) -> None:
    @quorate.task("idle.parent", timeout=3 * MONTH)
    def parent() -> float:
        handle = cluster.options(delay=seconds).submit(clock)
        next(event for event in cluster.events() if event.data.get("kind") == "succeeded")
        return handle.result()

    cluster.register(parent)
    due = cluster.wall_time.timestamp() + seconds
    assert cluster.run(parent) == about(due)


@scenario()
def condition_on_time(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    cluster.run_until(lambda: cluster.now >= due, timeout=2 * seconds)
    assert cluster.now == about(due)


@scenario()
def timeouts_of_caller(cluster: Cluster, seconds: float) -> None:
    handle = cluster.options(held=True).submit(clock)
    waits: list[Callable[[float], object]] = [
        handle.result,
        handle.future().result,
        lambda timeout: cluster.run_until(handle.done, timeout),
    ]
    for wait in waits:
        due = cluster.now + seconds
        with pytest.raises(TimeoutError):
            wait(seconds)
        assert cluster.now == about(due)


@scenario(WEEK)
def retry_backoff_and_snooze(cluster: Cluster, seconds: float) -> None:
    @quorate.task("idle.flaky", retry=quorate.Retry(max=1, schedule=(seconds,)))
    def flaky() -> None:
        cluster.effect("attempt")
        if len(cluster.effects()) == 1:
            raise ValueError("first attempt")
        if len(cluster.effects()) == 2:
            raise quorate.Snooze(seconds)

    cluster.register(flaky)
    cluster.run(flaky)
    assert [b.at - a.at for a, b in pairwise(cluster.effects())] == [about(seconds)] * 2


@scenario()
def deadline(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    at = cluster.wall_time + timedelta(seconds=seconds)
    handle = cluster.options(deadline=at, at_deadline="cancel").submit(nap, 2 * seconds)
    assert isinstance(handle.exception(), quorate.TaskCancelledError)
    assert cluster.now == about(due)


@scenario()
def attempt_and_total_timeouts(cluster: Cluster, seconds: float) -> None:
    for options in (cluster.options(timeout=seconds), cluster.options(total_timeout=seconds)):
        due = cluster.now + seconds
        assert isinstance(options.submit(nap, 2 * seconds).exception(), quorate.TaskFailedError)
        assert cluster.now == about(due)


@scenario()
def sleeping_handlers(cluster: Cluster, seconds: float) -> None:
    handles = [cluster.submit(nap, seconds), cluster.submit(async_nap, seconds)]
    assert [handle.result() for handle in handles] == [about(seconds)] * 2
    assert [handle.info().attempt for handle in handles] == [1, 1]


@scenario()
def lock_of_client(cluster: Cluster, seconds: float) -> None:
    with cluster.lock("door") as held, cluster.lock("gate", ttl=HOUR) as long_held:
        due = cluster.now + seconds
        with pytest.raises(quorate.ConflictError):
            cluster.connect().lock("door").acquire(wait=seconds)
        assert cluster.now == about(due)
        assert not held.lost
        assert not long_held.lost
        assert [holder.fence for holder in cluster.lock("gate").info().holders] == [long_held.fence]


@scenario()
def lock_of_handler(cluster: Cluster, seconds: float) -> None:
    @quorate.task("idle.hold", timeout=3 * MONTH)
    def hold() -> None:
        with quorate.current().lock("door", wait=2 * seconds):
            cluster.effect("in")
            quorate.current().sleep(seconds)

    cluster.register(hold)
    for handle in [cluster.submit(hold), cluster.submit(hold)]:
        handle.result()
    first, second = cluster.effects()
    assert second.at - first.at == about(seconds)


@scenario(DAY)
def lock_of_unreachable_client(cluster: Cluster, seconds: float) -> None:
    peer = follower_of(cluster)
    held = cluster.via(peer).lock("door", ttl=seconds).acquire()
    due = cluster.now + seconds
    cluster.kill(peer)
    cluster.run_until(lambda: held.lost)
    assert cluster.now < due
    cluster.lock("door").acquire()
    assert cluster.now == about(due)


@scenario(DAY)
def ring_turn(cluster: Cluster, seconds: float) -> None:
    cluster.ring("ring", hold=seconds).acquire()
    due = cluster.now + seconds
    turn = cluster.connect().ring("ring", hold=seconds).acquire()
    assert cluster.now == about(due)
    assert not turn.lost


@scenario(WEEK)
def throttle(cluster: Cluster, seconds: float) -> None:
    options = cluster.options(throttle={"key": "api", "starts": 1, "per": seconds})
    first, second = (handle.result() for handle in [options.submit(clock), options.submit(clock)])
    assert second - first == about(seconds)


@scenario(DAY)
def breaker(cluster: Cluster, seconds: float) -> None:
    @quorate.task("idle.guarded", breaker=quorate.Breaker(failures=1, open_ms=round(seconds * 1000)))
    def guarded() -> None:
        cluster.effect("attempt")
        raise ValueError("unavailable")

    cluster.register(guarded)
    for _ in range(2):
        cluster.submit(guarded).exception()
    first, second = cluster.effects()
    assert second.at - first.at == about(seconds)


@scenario()
def key_value_ttl(cluster: Cluster, seconds: float) -> None:
    due = cluster.now + seconds
    cluster.kv.put("offer", 1, ttl=seconds)
    cluster.run_until(lambda: cluster.value("offer") is None)
    assert cluster.now == about(due)


@scenario(DAY)
def drain_deadline(cluster: Cluster, seconds: float) -> None:
    handle = cluster.submit(nap, 3 * seconds)
    cluster.run_until(lambda: cluster.info(handle.id).state == "running")
    due = cluster.now + seconds
    peer = cluster.info(handle.id).peer or ""
    # `operations.drain` would poll until the peer is drained, which is not idle.
    cluster._runner.run(lambda core: core.transport.call(DRAIN, peer, body=DrainRequest(seconds)))
    cluster.run_until(lambda: cluster.info(handle.id).attempt == 2)
    assert cluster.now == about(due + 0.5, 0.6)


def _outage(kind: str) -> Scenario:
    def outage(cluster: Cluster, seconds: float) -> None:
        peer, due = follower_of(cluster), cluster.wall_time.timestamp() + seconds
        client = cluster.via(cluster.leader)
        fault = cluster.fault(kind, peer, for_s=2 * seconds)
        assert client.options(delay=seconds).submit(clock).result() == about(due, 0.5)
        cluster.run_until(lambda: fault.is_over)
        assert cluster.wall_time.timestamp() == about(due + seconds)

    outage.__name__ = f"outage_{kind}"
    return outage


SCENARIOS.extend((_outage(kind), MONTH) for kind in ("kill", "freeze", "partition"))


@scenario()
def outage_of_all_peers(cluster: Cluster, seconds: float) -> None:
    due = cluster.wall_time.timestamp() + seconds
    handle = cluster.options(delay=seconds / 2).submit(clock)
    cluster.kill(*cluster.peers, for_s=seconds)
    cluster.run(seconds)
    assert handle.result() == about(due + 1.5, 1.5)


@scenario()
def skewed_follower(cluster: Cluster, seconds: float) -> None:
    due = cluster.wall_time + timedelta(seconds=seconds)
    cluster.fault("clock_jump", follower_of(cluster), amount=HOUR)
    assert cluster.options(not_before=due).submit(clock).result() == about(due.timestamp())


@pytest.mark.slow
@pytest.mark.parametrize(("wait", "longest_s"), SCENARIOS, ids=[wait.__name__ for wait, _ in SCENARIOS])
def test_long_timer_fires_on_time_and_costs_at_most_four_times_a_short_one(wait: Scenario, longest_s: float) -> None:
    steps = []
    for seconds in (1.0, longest_s):
        with started_cluster() as cluster:
            wait(cluster, seconds)
            cluster.check()
            steps.append(steps_of(cluster))
    assert steps[1] <= 4 * steps[0]  # A long wait includes the log entries that expire the history.


def test_barrier_times_out_after_simulating_only_its_last_long_poll() -> None:
    steps = []
    # Both waits include the log entry that moves the session's idempotency key out of the replicated state.
    for seconds in (HOUR / 6, 5 * HOUR):
        with started_cluster() as cluster:
            started = cluster.now
            with pytest.raises(quorate.ConflictError):
                cluster.barrier("meeting", 2, timeout=seconds).wait()
            assert cluster.now == about(started + seconds)
            steps.append(steps_of(cluster))
    assert steps[1] <= 1.5 * steps[0]


def _occurrences(cluster: Cluster, rule: str, days: int, zone: str = "UTC") -> list[datetime]:
    fired: list[datetime] = []

    @quorate.task("idle.report")
    def report() -> None:
        fired.append(quorate.current().now().replace(microsecond=0))

    cluster.register(report)
    cluster.schedules.set("report", rule, report.request(), zone=zone)
    cluster.run(timedelta(days=days))
    return fired


@pytest.mark.slow
@pytest.mark.quorate(start=datetime(2030, 3, 15, tzinfo=UTC))
def test_daily_schedule_fires_once_a_day_across_daylight_saving(cluster: Cluster) -> None:
    first = datetime(2030, 3, 15, 9, tzinfo=ZoneInfo("Europe/Berlin"))
    fired = _occurrences(cluster, "0 9 * * *", 30, "Europe/Berlin")
    assert fired == [first + timedelta(days=day) for day in range(30)]
    assert {time.hour for time in fired} == {8, 7}
    with started_cluster() as every_second:
        every_second.schedules.set("report", "every 1s", clock.request())
        every_second.run(30)
        # Only the daily schedule runs long enough to need log entries that expire its history.
        assert steps_of(cluster) <= 4 * steps_of(every_second)


@pytest.mark.quorate(start=datetime(2030, 1, 2, tzinfo=UTC))
def test_monthly_schedule_fires_while_a_peer_is_down(cluster: Cluster) -> None:
    cluster.kill(cluster.leader)
    assert _occurrences(cluster, "0 0 1 * *", 360) == [datetime(2030, month, 1, tzinfo=UTC) for month in range(2, 13)]


def test_history_and_idempotency_key_expire_after_retention(cluster: Cluster) -> None:
    first = cluster.options(key="once").submit("builtin.noop")
    cluster.run(6.9 * DAY)
    assert cluster.options(key="once").submit("builtin.noop").id == first.id
    cluster.run(0.2 * DAY)
    with pytest.raises(quorate.NotFoundError):
        cluster.task(first.id).info()
    second = cluster.options(key="once").submit("builtin.noop")
    second.result()
    assert second.id != first.id


@pytest.mark.parametrize("peers", [3, 5])
def test_offline_site_retries_its_tasks_for_three_days(peers: int) -> None:
    @quorate.task("idle.upload", idempotent=True, retry=quorate.Retry(max=2, schedule=(DAY,)))
    def upload() -> None:
        cluster.effect("attempt")
        if len(cluster.effects()) < 3:
            raise ValueError("not yet")

    with started_cluster(peers=peers) as cluster:
        cluster.register(upload)
        cluster.run(1)
        site = cluster.peers[: peers // 2]
        client = cluster.via(site[0])
        with cluster.partition(*site):
            cluster.run(10)
            entry = client.outbox.put(upload.options(partition={"island": "run"}).request())
            cluster.run(3 * DAY)
            assert [b.at - a.at for a, b in pairwise(cluster.effects())] == [about(DAY)] * 2
            assert client.cluster().stale_s == about(3 * DAY + 10, 2)
        cluster.run(HOUR)
        assert cluster.task(entry.ids[0]).info().state == "succeeded"
        cluster.check()
        assert steps_of(cluster) < 2_000 * peers


def test_client_fails_over_right_after_a_skip(cluster: Cluster) -> None:
    @quorate.task("idle.charge")
    def charge() -> None:
        cluster.effect("charge")

    cluster.register(charge)
    handle = cluster.options(delay=MONTH).submit(charge)
    cluster.when("charge", lambda _effect: cluster.kill(*cluster.peers, for_s=1))
    handle.result()


@pytest.mark.parametrize("kind", ["partition", "freeze"])
def test_client_leaves_an_unavailable_peer_before_time_is_skipped(cluster: Cluster, kind: str) -> None:
    client = cluster.connect(*cluster.peers)
    handle = client.options(delay=MONTH).submit("builtin.noop")
    due = cluster.now + MONTH
    cluster.fault(kind, cluster.peers[0])
    handle.result()
    assert cluster.now == about(due)
    assert steps_of(cluster) < 2_000


def test_client_notices_a_released_lock_at_its_next_keepalive(cluster: Cluster) -> None:
    held = cluster.lock("door", ttl=HOUR).acquire()
    cluster.connect().lock("door").force_release()
    released_at = cluster.now
    cluster.run_until(lambda: held.lost)
    assert cluster.now - released_at == about(HOUR / 5)


def test_handler_that_calls_the_cluster_in_a_loop_is_not_idle(cluster: Cluster) -> None:
    @quorate.task("idle.reader")
    def reader() -> None:
        for _ in range(100):
            cluster.kv.get("key")
        cluster.effect("done")

    cluster.register(reader)
    cluster.kv.put("key", 1)
    cluster.submit(reader)
    cluster.run(DAY)
    assert cluster.effects("done")[0].at < 5


def test_condition_finds_a_window_of_time(cluster: Cluster) -> None:
    handle = cluster.options(held=True).submit("builtin.noop")
    cluster.run_until(lambda: cluster.wall_time.hour == 3, timeout=timedelta(days=30))
    assert cluster.wall_time.timestamp() == about(datetime(2025, 6, 16, 3, tzinfo=UTC).timestamp())
    cluster.run_until(lambda: handle.done() or cluster.wall_time.month == 7, timeout=timedelta(days=30))
    assert cluster.wall_time.timestamp() == about(datetime(2025, 7, 1, tzinfo=UTC).timestamp())
    assert steps_of(cluster) < 2_000


def test_default_limits_end_a_wait_that_no_timer_can_satisfy(cluster: Cluster) -> None:
    handle = cluster.options(held=True).submit("builtin.noop")
    with pytest.raises(WaitLimitError, match="after 600 virtual seconds"):
        handle.result()
    with pytest.raises(TimeoutError, match="within 60 virtual seconds"):
        cluster.run_until(lambda: False)
    with pytest.raises(TimeoutError):
        cluster.run_until(lambda: False, timeout=math.inf)
    cluster.schedules.set("yearly", "0 0 1 1 *", "builtin.noop")
    with pytest.raises(WaitLimitError):
        handle.result()


def test_explicit_wait_limit_counts_skipped_time(cluster: Cluster) -> None:
    cluster.wait_limit = HOUR
    with pytest.raises(WaitLimitError, match="after 3600 virtual seconds"):
        cluster.options(delay=DAY).submit("builtin.noop").result()


@pytest.mark.parametrize("rate", [0.99, 1.01])
def test_drifting_leader_is_replaced_before_it_distorts_a_long_timer(rate: float) -> None:
    with started_cluster() as cluster:
        drifting, started = cluster.leader, cluster.now
        cluster.fault("clock_rate", drifting, amount=rate)
        cluster.kv.put("offer", 1, ttl=DAY)
        handle = cluster.options(not_before=cluster.wall_time + timedelta(days=30)).submit(clock)
        cluster.run_until(lambda: cluster.value("offer") is None)
        assert cluster.leader != drifting
        assert cluster.now == about(started + DAY, 4)
        handle.result()
        assert cluster.now == about(started + MONTH)
        second = cluster.via(drifting).options(delay=HOUR).submit(clock)
        second.result()
        assert cluster.now == about(started + MONTH + HOUR)
        assert steps_of(cluster) < 3_000
        cluster.check()


def _play_random_timers(seed: int) -> tuple[list[tuple[str, float]], int, str]:
    """Set one timer of each kind, and return what happened when, the number of steps and the digest."""
    draw = random.Random(seed)
    # The timers are further apart than the jitter of failure detection, so their order is defined.
    delay, backoff, snooze, sleep, timeout, ttl, outage, cron = draw.sample(range(20, 100, 10), 8)
    seen: list[tuple[str, float]] = []

    def record(name: str) -> None:
        seen.append((name, cluster.now))

    @quorate.task("idle.step", retry=quorate.Retry(max=1, schedule=(backoff,)))
    def step(name: str) -> None:
        is_first = all(other != name for other, _ in seen)
        record(name)
        if name == "retry" and is_first:
            raise ValueError("first attempt")
        if name == "snooze" and is_first:
            raise quorate.Snooze(snooze)
        if name in ("sleep", "timeout"):
            quorate.current().sleep(sleep if name == "sleep" else DAY)
            record(f"{name} over")

    with started_cluster(seed) as cluster:
        cluster.register(step)
        client = cluster.via(cluster.leader)
        fault = cluster.fault(draw.choice(["kill", "freeze", "partition"]), follower_of(cluster), for_s=outage + 7.5)
        cluster.run(7)
        held = client.lock("door").acquire()
        client.kv.put("offer", 1, ttl=ttl)
        client.schedules.set("tick", f"every {cron + 3}s", step.request("cron"))
        client.options(delay=delay).submit(step, "delay")
        for name in ("retry", "snooze", "sleep", "timeout"):
            client.options(timeout=timeout if name == "timeout" else DAY).submit(step, name)
            cluster.run(0.3)
        waiting: dict[str, Callable[[], bool]] = {
            "ttl": lambda: cluster.value("offer") is None,
            "outage": lambda: fault.is_over,
        }
        while waiting:
            cluster.run_until(lambda: any(is_met() for is_met in waiting.values()), timeout=200)
            for name in [name for name, is_met in waiting.items() if is_met()]:
                record(name)
                del waiting[name]
        cluster.run(115 - cluster.now)
        record(f"lock lost: {held.lost}")
        cluster.check()
        return seen, steps_of(cluster), cluster.digest


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_skipping_changes_neither_the_order_nor_the_times_of_events(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    skipped, skipped_steps, digest = _play_random_timers(seed)
    assert _play_random_timers(seed) == (skipped, skipped_steps, digest)
    monkeypatch.setattr(skipper, "MIN_SKIP_S", math.inf)
    simulated, simulated_steps, _ = _play_random_timers(seed)
    assert skipped == [(name, about(at)) for name, at in simulated]
    names = Counter(name for name, _ in skipped)
    assert {"delay", "sleep over", "timeout over", "cron", "lock lost: False"} <= names.keys()
    assert names["retry"] == names["snooze"] == 2
    assert skipped_steps < simulated_steps / 2


LASTING_FAULTS: dict[str, float | None] = {
    "kill": None,
    "power": None,
    "freeze": None,
    "partition": None,
    "one_way": None,
    "stall": None,
    "slow_link": 0.2,
    "disk_slow": 0.3,
    "starve": 0.25,
    "clock_jump": 30,
    "clock_rate": 1.04,
}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_nothing_happens_in_the_time_that_would_be_skipped(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    draw = random.Random(seed)
    skips: list[float] = []

    def simulate_instead(_skipper: skipper.IdleSkipper, seconds: float) -> None:
        events = cluster._world.trace.events
        count, started = len(events), cluster.now
        cluster._world.run(seconds)
        assert not events[count:], f"the skip at {started} would have passed these events"
        skips.append(seconds)

    monkeypatch.setattr(skipper.IdleSkipper, "_skip", simulate_instead)
    with started_cluster(seed, draw.choice([1, 2, 3, 3, 3, 5])) as cluster:
        cluster.via(draw.choice(cluster.peers)).lock("door", ttl=draw.uniform(1, 40)).acquire()
        cluster.schedules.set("tick", "every 47s", clock.request())
        for handler in (nap, async_nap):
            options = cluster.options(delay=draw.uniform(0, 30), timeout=draw.uniform(20, 60))
            options.submit(handler, draw.uniform(10, 40))
        for kind in draw.sample(sorted(LASTING_FAULTS), 2):
            cluster.run(draw.uniform(0, 10))
            with contextlib.suppress(ValueError):  # The fault may need a running peer or a second one.
                for_s = draw.uniform(10, 70)
                cluster.fault(kind, draw.choice(cluster.peers), for_s=for_s, amount=LASTING_FAULTS[kind])
        cluster.run(100)
        cluster.check()
    assert sum(skips) > 10
