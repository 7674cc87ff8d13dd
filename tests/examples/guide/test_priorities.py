"""Run the priority and namespace example on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import priorities
from quorate.cli.app import main
from quorate.types import NamespaceInfo
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("order"), "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_priorities_example_runs_tasks_in_expected_order_and_enforces_quota(client: quorate.Client) -> None:
    results = priorities.run(client)
    assert results["order"] == ["paused", "needed", "urgent", "plain"]
    assert results["one at a time"]
    assert "namespace 'guest' has 2 live tasks, and 1 more would exceed its quota of 2" in results["quota"]
    assert results["live"] == 2


def test_namespace_settings_and_task_pauses_can_be_managed_from_the_cli(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", client.endpoints[0])
    assert main(["namespace", "set", "shop", "--weight", "3", "--running", "100", "--queue", "vip=10"]) == 0
    assert main(["namespace", "list"]) == 0
    assert "vip" in capsys.readouterr().out
    assert main(["namespace", "reset", "shop"]) == 0
    assert client.namespaces.get("shop") == NamespaceInfo(
        "shop",
        weight=1,
        live=None,
        running=None,
        rate=None,
        burst=None,
        blob_bytes=None,
        blob_bytes_now=0,
        closed=False,
        queues={},
        retry=None,
        live_now=0,
        running_now=0,
    )
    client.namespaces.set("shop", closed=True)
    client.namespaces.reset("shop")
    assert not client.namespaces.get("shop").closed
    assert main(["cluster", "pause", "namespace", "shop", "--reason", "stocktaking"]) == 0
    assert main(["cluster", "list-pauses"]) == 0
    assert "stocktaking" in capsys.readouterr().out
    assert main(["cluster", "resume", "namespace", "shop"]) == 0
    assert client.operations.pauses() == []
    assert main(["cluster", "pause", "queue", "shop"]) == 1
    assert "namespace/queue" in capsys.readouterr().err
