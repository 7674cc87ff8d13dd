"""Run the guide's examples and commands for schedules, deadlines and network partitions on a real peer."""

import json
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from examples.guide import deadlines, islands, schedules
from quorate.cli import main
from tests.live.processes import LiveCluster

HANDLERS: list[Any] = [*schedules.HANDLERS, *deadlines.HANDLERS, *islands.HANDLERS]


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    cluster = LiveCluster(tmp_path_factory.mktemp("time"), "a")
    with quorate.Peer(cluster.file, "a", HANDLERS) as peer, quorate.Client([peer.url]) as client:
        yield client


@pytest.mark.slow
def test_schedules_example_returns_expected_results(client: quorate.Client) -> None:
    results = schedules.run(client)
    assert results["every night at"] == ["02:30", "03:00"], "once a year the clock jumps over it"
    assert len(results["daylight-saving changes"]) == 2
    assert results["triggered"] == "the report of Berlin"
    assert (results["fired"], results["paused"], results["left"]) == (True, (True, None), ["nightly"])


@pytest.mark.slow
def test_deadlines_example_reports_expected_outcome_for_each_kind_of_time_limit(client: quorate.Client) -> None:
    assert deadlines.run(client) == {
        "deadline": ("TaskCancelledError", "deadline"),
        "total timeout": ("TaskFailedError", "TotalTimeout"),
        "escalated": 100,
    }


def test_only_tasks_safe_to_run_twice_may_opt_in_to_running_without_quorum(client: quorate.Client) -> None:
    assert islands.run(client) == {
        "counted": ("delivered", "finish", "run", "keep_latest"),
        "booked": ("delivered", "stop", "run", "compensate"),
        "refused": "partition.island",
        "island peers": (),
    }


@pytest.fixture
def run(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[..., Any]:
    """Return a function that runs a command and parses its JSON output."""
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(client.endpoints))

    def run(*args: str) -> Any:
        code = main([*args, "-o", "json"])
        out, err = capsys.readouterr()
        assert code == 0, err
        return json.loads(out)

    return run


def test_schedule_can_be_managed_from_the_cli(run: Callable[..., Any]) -> None:
    args = ("weekly", "0 6 * * mon", "guide.report", "shop=Rome", "--zone", "Europe/Rome", "--overlap", "queue")
    assert run("schedule", "set", *args)["args"] == {"shop": "Rome"}
    upcoming = run("schedule", "show", "weekly", "-n", "3")["occurrences"]
    assert ["T06:00:00" in item["local"] for item in upcoming] == [True] * 3
    assert run("schedule", "pause", "weekly")["paused"] is True
    assert run("schedule", "resume", "weekly")["paused"] is False
    assert run("schedule", "trigger", "weekly", "--force")["task"]
    assert "weekly" in [item["name"] for item in run("schedule", "list")]
    assert run("schedule", "show", "weekly")["triggered"] == 1
    assert run("schedule", "delete", "weekly")["deleted"] is True


def test_commands_in_network_partition_guide_succeed(run: Callable[..., Any]) -> None:
    page = Path(__file__).parents[3] / "docs" / "guide" / "islands.md"
    commands = [shlex.split(line) for line in page.read_text("utf-8").splitlines() if line.startswith("quorate ")]
    states = [run(*command[1:])["state"] for command in commands]
    assert states[:2] == ["delivered", "delivered"]


async def test_async_client_supports_schedules(client: quorate.Client) -> None:
    async with quorate.AsyncClient(list(client.endpoints)) as async_client:
        created = await async_client.schedules.set("twin", "@daily", schedules.report.request("Oslo"))
        assert (created.name, created.args) == ("twin", {"shop": "Oslo"})
        assert len(await async_client.schedules.next("twin", 2)) == 2
        assert (await async_client.schedules.pause("twin")).paused
        assert not (await async_client.schedules.resume("twin")).paused
        key = "once"
        first = await async_client.schedules.trigger("twin", key=key, force=True)
        again = await async_client.schedules.trigger("twin", key=key, force=True)
        assert first is not None
        assert again is not None
        assert first.id == again.id
        assert "twin" in [item.name for item in await async_client.schedules.list("default")]
        await async_client.schedules.delete("twin")
        with pytest.raises(quorate.NotFoundError):
            await async_client.schedules.get("twin")
