"""Run the group and saga examples on a real peer."""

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


def test_each_step_of_sequential_group_receives_result_of_previous_step(client: quorate.Client) -> None:
    assert example.sequential_steps(client) == 11


def test_pipeline_example_passes_each_item_through_all_stages(client: quorate.Client) -> None:
    assert example.pipeline(client) == [11, 12]


def test_workers_share_a_work_queue(client: quorate.Client) -> None:
    assert example.pool_of_workers(client) == sum(range(10)) + 100


def test_map_reduce_example_combines_partial_results_into_one(client: quorate.Client) -> None:
    assert example.map_and_reduce(client) == 15


def test_saga_is_compensated_when_last_step_fails(client: quorate.Client) -> None:
    info = example.order_saga(client, "o-1")
    assert (info.outcome, info.health, info.saga and info.saga.compensated) == ("compensated", "failed", 1)
    refund = client.groups.handle(info.id).members()[-1]
    assert client.task(refund.id).info().result == "refunded o-1 (p-o-1-999)"
    with pytest.raises(quorate.GroupFailedError, match="step step-2 has failed: RuntimeError"):
        client.groups.handle(info.id).result()


def test_open_task_group_accepts_new_tasks_from_the_client_and_from_its_own_tasks(client: quorate.Client) -> None:
    info = example.open_group(client)
    assert (info.outcome, info.members, info.progress) == ("done", 5, 100.0)


async def test_async_client_supports_groups(client: quorate.Client) -> None:
    async with quorate.AsyncClient(client.endpoints) as async_client:
        handle = await async_client.groups.map_reduce([[1], [2]], map=example.total, reduce=example.sum_up)
        assert await handle.result(timeout=30) == 3
        assert (await handle.progress(), len(await handle.members())) == (100.0, 3)
        assert await anext(group.id async for group in async_client.groups.list()) == handle.id


def test_task_groups_can_be_submitted_and_inspected_from_the_cli(
    client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    request = {"mode": "sequential", "name": "cli", "steps": [{"handler": "builtin.noop"}, {"handler": "builtin.fail"}]}
    file = tmp_path / "group.json"
    file.write_text(json.dumps(request))
    prefix = ["--endpoints", client.endpoints[0], "-o", "json", "group"]
    assert main([*prefix, "submit", str(file), "--wait"]) == 7
    group = json.loads(capsys.readouterr().out)
    assert (group["health"], group["counts"]) == ("failed", {"succeeded": 1, "failed": 1})
    assert main([*prefix, "show", group["id"], "--tasks"]) == 0
    assert [member["state"] for member in json.loads(capsys.readouterr().out)] == ["succeeded", "failed"]
    assert main([*prefix, "graph", group["id"]]) == 0
    assert capsys.readouterr().out.startswith("flowchart TD\n")
    assert main([*prefix, "list", "--limit", "1"]) == 0
    assert json.loads(capsys.readouterr().out)[0]["id"] == group["id"]
    assert main([*prefix, "resolve", group["id"]]) == 4
    assert main([*prefix, "cancel", "01HF7YAT000000000000000000"]) == 3


def test_task_group_definition_file_in_the_guide_is_valid(
    client: quorate.Client, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    page = (Path(__file__).resolve().parents[3] / "docs" / "guide" / "groups.md").read_text("utf-8")
    file = tmp_path / "group.json"
    file.write_text(page.partition("```json\n")[2].partition("```")[0])
    prefix = ["--endpoints", client.endpoints[0], "-o", "json", "group"]
    assert main([*prefix, "submit", str(file), "--wait"]) == 0
    assert client.groups.handle(json.loads(capsys.readouterr().out)["id"]).result() == 6
