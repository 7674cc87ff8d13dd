"""Tests for the scheduled time that the handler of a recurring task sees."""

from datetime import UTC, datetime
from typing import Any

import quorate
from quorate.consensus.protocol.commands import SetSchedule
from quorate.scheduling.cron.schedule import ScheduleSpec
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.testing import Cluster


def test_attempt_after_peer_crash_sees_same_scheduled_time(cluster: Cluster) -> None:
    @quorate.task("t.report")
    def report() -> None:
        context = quorate.current()
        cluster.effect("started", schedule=context.schedule, occurrence=context.occurrence)
        context.sleep(3)

    cluster.register(report)
    cluster.submit("builtin.noop").result()
    peer = cluster._world.running(cluster.leader)
    assert peer is not None
    every_ms = 60_000
    first_ms = (cluster._world.hosts[cluster.leader].clock.wall_ms() // every_ms + 1) * every_ms
    schedule = ScheduleSpec("every 60s", "UTC", NewTask(TaskId(""), "t.report", b"{}"), 0, "allow", "all", 3_600_000)
    outcomes: list[Any] = []
    peer.propose(
        SetSchedule("default", "beat", schedule, first_ms), peer.now() + 10.0, lambda *reply: outcomes.append(reply)
    )
    cluster._world.wake(cluster.leader)
    cluster.when("started", lambda effect: cluster.kill(effect.peer))
    cluster.run_until(lambda: len(cluster.effects("started")) >= 2, timeout=120)
    assert outcomes
    first, second = cluster.effects("started")[:2]
    assert first.peer != second.peer
    expected = {"schedule": "default/beat", "occurrence": datetime.fromtimestamp(first_ms / 1000, UTC)}
    assert first.data == second.data == expected


def test_schedule_declared_in_code_fires_without_a_client_call(cluster: Cluster) -> None:
    seen: list[tuple[str, datetime | None]] = []

    @quorate.task("t.declared", cron=quorate.Cron("* * * * *", zone="Asia/Kolkata", args={"shop": "Pune"}))
    def declared(shop: str) -> None:
        seen.append((shop, quorate.current().occurrence))

    cluster.register(declared)
    cluster.run_until(lambda: bool(seen), 70)
    assert seen == [("Pune", cluster.wall_time.replace(second=0, microsecond=0))]
