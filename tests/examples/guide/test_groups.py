"""The examples of the guide's pages about groups and sagas, on real peers."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from examples.guide import groups as example
from quorate.cli.app import main
from tests.live.processes import LiveCluster


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("groups"), "a")
    with quorate.Peer(cluster.file, "a", example.HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


def test_steps_in_turn_hand_on_what_they_return(client: quorate.Client) -> None:
    assert example.sequential_steps(client) == 11


def test_items_stream_through_stages(client: quorate.Client) -> None:
    assert example.pipeline(client) == [11, 12]


def test_workers_share_a_bag_of_items(client: quorate.Client) -> None:
    assert example.pool_of_workers(client) == sum(range(10)) + 100


def test_maps_are_reduced_to_one_result(client: quorate.Client) -> None:
    assert example.map_and_reduce(client) == 15


def test_a_saga_whose_last_step_fails_is_undone(client: quorate.Client) -> None:
    info = example.order_saga(client, "o-1")
    assert (info.outcome, info.verdict, info.saga and info.saga["undone"]) == ("undone", "failed", 1)
    refund = client.groups.handle(info.id).members()[-1]
    assert client.task(refund.id).result == "refunded o-1 (p-o-1-999)"
    with pytest.raises(quorate.GroupFailedError, match="step step-2 has failed: RuntimeError"):
        client.groups.handle(info.id).result()


def test_a_group_grows_by_what_its_members_submit_and_from_outside(client: quorate.Client) -> None:
    info = example.open_group(client)
    assert (info.outcome, info.members, info.progress) == ("done", 5, 100.0)


async def test_the_asyncio_twin_does_the_same(client: quorate.Client) -> None:
    async with quorate.AsyncClient(client.endpoints) as twin:
        handle = await twin.groups.map_reduce([[1], [2]], map=example.total, reduce=example.sum_up)
        assert await handle.result(timeout=30) == 3
        assert (await handle.progress(), len(await handle.members())) == (100.0, 3)
        assert await anext(group.id async for group in twin.groups.list()) == handle.id


def test_the_command_line_submits_shows_and_draws(
    client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    asked = {"mode": "sequential", "name": "cli", "steps": [{"handler": "builtin.noop"}, {"handler": "builtin.fail"}]}
    file = tmp_path / "group.json"
    file.write_text(json.dumps(asked))
    before = ["--endpoints", client.endpoints[0], "-o", "json", "groups"]
    assert main([*before, "submit", str(file), "--wait"]) == 7
    group = json.loads(capsys.readouterr().out)
    assert (group["verdict"], group["counts"]) == ("failed", {"succeeded": 1, "failed": 1})
    assert main([*before, "show", group["id"], "--tasks"]) == 0
    assert [one["state"] for one in json.loads(capsys.readouterr().out)] == ["succeeded", "failed"]
    assert main([*before, "graph", group["id"]]) == 0
    assert capsys.readouterr().out.startswith("flowchart TD\n")
    assert main([*before, "list", "--limit", "1"]) == 0
    assert json.loads(capsys.readouterr().out)[0]["id"] == group["id"]
    assert main([*before, "resolve", group["id"]]) == 4
    assert main([*before, "cancel", "01HF7YAT000000000000000000"]) == 3


def test_a_file_as_the_page_shows_it_is_a_group(
    client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = (Path(__file__).resolve().parents[3] / "docs" / "guide" / "groups.md").read_text("utf-8")
    file = tmp_path / "group.json"
    file.write_text(page.partition("```json\n")[2].partition("```")[0])
    before = ["--endpoints", client.endpoints[0], "-o", "json", "groups"]
    assert main([*before, "submit", str(file), "--wait"]) == 0
    assert client.groups.handle(json.loads(capsys.readouterr().out)["id"]).result() == 6
