"""Delays, retention, start times and schedules while the wall clocks of all peers are wrong."""

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import pytest

import quorate
from quorate.consensus.peer import Peer
from quorate.errors import NotFoundError
from quorate.node.http.monitoring.monitor import describe_clock_problem
from quorate.testing import Cluster
from tests.consensus.fsm.harness import ready_head

pytestmark = pytest.mark.exhaustive

HOUR, DAY, YEAR = 3_600, 86_400, 365 * 86_400
START = datetime(2027, 3, 1, tzinfo=UTC)
TO_1970 = 60 - START.timestamp()
JUMPS = [YEAR, 10 * DAY, 2 * HOUR, -2 * HOUR, -YEAR, TO_1970]


@quorate.task("clocks.tick")
def tick() -> None:
    context = quorate.current()
    assert context.occurrence is not None
    OCCURRENCES.append(context.occurrence)


@quorate.task("clocks.now")
def now() -> datetime:
    return quorate.current().now()


@quorate.task("clocks.snooze")
def snooze() -> None:
    if quorate.current().attempt == 1:
        raise quorate.Snooze(HOUR)


OCCURRENCES: list[datetime] = []


@pytest.fixture(params=[1, 3], ids=["one peer", "three peers"])
def site(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    OCCURRENCES.clear()
    with Cluster(peers=request.param, start=START) as cluster:
        cluster.register(tick, now, snooze)
        cluster.run(now)
        yield cluster
    assert max(Counter(OCCURRENCES).values(), default=1) == 1


def jump(site: Cluster, by_s: float, for_s: float) -> None:
    site.fault("clock_jump", *site.peers, amount=by_s, for_s=for_s)
    site.run(for_s + 2)


def power_off(site: Cluster, seconds: float) -> None:
    site.lose_power(*site.peers, for_s=seconds)
    site.run(seconds + 4)


def is_clock_reported(site: Cluster) -> bool:
    return bool(describe_clock_problem(leader_of(site)))


def submitted_at(handle: quorate.Handle[datetime]) -> datetime:
    at = handle.info().submitted_at
    assert at is not None
    return at


def leader_of(site: Cluster) -> Peer:
    leader = site._world.running(site.leader)
    assert leader is not None
    return leader


@pytest.mark.parametrize("by_s", JUMPS)
def test_brief_jump_starts_cancels_and_expires_nothing(site: Cluster, by_s: float) -> None:
    soon = site.wall_time + timedelta(hours=1)
    waiting = [
        site.options(delay=HOUR).submit(now),
        site.options(not_before=soon).submit(now),
        site.options(held=True, deadline=soon, at_deadline="cancel").submit(now),
    ]
    first = site.options(key="once").submit(now)
    site.kv.put("cache", 1, ttl=HOUR)
    site.run(20)
    jump(site, by_s, 3)
    site.run(20)
    assert [handle.info().state for handle in waiting] == ["scheduled", "scheduled", "held"]
    assert site.options(key="once").submit(now).id == first.id
    assert site.value("cache") == 1
    assert abs(site.run(now) - site.wall_time) < timedelta(seconds=2)
    assert not is_clock_reported(site)


@pytest.mark.parametrize("by_s", JUMPS)
def test_delay_keeps_its_length_across_a_lasting_jump(site: Cluster, by_s: float) -> None:
    before = site.options(delay=2 * HOUR).submit(now)
    blocked = site.options(delay=2 * HOUR, held=True).submit(now)
    first = site.options(key="once").submit(now)
    site.fault("clock_jump", *site.peers, amount=by_s)
    site.run(20)
    during = site.options(delay=2 * HOUR - 20).submit(now)
    site.run(2 * HOUR - 60)
    site.ready(blocked.id)
    assert not any(handle.done() for handle in (before, blocked, during))
    site.run(50)
    assert all(handle.done() for handle in (before, blocked, during))
    assert site.options(key="once").submit(now).id == first.id


@pytest.mark.slow
@pytest.mark.parametrize("by_s", JUMPS)
def test_schedule_continues_after_a_brief_jump(site: Cluster, by_s: float) -> None:
    site.schedules.set("poll", "every 2s", tick)
    site.schedules.set("nightly", "30 23 * * *", tick)
    site.run(5)
    jump(site, by_s, 3)
    fired = site.schedules.get("poll").fired
    site.run(10)
    assert site.schedules.get("poll").fired >= fired + 4
    nightly = site.schedules.get("nightly")
    assert (nightly.fired, nightly.missed, nightly.next) == (0, 0, START + timedelta(hours=23.5))


@pytest.mark.slow
def test_schedule_follows_a_correction_and_repeats_no_occurrence(site: Cluster) -> None:
    site.schedules.set("poll", "every 1m", tick)
    site.run(10 * 60)
    jump(site, 2 * HOUR, 20 * 60)
    ahead = len(OCCURRENCES)
    assert OCCURRENCES[-1] > site.wall_time + timedelta(hours=1.9)
    site.run(5 * 60)
    assert len(OCCURRENCES) == ahead + 5
    assert site.wall_time - OCCURRENCES[-1] < timedelta(minutes=1)
    site.run(100 * 60)  # The clocks now show a time for which the schedule has already run.
    assert "have already run" in (site.schedules.get("poll").problem or "")
    site.run(20 * 60)
    assert site.wall_time - OCCURRENCES[-1] < timedelta(minutes=1)
    assert not is_clock_reported(site)


def test_start_times_follow_a_correction_at_once_and_timestamps_after_an_hour(site: Cluster) -> None:
    jump(site, YEAR, 15 * 60)
    tomorrow = site.options(not_before=site.wall_time + timedelta(days=1)).submit(now)
    assert abs(site.run(now) - site.wall_time) < timedelta(seconds=2)
    assert submitted_at(tomorrow) > site.wall_time + timedelta(days=364)
    assert is_clock_reported(site)
    site.run(HOUR + 60)
    assert abs(submitted_at(site.submit(now)) - site.wall_time) < timedelta(seconds=2)
    assert not is_clock_reported(site)
    with site.lock("door"):
        assert not tomorrow.done()


def test_queue_keeps_its_order_when_the_timestamps_go_back(site: Cluster) -> None:
    site.pause("cluster")
    jump(site, DAY, 60)
    older = site.submit(now)
    site.run(HOUR + 60)
    newer = site.submit(now)
    assert submitted_at(newer) < submitted_at(older)
    assert [task.id for task in ready_head(leader_of(site).machine, [now.name], 2)] == [older.id, newer.id]


def test_boot_in_1970_keeps_the_cluster_time_and_is_a_health_problem(site: Cluster) -> None:
    site.schedules.set("poll", "every 2s", tick)
    site.lose_power(*site.peers, for_s=2)
    wrong = site.fault("clock_jump", *site.peers, amount=TO_1970)
    site.run(6)
    fired, delayed = site.schedules.get("poll").fired, site.options(delay=5).submit(now)
    site.run(10)
    assert delayed.result().year == START.year
    assert site.schedules.get("poll").fired >= fired + 4
    assert is_clock_reported(site)
    wrong.end()
    site.run(10)
    assert not is_clock_reported(site)


@pytest.mark.slow
def test_schedule_continues_after_a_reboot_if_the_clock_has_never_been_set() -> None:
    with Cluster(start=datetime(2000, 1, 1, tzinfo=UTC)) as site:
        site.schedules.set("poll", "every 1m", "builtin.noop")
        site.run(HOUR)
        site.lose_power(*site.peers, for_s=2)
        site.fault("clock_jump", *site.peers, amount=-HOUR)
        site.run(6)
        fired = site.schedules.get("poll").fired
        site.run(5 * 60)
        assert site.schedules.get("poll").fired == fired + 5


def test_downtime_counts_towards_delays_and_retention(site: Cluster) -> None:
    ended = site.submit(now)
    delayed, snoozed = site.options(delay=7 * DAY).submit(now), site.submit(snooze)
    later = site.options(delay=9 * DAY).submit(now)
    site.kv.put("cache", 1, ttl=HOUR)
    site.run(20)
    site.run(now)  # Its log entry removes the finished task from the replicated state.
    power_off(site, 8 * DAY)
    assert (delayed.done(), snoozed.done(), later.done()) == (True, True, False)
    with pytest.raises(NotFoundError):
        site.kv.get("cache")
    with pytest.raises(NotFoundError):
        site.task(ended.id).info()


@pytest.mark.parametrize("by_s", [YEAR, 10 * DAY])
def test_boot_with_a_fast_clock_expires_no_key_for_good(site: Cluster, by_s: float) -> None:
    first = site.options(key="once").submit(now)
    site.run(20)
    site.fault("clock_jump", *site.peers, amount=by_s, for_s=60)
    power_off(site, 2)
    site.run(now)
    assert leader_of(site).machine.deletion_floor()[1] < 0
    site.run(60)
    assert site.options(key="once").submit(now).id == first.id


def test_missed_nightly_run_is_made_up_once(site: Cluster) -> None:
    site.schedules.set("nightly", "0 2 * * *", tick)
    power_off(site, 2 * DAY + 8 * HOUR)
    assert [START + timedelta(days=2, hours=2)] == OCCURRENCES
    assert site.schedules.get("nightly").missed == 2


@pytest.mark.parametrize("jump_s", [60, DAY, -DAY])
def test_check_lets_the_cluster_follow_the_clocks_that_it_corrects(site: Cluster, jump_s: int) -> None:
    site.fault("clock_jump", *site.peers, amount=jump_s)
    site.run(1_200)
    now.submit().result()
    site.check()
