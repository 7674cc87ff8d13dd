"""Schedules declared in code, unique keys and delays on real peer processes."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

MODULE = """
import quorate

@quorate.task("shop.report", cron={cron})
def report(shop: str = "") -> str:
    return shop
"""


def deploy(cluster: LiveCluster, cron: str) -> None:
    (cluster.directory / "scheduled.py").write_text(MODULE.format(cron=cron))


def restart(cluster: LiveCluster, *peers: str) -> None:
    for peer in peers:
        cluster.signal(peer, signal.SIGTERM)
        cluster.wait_for_exit(peer)
        cluster.start(peer)
        cluster.wait_until_ready(peer)


@pytest.fixture
def live(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path, more="modules: [scheduled]\n")
    deploy(cluster, 'quorate.Cron("every 1s", args={"shop": "Berlin"}, overlap="allow")')
    try:
        cluster.start()
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def client(live: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([live.url(peer) for peer in live.ids]) as connected:
        yield connected


def test_declared_schedule_follows_rolling_deploys(live: LiveCluster, client: quorate.Client) -> None:
    first = eventually(lambda: client.schedules.get("shop.report").last_task or "", 30.0)
    assert client.task(first).result(30) == "Berlin"
    assert client.schedules.pause("shop.report").declared_by == ["a", "b", "c"]
    with pytest.raises(quorate.ConflictError, match="declared in the code"):
        client.schedules.delete("shop.report")

    deploy(live, 'quorate.Cron("0 23 L * *", zone="Europe/Berlin")')
    restart(live, "a")
    changed = client.schedules.get("shop.report")
    assert (changed.rule, changed.zone, changed.paused) == ("0 23 L * *", "Europe/Berlin", True)

    deploy(live, "None")
    restart(live, "b", "c")
    deploy(live, 'quorate.Cron("0 23 L * *", zone="Europe/Berlin")')
    restart(live, "a")
    kept = client.schedules.get("shop.report")
    assert (kept.declared_by, kept.paused, kept.changed_at) == (["a"], True, changed.changed_at)

    deploy(live, "None")
    restart(live, "a")
    assert client.schedules.list() == []


def test_cron_rules_cover_sunday_and_the_last_day_of_the_month(shared: LiveCluster) -> None:
    with quorate.Client([shared.url("a")]) as client:
        client.schedules.set("daily", "0 9 * * mon-sun", "builtin.noop")
        assert {occurrence.at.weekday() for occurrence in client.schedules.next("daily", 7)} == set(range(7))
        client.schedules.set("closing", "0 23 L * *", "builtin.noop")
        assert {(occurrence.at + timedelta(days=1)).day for occurrence in client.schedules.next("closing", 14)} == {1}


def test_unique_key_and_delay_work_on_every_submission_path(live: LiveCluster, client: quorate.Client) -> None:
    task = {"handler": "builtin.echo", "unique_key": "u"}
    batch = client.submit_many([{**task, "args": [1], "delay": timedelta(hours=1)}, {**task, "args": [2]}])
    first = batch[0].info()
    assert first.submitted_at is not None
    assert (first.unique_key, first.not_before) == ("u", first.submitted_at + timedelta(hours=1))
    command = [sys.executable, "-m", "quorate.cli", "submit", "builtin.echo", "--unique-key", "u", "--delay", "5"]
    printed = subprocess.check_output(
        [*command, "-o", "json"], env=live.environment({"QUORATE_ENDPOINTS": live.url("b")})
    )
    returned = [
        batch[1].id,
        *(handle.id for handle in client.submit_many([task, task])),
        json.loads(printed)["id"],
        live.submit("c", "builtin.echo", unique_key="u", key="lost-response"),
        *client.outbox.put(task).committed_ids,
    ]
    assert returned == [first.id] * 6
    with pytest.raises(quorate.RequestRejectedError, match="unique_key"):
        client.schedules.set("unique", "@daily", task)

    live.kill(*live.ids)
    live.start()
    live.wait_until_ready()
    assert client.submit(task).id == first.id
    batch[0].cancel()
    assert live.submit("a", "builtin.echo", unique_key="u", key="lost-response") == first.id
    assert quorate.gather(client.submit_many([{**task, "args": {"n": 3}}] * 2), 30) == [{"n": 3}] * 2
