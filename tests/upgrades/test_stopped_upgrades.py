"""Upgrades a lone peer and a stopped cluster directly to the release after the next one, and rolls the peer back."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from quorate.connections.unix import locate_peer
from tests.polling import eventually
from tests.upgrades import bank, changes
from tests.upgrades.audit import audit
from tests.upgrades.cluster import TIMEOUT_S, BankCluster, LoneBank
from tests.upgrades.wheels import Release, build_checkout, build_previous_release, next_version

pytestmark = [pytest.mark.slow, pytest.mark.timeout(900), pytest.mark.xdist_group("stopped_upgrades")]

LAST_LEVEL = changes.NEXT_LEVEL + 1


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return build_previous_release(tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def later(tmp_path_factory: pytest.TempPathFactory) -> Release:
    return build_checkout(tmp_path_factory.mktemp("later"), next_version(2), changes.skip_a_release())


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[LoneBank]:
    machine = LoneBank(tmp_path)
    with machine.processes:
        yield machine


def finish_saver(client: quorate.Client, saver: str) -> None:
    client.signal(saver, bank.wake, 0)
    assert client.task(saver).result(TIMEOUT_S)["is_intact"]


def take_fence(client: quorate.Client) -> int:
    with client.lock("counter") as grant:
        return grant.fence


def test_lone_peer_skips_a_release_unattended_and_rolls_back(machine: LoneBank, old: Release, later: Release) -> None:
    machine.launch("a", old)
    machine.wait_until_ready("a")
    with quorate.Client([locate_peer(machine.data)], timeout=TIMEOUT_S, connect_timeout=TIMEOUT_S) as client:
        saver = client.submit(bank.saver, bank.make_document("saver"))
        saver.read(bank.last_receipt, timeout=TIMEOUT_S)
        payment = client.submit(bank.pay, "rent")
        receipt = payment.result(TIMEOUT_S)
        client.kv.put("writer", "old")
        machine.kill("a")

        machine.launch("a", later)
        eventually(lambda: client.cluster().level == LAST_LEVEL, TIMEOUT_S, "the level rises by itself")
        client.kv.put("writer", "later")
        assert client.kv.get("writer").principal == changes.ORIGIN
        assert client.task(payment.id).result(TIMEOUT_S) == receipt
        finish_saver(client, saver.id)
        fence = max(take_fence(client) for _ in range(50))
        machine.shut_down("a")
        assert "warning" not in machine.log("a")

        before = machine.hash_files("a")
        machine.launch("a", old)
        assert machine.wait_for_exit("a", TIMEOUT_S) == 1
        assert re.search("too old.*quorate snapshot rollback", machine.latest_log("a"), re.DOTALL)
        rollback = ("snapshot", "rollback", str(machine.data))
        assert f"with Quorate {old.version}+" in machine.run_cli(later, *rollback, "--yes").stderr
        assert "dry run" in machine.run_cli(old, *rollback).stdout
        assert machine.hash_files("a") == before

        rolled_back = machine.run_cli(old, *rollback, "--yes")
        assert rolled_back.returncode == 0, rolled_back
        machine.launch("a", old)
        assert client.kv.get("writer").value == "old"
        assert client.cluster().level == changes.NEXT_LEVEL - 1
        assert take_fence(client) > fence
        assert client.task(payment.id).result(TIMEOUT_S) == receipt
        finish_saver(client, saver.id)
        assert len(machine.read_ledger("ran")) == 2, "the payment and the step before the sleep each ran once"

        assert (machine.data / "rollback").exists()
        assert not client.operations.erase().pending
        assert not (machine.data / "rollback").exists()


def test_stopped_cluster_skips_a_release(tmp_path: Path, old: Release, later: Release) -> None:
    cluster = BankCluster(tmp_path)
    try:
        cluster.open_bank(old)
        cluster.dismiss_customers()
        cluster.kill(*cluster.ids)
        for peer in cluster.ids:
            cluster.launch(peer, later)
        cluster.wait_until_ready()
        assert cluster.view("a")["level"] == changes.NEXT_LEVEL - 1
        eventually(lambda: cluster.run_cli(later, "cluster", "level", "raise").returncode == 0, TIMEOUT_S)
        eventually(lambda: cluster.view("a")["level"] == LAST_LEVEL, TIMEOUT_S)
        audit(cluster)
        assert not list(tmp_path.glob("data/*/rollback"))
    finally:
        cluster.stop()
