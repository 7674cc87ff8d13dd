"""Run the rollout example and commands on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import rollouts
from quorate.cli.app import main
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("rollouts"), "a")
    with quorate.Peer(cluster.file, "a", rollouts.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


@pytest.mark.slow
def test_good_version_is_promoted_and_broken_version_is_rolled_back(client: quorate.Client) -> None:
    seen = rollouts.run(client)
    assert seen["before"] == {"exact": 40}
    canary = seen["canary"]
    assert set(canary) == {"exact", "discounted"}
    assert seen["compared"] == (canary["exact"], canary["discounted"])
    assert seen["promoted"] == {"discounted": 40}
    assert 3 <= seen["broken"]["failed"] < 40
    assert seen["then"] == ("rolled_back", "2", ["started", "promoted", "started", "rolled_back"])
    assert seen["after"] == {"discounted": 40}
    assert seen["flag"] == {"rounded up": 40}


def test_rollout_can_be_managed_from_the_cli(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", client.endpoints[0])
    monkeypatch.setenv("QUORATE_OUTPUT", "json")
    assert main(["rollout", "start", "guide.price", "4", "--percent", "100", "--rollback-at", "20"]) == 0
    assert "No peer in the rollout has version 4 of guide.price yet" in capsys.readouterr().err
    waiting = client.submit(rollouts.price, "a pear")
    assert main(["task", "why", waiting.id]) == 0
    assert "version 4 of guide.price: the peer has 1, 2, 3" in capsys.readouterr().out
    assert main(["rollout", "rollback", "guide.price", "--reason", "not deployed"]) == 0
    assert "No peer" not in capsys.readouterr().err
    assert waiting.result(timeout=30) == "a pear: exact"
    assert main(["rollout", "list"]) == 0
    assert main(["rollout", "show", "guide.price"]) == 0
    assert "not deployed" in capsys.readouterr().out
    assert main(["rollout", "promote", "missing"]) == 3
    assert main(["rollout", "delete", "guide.price"]) == 0
    assert main(["rollout", "start", "guide.price", "4", "--window", "5"]) == 1
