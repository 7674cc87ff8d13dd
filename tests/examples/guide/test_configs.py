"""Run the task config example and commands on a real peer."""

from collections.abc import Iterator

import pytest

import quorate
from examples.guide import configs
from quorate.cli.app import main
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("configurations"), "a")
    with quorate.Peer(cluster.file, "a", configs.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_config_change_applies_to_later_submissions(client: quorate.Client) -> None:
    assert configs.run(client) == {
        "timeouts": (600, 900, 5),
        "retries": 3,
        "refused": "retries: expected `int` <= 10 (an integer from 0 to 10)",
    }


def test_task_config_can_be_managed_and_used_from_the_cli(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("QUORATE_ENDPOINTS", client.endpoints[0])
    options = ("--max-parallel", "4", "--attempt-timeout", "600", "--retries", "3", "--failure-tolerance", "20")
    assert main(["config", "set", "nightly", *options]) == 0
    capsys.readouterr()
    assert main(["submit", "guide.total", "day=monday", "--config", "nightly", "--wait", "-o", "json"]) == 0
    assert "nightly@" in capsys.readouterr().out
    assert main(["config", "delete", "nightly"]) == 0
    assert main(["submit", "guide.total", "day=monday", "--config", "nightly"]) == 1
    assert "config 'nightly' does not exist" in capsys.readouterr().err
