"""Releases of real workers on a peer without the application."""

import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

MODULE = """
import quorate

approved = quorate.Signal("approved", bool)

@quorate.task("shop.price", queue="q{release}", cron="{release} 0 1 1 *")
def price(amount: int = 1) -> int:
    return amount * {release}

@quorate.task("shop.only{release}", cron=quorate.Cron("every 1s", overlap="allow"))
def only() -> None: ...

@quorate.workflow("shop.order")
def order() -> int:
    approved.get()
    return price(7)
"""
WAIT_S = 60.0


class Shop(LiveCluster):
    token = ""

    def deploy(self, name: str, release: int) -> None:
        directory = self.directory / name
        directory.mkdir()
        (directory / "shop.py").write_text(MODULE.format(release=release))
        environment = self.environment({"QUORATE_ENDPOINTS": self.url("a"), "QUORATE_JOIN_TOKEN": self.token})
        command = [sys.executable, "-m", "quorate.cli", "worker", "shop", "--dir", str(directory)]
        self.processes.start(name, command, cwd=directory, env=environment)
        self.wait_for_worker(name)

    def stop_workers(self, *names: str) -> None:
        for name in names:
            self.signal(name, signal.SIGTERM)
        for name in names:
            assert self.wait_for_exit(name, WAIT_S) == 0


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    with Shop(tmp_path, "a").running() as cluster:
        cluster.token = cluster.create_worker_token()
        yield cluster


@pytest.fixture
def client(shop: Shop) -> Iterator[quorate.Client]:
    with quorate.Client([shop.url("a")]) as connected:
        yield connected


def list_rules(client: quorate.Client) -> dict[str, str]:
    return {schedule.name: schedule.rule for schedule in client.schedules.list()}


def rules_of(release: int) -> dict[str, str]:
    return {"shop.price": f"{release} 0 1 1 *", f"shop.only{release}": "every 1s"}


def test_old_worker_does_not_reverse_a_rollout_but_a_rollback_does(shop: Shop, client: quorate.Client) -> None:
    shop.deploy("old", 1)
    shop.deploy("new", 2)
    shop.stop_workers("old")
    shop.deploy("late", 1)
    assert (list_rules(client), client.submit("shop.price").info().queue) == (rules_of(2), "q2")
    shop.stop_workers("new")
    eventually(lambda: list_rules(client) == rules_of(1), WAIT_S)
    assert client.submit("shop.price").info().queue == "q1"


def test_work_waits_without_workers_and_across_a_restart(shop: Shop, client: quorate.Client) -> None:
    with pytest.raises(quorate.RequestRejectedError, match="start `quorate worker MODULE` once"):
        client.submit("shop.price")
    shop.deploy("first", 1)
    order = client.submit("shop.order")
    eventually(lambda: order.info().state == "blocked", WAIT_S)
    shop.stop_workers("first")
    shop.signal("a", signal.SIGTERM)
    shop.wait_for_exit("a")
    shop.start()
    shop.wait_until_ready()

    fired = client.schedules.get("shop.only1").fired
    eventually(lambda: client.schedules.get("shop.only1").fired > fired, WAIT_S)
    assert client.schedules.get("shop.only1").declared_by == ["shop"]
    with pytest.raises(quorate.RequestRejectedError, match="amount"):
        client.submit("shop.price", amount="many")
    with pytest.raises(quorate.RequestRejectedError, match="approved"):
        order.signal("approved", "yes")
    price = client.submit("shop.price", 3)
    for handle in (price, order):
        explanation = shop.request("a", "GET", f"/v1/tasks/{handle.id}/why")[1]["explanation"]
        assert "No worker has the handler" in explanation
    order.signal("approved", True)
    assert (
        'quorate_runnable_tasks{namespace="default",queue="q1"} 1.0' in shop.request("a", "GET", "/metrics")[1].decode()
    )
    assert shop.request("a", "GET", "/readyz")[1].strip() == b"ok"

    shop.deploy("second", 1)
    assert (price.result(WAIT_S), order.result(WAIT_S)) == (3, 7)
