"""Updates and signals with start on real peers: over HTTP, with the CLI, across shards and under faults."""

import asyncio
import json
from pathlib import Path

import pytest

import quorate
from quorate.cli import main
from tests.live import cart_chaos, cart_workflows
from tests.live.cart_workflows import Line, add, cart
from tests.live.shards import ShardedCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow


@pytest.mark.timeout(600)
def test_cart_loses_and_repeats_no_update_under_faults(tmp_path: Path) -> None:
    assert asyncio.run(cart_chaos.run(400, 1, ("kill", "freeze", "partition"), tmp_path / "run")) == []


def test_any_shard_forwards_updates_and_their_replies(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def cli(command: str) -> tuple[int, str]:
        return main(["--cluster", str(cluster.file), *command.split()]), "".join(capsys.readouterr())

    async def use_async_client() -> Line:
        async with quorate.AsyncClient(cluster.url("a")) as client:
            handle = await client.options(namespace="north", unique_key="ada").signal_with_start(cart, add, 5, [])
            return await handle.update(add, 6)

    modules = f"modules: [{cart_workflows.__name__}]\n"
    with ShardedCluster(tmp_path, {"office": "a", "north": "b"}, modules).running() as cluster:
        eventually(lambda: not any(map(cluster.problems, cluster.ids)), 30.0, "all shards know the owners")
        first = {"name": "add", "value": 1}
        task = cluster.submit(
            "a", cart.name, namespace="north", args=[[], 3600], unique_key="ada", held=True, signal=first
        )
        sent = cluster.send("a", "POST", f"/v1/tasks/{task}/updates/add", {"value": 2})
        assert (sent.status_code, sent.headers["Quorate-Forwarded-By"], sent.json()["state"]) == (202, "a", "pending")
        code, output = cli(f"task update {task} add 13 --key late --wait-timeout 0")
        assert (code, "--key late" in output) == (7, True)
        assert cli(f"task ready {task}")[0] == 0
        code, output = cli(f"task update {task} add 13 --key late")
        assert (code, "sold out" in output) == (7, True)
        status, reply = cluster.request("a", "GET", f"/v1/tasks/{task}/reply?key={sent.json()['key']}")
        assert (status, reply["value"]) == (200, {"run": task, "position": 1})
        submit = f"submit {cart.name} items=[] --namespace north --unique-key ada"
        assert cli(f"{submit} --signal add 3") == (0, f"{task}\n")
        assert json.loads(cli(f"{submit} --update add 4")[1]) == {"run": task, "position": 3}
        assert asyncio.run(use_async_client()) == Line(task, 5)
        assert "replied" in cli(f"task show {task}")[1]
