"""Tests for delayed tasks, held tasks and schedules in a simulated cluster."""

from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

import quorate
from quorate.testing import Cluster

BERLIN = ZoneInfo("Europe/Berlin")


@quorate.task("t.start_time")
def start_time() -> float:
    return quorate.current().now().timestamp()


def test_delayed_task_starts_after_its_delay(cluster: Cluster) -> None:
    cluster.register(start_time)
    submitted = cluster.wall_time.timestamp()
    handle = cluster.options(delay=timedelta(seconds=20)).submit(start_time)
    cluster.run(timedelta(seconds=19))
    assert handle.state == "scheduled"
    assert 20 <= handle.result() - submitted < 22


def test_handler_can_delay_task_relative_to_cluster_time(cluster: Cluster) -> None:
    @quorate.task("t.plan")
    def plan() -> float:
        context = quorate.current()
        due = context.now() + timedelta(seconds=5)
        context.submit(start_time.options(not_before=due))
        context.submit(start_time.options(delay=5))
        return due.timestamp()

    cluster.register(plan, start_time)
    due = cluster.run(plan)
    children = [cluster.task(task.id) for task in cluster.tasks(handler="t.start_time")]
    assert [0 <= started - due < 1 for started in quorate.gather(children)] == [True, True]


def test_held_task_runs_only_after_ready(cluster: Cluster) -> None:
    cluster.register(start_time)
    handle = cluster.options(held=True).submit(start_time)
    with pytest.raises(TimeoutError):
        handle.result(timeout=10)
    due = cluster.wall_time + timedelta(seconds=5)
    assert cluster.ready(handle.id, not_before=due).state == "scheduled"
    assert 0 <= handle.result() - due.timestamp() < 1


@pytest.mark.quorate(start=datetime(2031, 7, 1, 8, 59, 50, tzinfo=BERLIN))
@pytest.mark.parametrize("is_declared", [False, True])
def test_cron_schedule_fires_at_its_local_time(cluster: Cluster, is_declared: bool) -> None:
    @quorate.task("t.report", cron=[quorate.Cron("0,1 9 * * *", zone="Europe/Berlin")] if is_declared else [])
    def report() -> None:
        cluster.effect("report", occurrence=quorate.current().occurrence)

    cluster.register(report)
    if not is_declared:
        cluster.schedules.set("t.report", "0,1 9 * * *", report, zone="Europe/Berlin")
    cluster.run(75)
    occurrences = [effect.data["occurrence"] for effect in cluster.effects("report")]
    assert occurrences == [datetime(2031, 7, 1, 7, minute, tzinfo=UTC) for minute in (0, 1)]
    assert cluster.schedules.next("t.report", 1)[0].at == datetime(2031, 7, 2, 9, tzinfo=BERLIN)


def test_attempt_after_peer_crash_sees_same_scheduled_time(cluster: Cluster) -> None:
    @quorate.task("t.report")
    def report() -> None:
        context = quorate.current()
        cluster.effect("started", schedule=context.schedule, occurrence=context.occurrence)
        context.sleep(3)

    cluster.register(report)
    cluster.schedules.set("beat", "every 60s", report)
    due = cluster.schedules.next("beat", 1)[0].at
    cluster.when("started", lambda effect: cluster.kill(effect.peer))
    cluster.run_until(lambda: len(cluster.effects("started")) >= 2, timeout=120)
    first, second = cluster.effects("started")
    assert first.peer != second.peer
    assert first.data == second.data == {"schedule": "default/beat", "occurrence": due}


def test_schedule_declared_in_code_fires_without_a_client_call(cluster: Cluster) -> None:
    seen: list[tuple[str, datetime | None]] = []

    @quorate.task("t.declared", cron=quorate.Cron("* * * * *", zone="Asia/Kolkata", args={"shop": "Pune"}))
    def declared(shop: str) -> None:
        seen.append((shop, quorate.current().occurrence))

    cluster.register(declared)
    cluster.run_until(lambda: bool(seen), 70)
    assert seen == [("Pune", cluster.wall_time.replace(second=0, microsecond=0))]
