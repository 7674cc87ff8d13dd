"""The examples of the guide's pages about order and namespaces, on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import priorities
from quorate.cli.app import main
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("order"), "a")
    with quorate.Peer(cluster.file, "a", []) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_the_order_example_does_what_the_pages_say(client: quorate.Client) -> None:
    told = priorities.run(client)
    assert told["order"] == ["paused", "needed", "urgent", "plain"]
    assert told["one at a time"]
    assert "namespace 'guest' has 2 live tasks of 2 it may have" in told["quota"]
    assert told["live"] == 2


def test_the_commands_of_the_pages_do_what_they_say(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", client.endpoints[0])
    assert main(["namespaces", "set", "shop", "--weight", "3", "--running", "100", "--queue", "vip=10"]) == 0
    assert main(["namespaces", "show", "shop"]) == 0
    assert "vip" in capsys.readouterr().out
    assert main(["namespaces", "reset", "shop"]) == 0
    assert client.namespaces.get("shop") == quorate.client.resources.namespaces.NamespaceInfo("shop")
    client.namespaces.set("shop", closed=True)
    client.namespaces.reset("shop")
    assert not client.namespaces.get("shop").closed
    assert main(["pause", "namespace", "shop", "--why", "stocktaking"]) == 0
    assert main(["pauses"]) == 0
    assert "stocktaking" in capsys.readouterr().out
    assert main(["resume", "namespace", "shop"]) == 0
    assert client.pauses() == []
    assert main(["pause", "queue", "shop"]) == 1
    assert "namespace/queue" in capsys.readouterr().err
