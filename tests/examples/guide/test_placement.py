"""Run the placement and plugin examples on three real peers."""

import json
from collections.abc import Iterator

import pytest

import quorate
from examples.guide import placement as example
from examples.guide.plugins import warm_cache
from quorate.cli.app import main
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.score import Candidate, PeerLoad, PlacementRequest
from quorate.scheduling.placement.strategies import PlacementPolicy
from tests.live.processes import LiveCluster

PEER_SETTINGS = {
    "a": "region: eu-west, resources: {cpu: 2, licences: 3}, labels: {zone: '1'}",
    "b": "region: eu-west, resources: {cpu: 2}, cost: 2",
    "c": "region: eu-central, resources: {cpu: 2}, capabilities: [disk]",
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path_factory.mktemp("placement"))
    text = cluster.file.read_text()
    for peer, settings in PEER_SETTINGS.items():
        text = text.replace(f"data: data/{peer}}}", f"data: data/{peer}, {settings}}}")
    cluster.file.write_text(text)
    cluster.start(*PEER_SETTINGS)
    try:
        cluster.wait_until_ready(*PEER_SETTINGS)
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture(scope="module")
def client(cluster: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([cluster.url(peer) for peer in PEER_SETTINGS]) as client:
        yield client


@pytest.mark.slow
def test_placement_example_runs_tasks_on_peers_with_required_region_and_resources(client: quorate.Client) -> None:
    results = example.run(client)
    # Another peer takes the task if the preferred one is late. The next test checks the ranking itself.
    assert results.pop("preferred region") in {"eu-central", "eu-west"}
    assert results == {
        "regions": ["eu-west"],
        "licences held by": ["a"],
        "reason": "no_suitable_peer",
        "missing": {
            "a": ["licences 50: the peer has 3"],
            "b": ["licences 50: the peer has 0"],
            "c": ["licences 50: the peer has 0"],
        },
    }


@pytest.mark.slow
@pytest.mark.parametrize(("region", "peers"), [("eu-central", {"c"}), ("eu-west", {"a", "b"})])
def test_preferred_region_ranks_first(client: quorate.Client, region: str, peers: set[str]) -> None:
    handle = client.options(prefer={"region": region}, strategy="load", delay=3_600).submit("builtin.echo")
    ranked = [candidate.peer for candidate in client.diagnostics.placement(handle.id).recommended]
    handle.cancel("the ranking has been read")
    assert set(ranked[: len(peers)]) == peers


def run(cluster: LiveCluster, *words: str) -> int:
    return main(["--endpoints", f"127.0.0.1:{cluster.http_port['b']}", *words])


@pytest.mark.slow
def test_cli_applies_placement_options_and_explains_why_peers_are_unsuitable(
    cluster: LiveCluster, capsys: pytest.CaptureFixture[str]
) -> None:
    args = ("submit", "builtin.echo", "--where", "region=eu-west", "--requires", "licences=1", "--requires", "cpu=2")
    assert run(cluster, *args, "--wait", "-o", "json") == 0
    task = json.loads(capsys.readouterr().out)
    assert (task["peer"], task["requires"], task["where"]) == ("a", {"cpu": 2, "licences": 1}, {"region": "eu-west"})
    assert run(cluster, "task", "placement", task["id"], "-o", "json") == 0
    placement = json.loads(capsys.readouterr().out)
    assert [peer["peer"] for peer in placement["recommended"]] == ["a"]
    assert {peer["peer"]: peer["missing"] for peer in placement["unsuitable"]} == {
        "b": ["licences 1: the peer has 0"],
        "c": ["region = eu-west", "licences 1: the peer has 0"],
    }
    assert run(cluster, "task", "placement", task["id"]) == 0
    assert "licences 1: the peer has 0" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (("--requires", "cpu"), "NAME=AMOUNT"),
        (("--requires", "cpu=lots"), "requires.cpu"),
        (("--where", "region"), "NAME=VALUE"),
        (("--where", "region>5"), "only labels are compared"),
        (("--strategy", "missing"), "no peer has the placement strategy 'missing'"),
    ],
)
def test_invalid_placement_option_exits_1(
    cluster: LiveCluster, capsys: pytest.CaptureFixture[str], words: tuple[str, ...], message: str
) -> None:
    assert run(cluster, "submit", "builtin.echo", *words) == 1
    assert message in capsys.readouterr().err


def test_plugin_example_prefers_peers_with_warm_cache() -> None:
    request = PlacementRequest(TaskId("01ARZ3NDEKTSV4RRFFQ69G5FAV"), 1, "h", "default", "video", 0, {}, (), (), "")
    labels = {"a": {}, "b": {"cache": "audio,video"}, "c": {"cache": "audio"}}
    peers = [Candidate(peer, "", (), labels[peer], {}, {}, 0, 4, 0, PeerLoad()) for peer in "abc"]
    assert PlacementPolicy(plugins={"warm-cache": warm_cache}).rank("warm-cache", request, peers) == ("b", "a", "c")
