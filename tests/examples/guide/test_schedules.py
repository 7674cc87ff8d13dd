"""The examples of the guide's pages about recurring tasks, deadlines and islands, on real peers, and their commands."""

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


def test_a_nightly_report_comes_every_night_and_whenever_it_is_triggered(client: quorate.Client) -> None:
    told = schedules.run(client)
    assert told["every night at"] == ["02:30", "03:00"], "once a year the clock jumps over it"
    assert len(told["odd nights"]) == 2
    assert told["triggered"] == "the report of Berlin"
    assert (told["fired"], told["paused"], told["left"]) == (True, (True, None), ["nightly"])


def test_a_deadline_cancels_or_raises_and_a_total_timeout_gives_up(client: quorate.Client) -> None:
    assert deadlines.run(client) == {
        "at its deadline": ("TaskCancelled", "deadline"),
        "in total": ("TaskFailed", "TotalTimeout"),
        "raised": 100,
    }


def test_what_may_run_on_islands_says_so_and_bears_to_run_twice_or_is_refused(client: quorate.Client) -> None:
    assert islands.run(client) == {
        "counted": ("taken", "finish", "run", "keep_latest"),
        "booked": ("taken", "stop", "run", "compensate"),
        "refused": "island",
        "cut off together with": (),
    }


@pytest.fixture
def run(
    client: quorate.Client, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Callable[..., Any]:
    """A command of the guide; what it printed, as JSON."""
    monkeypatch.setenv("QUORATE_ENDPOINTS", ",".join(client.endpoints))

    def run(*words: str) -> Any:
        code = main([*words, "-o", "json"])
        out, err = capsys.readouterr()
        assert code == 0, err
        return json.loads(out)

    return run


def test_the_commands_of_the_guide_do_what_they_say(run: Callable[..., Any]) -> None:
    words = ("weekly", "0 6 * * mon", "guide.report", "shop=Rome", "--zone", "Europe/Rome", "--overlap", "queue")
    assert run("schedule", "set", *words)["args"] == {"shop": "Rome"}
    coming = run("schedule", "next", "weekly", "-n", "3")
    assert ["T06:00:00" in one["local"] for one in coming] == [True] * 3
    assert run("schedule", "pause", "weekly")["paused"] is True
    assert run("schedule", "resume", "weekly")["paused"] is False
    assert run("schedule", "trigger", "weekly", "--force")["task"]
    assert "weekly" in [one["name"] for one in run("schedule", "list")]
    assert run("schedule", "show", "weekly")["triggered"] == 1
    assert run("schedule", "remove", "weekly")["removed"] is True


def test_the_commands_of_the_page_about_islands_run_as_they_stand_there(run: Callable[..., Any]) -> None:
    page = Path(__file__).parents[3] / "docs" / "guide" / "islands.md"
    commands = [shlex.split(line) for line in page.read_text("utf-8").splitlines() if line.startswith("quorate ")]
    states = [run(*command[1:])["state"] for command in commands]
    assert states[:2] == ["taken", "taken"]


async def test_the_asyncio_twin_has_the_same_calls(client: quorate.Client) -> None:
    async with quorate.AsyncClient(list(client.endpoints)) as twin:
        made = await twin.schedules.set("twin", "@daily", schedules.report.request("Oslo"))
        assert (made.name, made.args) == ("twin", {"shop": "Oslo"})
        assert len(await twin.schedules.next("twin", 2)) == 2
        assert (await twin.schedules.pause("twin")).paused
        assert not (await twin.schedules.resume("twin")).paused
        key = "once"
        first = await twin.schedules.trigger("twin", key=key, force=True)
        again = await twin.schedules.trigger("twin", key=key, force=True)
        assert first is not None
        assert again is not None
        assert first.id == again.id
        assert "twin" in [one.name for one in await twin.schedules.list("default")]
        await twin.schedules.remove("twin")
        with pytest.raises(quorate.NotFoundError):
            await twin.schedules.get("twin")
