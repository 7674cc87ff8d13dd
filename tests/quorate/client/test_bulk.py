"""Tests for bulk actions through the client and the CLI."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from typing import Any, cast

import click.testing
import msgspec
import pytest

from quorate.cli.app import main
from quorate.cli.app import quorate as command
from quorate.cli.common.errors import ExitCode
from quorate.client.aio import AsyncClient
from quorate.client.blocking import Bulk
from quorate.client.protocol.failover import Failover
from quorate.client.protocol.filters import build_query
from quorate.errors import RequestRejectedError
from quorate.node.http.connection import HttpConnection
from quorate.node.http.tasks import bulk
from quorate.scheduling.model.task import State
from tests.node.http.conftest import Site, open_site, site  # noqa: F401  # fixtures
from tests.polling import wait_until

ADDRESS = "http://127.0.0.1:{}"


@pytest.fixture
async def client(site: Site) -> AsyncIterator[AsyncClient]:  # noqa: F811  # the fixture
    async with AsyncClient(ADDRESS.format(site.port), timeout=5) as connected:
        yield connected


async def test_report_counts_outcomes_and_lists_rejections(site: Site, client: AsyncClient) -> None:  # noqa: F811
    needed = site.peer.put(labels={"team": "red"})
    site.peer.put(after=(needed,), held=True)
    site.peer.succeed(needed)
    free = site.peer.put(labels={"team": "red"})
    site.peer.succeed(free)
    preview = await client.bulk.preview("purge", labels={"team": "red"})
    assert (preview.matched, preview.done, preview.reasons) == (2, 1, {"needed": 1})
    report = await client.bulk.purge(labels={"team": "red"}, ended_after=datetime(2001, 1, 1, tzinfo=UTC))
    assert (report.matched, report.done, report.refused, report.unknown) == (2, 1, 1, 0)
    assert [(line.id, line.outcome) for line in report.problems] == [(needed, "refused")]
    assert (report.cursor, report.stopped) == (None, "")


async def test_preview_of_a_long_history_outlasts_the_timeout(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    probed_at: list[float] = []
    on_progress = Failover.on_progress

    def record_probe(failover: Failover, *arguments: Any) -> None:
        probed_at.append(time.monotonic())
        on_progress(failover, *arguments)

    async def fetch_slowly(*_arguments: object) -> list[Any]:
        timeout_at = time.monotonic() + 2
        await wait_until(lambda: probed_at and probed_at[-1] > timeout_at)
        return []

    monkeypatch.setattr(Failover, "on_progress", record_probe)
    monkeypatch.setattr(bulk._BulkAction, "_fetch_page", fetch_slowly)
    async with AsyncClient(ADDRESS.format(site.port), timeout=2) as client:
        assert (await client.bulk.preview("purge", all=True)).matched == 0


async def test_client_has_a_method_for_each_bulk_action(site: Site, client: AsyncClient) -> None:  # noqa: F811
    task = site.peer.put(held=True)
    assert (await client.bulk.ready(all=True)).done == 1
    assert site.peer.machine.tasks[task].state is State.READY
    assert (await client.bulk.set_priority(7, ids=[task])).done == 1
    assert site.peer.machine.tasks[task].priority == 7
    site.peer.fail(task)
    assert (await client.bulk.retry(state=State.FAILED)).done == 1
    assert (await client.bulk.cancel("enough", queue="default")).done == 1
    assert (await client.bulk.purge(all=True)).done == 1
    assert site.peer.find(task) is None
    assert {name for name in vars(Bulk) if not name.startswith("_")} == {
        "preview",
        "cancel",
        "retry",
        "ready",
        "set_priority",
        "purge",
    }


async def test_bulk_action_stopped_by_limit_resumes_from_returned_cursor(site: Site, client: AsyncClient) -> None:  # noqa: F811
    for _ in range(4):
        site.peer.put()
    first = await client.bulk.cancel(all=True, limit=3)
    assert (first.done, first.stopped) == (3, "limit")
    assert first.cursor is not None
    second = await client.bulk.cancel(all=True, cursor=first.cursor)
    assert (second.done, second.cursor) == (1, None)


async def test_interrupted_stream_resumes_without_skipping_or_repeating(
    site: Site,  # noqa: F811
    client: AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(bulk, "BATCH_SIZE", 3)
    tasks = [site.peer.put() for _ in range(10)]
    batch, batches = bulk._BulkAction._run_batch, 0

    async def breaking(action: Any, limit: int) -> Any:
        nonlocal batches
        batches += 1
        lines = await batch(action, limit)
        if batches == 2:
            for connection in site.server._server.connections:
                cast(HttpConnection, connection).abort()
        return lines

    monkeypatch.setattr(bulk._BulkAction, "_run_batch", breaking)
    report = await client.bulk.cancel(all=True)
    assert batches > 2
    assert not site.peer.machine.tasks
    # The second batch was applied but its response was lost, so its tasks no longer match on resumption.
    assert (report.done, report.refused, report.unknown) == (len(tasks) - 3, 0, 0)


async def test_empty_filter_is_rejected(client: AsyncClient) -> None:
    with pytest.raises(RequestRejectedError, match="all: true"):
        await client.bulk.cancel()


def test_filters_are_encoded_as_query_parameters() -> None:
    at = datetime(2026, 11, 20, 18, tzinfo=UTC)
    query = build_query({"labels": {"a": "1", "b": "2"}, "ended_before": at, "queue": ""})
    assert query == {"label": "a=1,b=2", "ended_before": "2026-11-20T18:00:00+00:00"}


async def run(site: Site, *args: str, typed: str = "") -> click.testing.Result:  # noqa: F811
    args = ("--endpoints", ADDRESS.format(site.port), *args)
    return await asyncio.to_thread(click.testing.CliRunner().invoke, command, args, typed)


async def test_cli_asks_user_to_confirm_number_of_tasks_affected_by_bulk_action(site: Site) -> None:  # noqa: F811
    for _ in range(3):
        site.peer.put(queue="slow")
    for args, typed in (([], "2\n"), (["--yes", "2"], "")):
        refused = await run(site, "task", "bulk", "cancel", "--queue", "slow", *args, typed=typed)
        assert refused.exit_code == 1, refused.output
        assert len(site.peer.machine.tasks) == 3
    counted = await run(site, "task", "bulk", "cancel", "--queue", "slow", "--submitted-before", "1s", "--dry-run")
    assert "0 tasks match" in counted.output or "3 tasks match" in counted.output, counted.output
    done = await run(site, "task", "bulk", "cancel", "--queue", "slow", typed="3\n")
    assert (done.exit_code, "3 matched: 3 done" in done.output) == (0, True), done.output


def answer_after(monkeypatch: pytest.MonkeyPatch, change: Callable[[], object], answer: str) -> None:
    """Make a change in the cluster while the CLI waits for its confirmation."""
    loop = asyncio.get_running_loop()

    async def apply() -> None:
        change()

    def prompt(*_arguments: object, **_options: object) -> str:
        asyncio.run_coroutine_threadsafe(apply(), loop).result()
        return answer

    monkeypatch.setattr(click, "prompt", prompt)


async def test_cli_leaves_tasks_submitted_during_the_prompt(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:  # noqa: F811
    site.peer.put()
    unseen: list[str] = []
    answer_after(monkeypatch, lambda: unseen.append(site.peer.put()), "1")
    done = await run(site, "task", "bulk", "cancel", "--all")
    assert (done.exit_code, list(site.peer.machine.tasks)) == (0, unseen), done.output


async def test_cli_changes_nothing_if_more_tasks_fail_during_the_prompt(
    site: Site,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    seen = site.peer.put()
    site.peer.fail(seen)
    unseen = site.peer.put()
    answer_after(monkeypatch, lambda: site.peer.fail(unseen), "1")
    refused = await run(site, "task", "bulk", "purge", "--state", "failed")
    assert "2 tasks match now, but you have confirmed only 1" in f"{refused.output}{refused.exception}"
    assert None not in (site.peer.find(seen), site.peer.find(unseen))


@pytest.mark.parametrize("confirmation", [(), ("--yes", "1"), ("--yes", "1", "--limit", "5")])
async def test_cli_stops_at_the_confirmed_number_if_more_tasks_fail_during_the_action(
    site: Site,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
    confirmation: tuple[str, ...],
) -> None:
    site.peer.fail(site.peer.put())
    late, run_action = site.peer.put(), bulk._BulkAction.run

    async def fail_first(action: Any, *arguments: Any) -> Any:
        site.peer.fail(late)
        return await run_action(action, *arguments)

    monkeypatch.setattr(bulk._BulkAction, "run", fail_first)
    stopped = await run(site, "task", "bulk", "retry", "--all", *confirmation, typed="1\n")
    assert "1 matched: 1 done" in stopped.output
    assert stopped.exit_code != 0
    assert late not in site.peer.machine.tasks


@pytest.mark.parametrize("option", ["--namespace", "--handler", "--parent", "--error", "--search", "--failure-group"])
async def test_cli_rejects_an_empty_filter_value(site: Site, option: str) -> None:  # noqa: F811
    task = site.peer.put()
    site.peer.fail(task)
    for words in (("bulk", "purge", "--yes", "10"), ("list",)):
        refused = await run(site, "task", *words, "--state", "failed", option, "")
        assert f"'{option}': the value is empty" in refused.output
    assert site.peer.find(task) is not None


async def test_limit_of_zero_changes_nothing(site: Site, client: AsyncClient) -> None:  # noqa: F811
    task = site.peer.put()
    assert (await client.bulk.cancel(all=True, limit=0)).matched == 0
    assert task in site.peer.machine.tasks


async def test_cli_exits_with_conflict_if_some_tasks_are_rejected(
    site: Site,  # noqa: F811
    capsys: pytest.CaptureFixture[str],
) -> None:
    needed = site.peer.put()
    site.peer.put(after=(needed,), held=True)
    site.peer.succeed(needed)
    args = ("--endpoints", ADDRESS.format(site.port), "task", "bulk", "purge", "--all", "--yes", "2")
    assert await asyncio.to_thread(main, args) == ExitCode.CONFLICT
    assert needed in capsys.readouterr().out


async def test_cli_mentions_erasure_after_a_purge(site: Site) -> None:  # noqa: F811
    site.peer.succeed(site.peer.put())
    purged = await run(site, "task", "bulk", "purge", "--all", typed="1\n")
    assert "1 task matches\n" in purged.output
    assert "`quorate cluster erase`" in purged.output


async def test_cli_lists_the_namespaces_of_tasks_if_they_differ(site: Site) -> None:  # noqa: F811
    site.peer.put(namespace="europe")
    assert "NAMESPACE" not in (await run(site, "task", "list")).output
    site.peer.put()
    assert {"europe", "default"} <= set((await run(site, "task", "list")).output.split())


async def test_cli_lists_and_readies_tasks_that_match_search(site: Site, client: AsyncClient) -> None:  # noqa: F811
    wanted, other = await client.submit_many(
        {"handler": "builtin.echo", "args": {"order": order}, "held": True} for order in ("o-17", "o-18")
    )
    listed = await run(site, "-o", "json", "task", "list", "--search", "o-17")
    assert [task["id"] for task in msgspec.json.decode(listed.output)] == [wanted.id]
    readied = await run(site, "task", "bulk", "ready", "--search", "o-17", "--yes", "1")
    assert readied.exit_code == 0, readied.output
    assert [task.id async for task in client.tasks(state="held")] == [other.id]


async def test_cli_task_list_accepts_same_filters_as_bulk_actions(site: Site) -> None:  # noqa: F811
    red = site.peer.put(labels={"team": "red"})
    site.peer.put(labels={"team": "blue"})
    result = await run(site, "-o", "json", "task", "list", "--label", "team=red")
    assert [task["id"] for task in msgspec.json.decode(result.output)] == [red]
    bad = await run(site, "task", "list", "--ended-after", "tomorrow")
    assert bad.exit_code != 0


async def test_cli_explains_why_no_peer_can_run_task(site: Site) -> None:  # noqa: F811
    task = site.peer.put(handler="shop.gone")
    result = await run(site, "task", "why", task)
    assert result.exit_code == 0, result.output
    head, sentences, *table = result.output.splitlines()
    assert head == f"{task}  ready (no_suitable_peer)"
    assert sentences.startswith("No worker has the handler 'shop.gone'; start a worker or a peer that has it.")
    assert any("no_handler" in line for line in table)
