"""Waiting workflows on three real peers, which go through rolling deploys."""

import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from tests.live import deployed_workflows
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

WORKFLOWS = 200
PATIENCE_S = 180.0
PAYMENT = quorate.Signal("payment")


class Shop:
    def __init__(self, cluster: LiveCluster, client: quorate.Client) -> None:
        self.cluster, self.client = cluster, client
        self.handles = [client.submit("deployed.tab", order={"name": f"o-{number}"}) for number in range(WORKFLOWS)]

    def pay(self, cents: int, **fields: Any) -> None:
        for handle in self.handles:
            handle.signal(PAYMENT, {"cents": cents, **fields})

    def wait_for(self, **filters: Any) -> None:
        def has_all() -> bool:
            return len(list(self.client.tasks(**filters))) == WORKFLOWS

        eventually(has_all, PATIENCE_S, f"{WORKFLOWS} tasks match {filters}")

    def deploy(self, release: str, after_each_peer: Callable[[], None] = lambda: None) -> None:
        for peer in self.cluster.ids:
            self.cluster.signal(peer, signal.SIGTERM)
            self.cluster.wait_for_exit(peer, PATIENCE_S)
            self.cluster.start(peer, env={"RELEASE": release})
            self.cluster.wait_until_ready()
            after_each_peer()

    def check_totals(self, cents: int) -> None:
        assert [handle.result(PATIENCE_S) for handle in self.handles] == [cents] * WORKFLOWS
        assert not list(self.client.tasks(handler="deployed.refund"))


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Shop]:
    cluster = LiveCluster(tmp_path, more=f"modules: [{deployed_workflows.__name__}]\n")
    with cluster.running(), quorate.Client([cluster.url(peer) for peer in cluster.ids], timeout=PATIENCE_S) as client:
        opened = Shop(cluster, client)
        opened.pay(300, note="deposit")
        opened.wait_for(handler="deployed.book", state="succeeded")
        yield opened


def test_workflows_finish_after_a_rolling_deploy_with_compatible_changes(shop: Shop) -> None:
    shop.deploy("compatible", lambda: shop.pay(5))
    shop.pay(0)
    shop.check_totals(315)


def test_workflows_are_held_after_an_incompatible_deploy_and_finish_after_a_rollback(shop: Shop) -> None:
    shop.deploy("incompatible")
    shop.pay(5)
    shop.pay(0)
    shop.wait_for(handler="deployed.tab", reason="diverged")
    assert len(list(shop.client.tasks(handler="deployed.book"))) == WORKFLOWS
    shop.deploy("first")
    shop.client.bulk.ready(reason="diverged")
    shop.check_totals(305)
