"""Published state through real peers, from another shard, with the async client and the CLI."""

import asyncio
import json
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from tests.live.shards import ShardedCluster
from tests.polling import eventually

stage = quorate.Published("stage", str)
go = quorate.Signal("go", str)


@quorate.workflow("published.echo")
async def echo() -> None:
    stage.set("waiting")
    while text := await go:
        stage.set(text)


async def follow(url: str) -> str:
    async with quorate.AsyncClient(url) as client:
        handle = await client.submit(echo.options(namespace="north"))
        assert (await handle.read(stage, timeout=60)).value == "waiting"
        changed, _ = await asyncio.gather(handle.read(stage, after=1, timeout=60), handle.signal(go, "paid"))
        assert (changed.value, changed.version) == ("paid", 2)
        assert [stage.from_task(task).value async for task in client.tasks()] == ["paid"]
        return handle.id


@pytest.mark.slow
def test_values_are_read_through_another_shard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "b"}, more=f"modules: [{__name__}]\n").running() as cluster:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        task = asyncio.run(follow(cluster.url("a")))
        monkeypatch.setenv("QUORATE_ENDPOINTS", cluster.url("a"))
        assert main(["task", "read", task, "-o", "json"]) == 0
        assert json.loads(capsys.readouterr().out)["values"] == {"stage": {"value": "paid", "version": 2}}
        assert main(["task", "read", task, "misspelled"]) == 3
        assert main(["task", "read", task, "--after", "2", "--wait-timeout", "0.1"]) == 7
        assert main(["task", "cancel", task]) == 0
        capsys.readouterr()
        assert main(["task", "read", task, "stage", "--after", "2", "-o", "table"]) == 0
        assert {"cancelled", "stage", "paid"} <= set(capsys.readouterr().out.split())
