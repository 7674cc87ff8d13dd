"""Tests of retrying workflows through the CLI and the client."""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from quorate.cli.app import main
from quorate.cli.common.errors import ExitCode
from quorate.client.aio import AsyncClient
from quorate.errors import ConflictError
from quorate.node.http.tasks import bulk
from quorate.scheduling.model.task import State
from tests.node.http.conftest import Site, open_site  # noqa: F401  # fixtures
from tests.node.http.tasks.test_retries import (  # noqa: F401  # `site` is a fixture
    COMPENSATED,
    REPORTED,
    REPORTED_EFFECT,
    SAFE,
    fail_workflow,
    site,
    state_of,
)

GUIDE = Path(__file__).parents[3] / "docs" / "guide" / "bulk-actions.md"


class Output(NamedTuple):
    code: int
    out: str
    err: str


Run = Callable[..., Awaitable[Output]]


@pytest.fixture
def run(site: Site, capsys: pytest.CaptureFixture[str]) -> Run:  # noqa: F811
    async def run_command(*words: str) -> Output:
        code = await asyncio.to_thread(main, ("--endpoints", f"http://127.0.0.1:{site.port}", *words))
        return Output(code, *capsys.readouterr())

    return run_command


async def test_preview_groups_the_workflows_as_the_guide_shows(site: Site, run: Run) -> None:  # noqa: F811
    for point in [SAFE] * 2 + [COMPENSATED] + [REPORTED] * 12:
        fail_workflow(site, point)
    sample = GUIDE.read_text().partition("bulk retry --error GatewayDown\n")[2].partition("Apply `retry`")[0]
    assert REPORTED_EFFECT in sample
    preview = await run("task", "bulk", "retry", "--error", "GatewayDown", "--dry-run")
    assert preview.out.startswith(re.sub(r"00\b", "", sample))


async def test_json_preview_has_the_groups_of_each_choice(site: Site, run: Run) -> None:  # noqa: F811
    for point in (SAFE, REPORTED, REPORTED):
        fail_workflow(site, point)

    async def list_groups(*choice: str) -> list[tuple[int, str, str | None]]:
        preview = json.loads((await run("-o", "json", "task", "bulk", "retry", "--all", "--dry-run", *choice)).out)
        return [(group["count"], group["effect"], group["needs"]) for group in preview["groups"]]

    assert await list_groups() == [(2, REPORTED_EFFECT, "failure"), (1, "continue at `ship`", None)]
    assert await list_groups("--from", "failure") == [(2, REPORTED_EFFECT, None), (1, "continue at `ship`", None)]
    assert await list_groups("--from", "start") == [(3, "start again, and repeat `charge`", None)]


async def test_bulk_retry_fails_until_the_operator_has_chosen(site: Site, run: Run) -> None:  # noqa: F811
    tasks = [fail_workflow(site, SAFE), fail_workflow(site, REPORTED)]
    left = await run("task", "bulk", "retry", "--all", "--yes", "2")
    assert (left.code, [state_of(site, task) for task in tasks]) == (ExitCode.CONFLICT, [State.READY, State.FAILED])
    assert "1 left (needs_choice)" in left.out
    assert "--from" in left.err
    chosen = await run("task", "bulk", "retry", "--all", "--yes", "1", "--from", "failure")
    assert (chosen.code, state_of(site, tasks[1])) == (0, State.READY)


@pytest.mark.parametrize("choice", [(), ("--from", "start")])
async def test_slower_of_two_bulk_retries_succeeds_without_an_effect(
    site: Site,  # noqa: F811
    run: Run,
    monkeypatch: pytest.MonkeyPatch,
    choice: tuple[str, ...],
) -> None:
    tasks = [fail_workflow(site, SAFE) for _ in range(3)]
    words = ("task", "bulk", "retry", "--error", "GatewayDown", "--yes", "3", *choice)

    async def run_after_the_other_command(action: bulk._BulkAction, *arguments: Any) -> Any:
        monkeypatch.undo()
        assert "3 matched: 3 done" in (await run(*words)).out
        for task in tasks:
            fail_workflow(site, SAFE, task)
        return await action.run(*arguments)

    monkeypatch.setattr(bulk._BulkAction, "run", run_after_the_other_command)
    slower = await run(*words)
    assert slower.code == 0, slower.err
    assert slower.out.splitlines()[1:] == ["  3 left (already_retried): already retried by another request"]
    assert {state_of(site, task) for task in tasks} == {State.FAILED}


async def test_single_retry_explains_the_choice_and_rejects_a_repetition(site: Site, run: Run) -> None:  # noqa: F811
    task = fail_workflow(site, REPORTED)
    why = await run("task", "why", task)
    assert REPORTED_EFFECT in " ".join(why.out.split())
    assert "--from failure" in " ".join(why.out.split())
    rejected = await run("task", "retry", task)
    assert (rejected.code, "--from" in rejected.err) == (ExitCode.CONFLICT, True)
    assert json.loads((await run("-o", "json", "task", "retry", task, "--from", "failure")).out)["id"] == task
    repeated = await run("task", "retry", task, "--from", "failure")
    assert (repeated.code, "already retried" in repeated.err) == (ExitCode.CONFLICT, True)


async def test_unknown_choice_is_a_usage_error(site: Site, run: Run) -> None:  # noqa: F811
    task = fail_workflow(site, SAFE)
    for words in (("retry", task), ("bulk", "retry", "--all", "--yes", "1")):
        rejected = await run("task", *words, "--from", "middle")
        assert (rejected.code, "'failure', 'start'" in rejected.err) == (ExitCode.REJECTED, True)
    assert state_of(site, task) is State.FAILED


async def test_handle_passes_the_choice_and_returns_itself(site: Site) -> None:  # noqa: F811
    async with AsyncClient(f"http://127.0.0.1:{site.port}") as client:
        handle = client.task(fail_workflow(site, REPORTED))
        with pytest.raises(ConflictError, match="needs your choice"):
            await handle.retry()
        assert await handle.retry(from_="start") is handle
        assert await handle.state() == "ready"
