"""A real worker stops a step as it stops a task, and nothing overlaps with the threads of that step."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live import threaded_steps as flows
from tests.live.test_workflow_hosting import run_peer
from tests.polling import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[quorate.Client]:
    with run_peer(tmp_path_factory.mktemp("steps"), "processes: 1, unresponsive_s: 30", flows.__name__) as site:
        yield site.client


@pytest.fixture
def notes(tmp_path: Path) -> Path:
    return tmp_path / "notes"


@pytest.mark.parametrize("how", ["to_thread", "pool", "thread"])
def test_compensation_waits_for_the_thread_of_a_cancelled_step(client: quorate.Client, notes: Path, how: str) -> None:
    handle = client.submit(flows.with_saga, str(notes), how)
    eventually(notes.exists, 30, "the thread runs")
    handle.cancel()
    is_cancelled = handle.exception(30) is not None  # On a busy host, the step may end first.
    assert notes.read_text().split() == ["enter", "leave", *["undo"] * is_cancelled]


@pytest.mark.parametrize("is_timed_by_step", [False, True])
@pytest.mark.parametrize("how", ["to_thread", "pool"])
def test_rollback_after_a_timeout_waits_for_the_thread(
    client: quorate.Client, notes: Path, how: str, is_timed_by_step: bool
) -> None:
    client.submit(flows.with_rollback, str(notes), how, is_timed_by_step).result(60)
    # On a busy host, the timeout may expire before the thread starts.
    assert notes.read_text().split() in (["enter", "leave", "undo"], ["undo"])


def test_forced_cancellation_keeps_the_throttle_until_the_thread_has_stopped(
    client: quorate.Client, notes: Path
) -> None:
    first, second = (client.submit(flows.with_saga, str(notes), "to_thread") for _ in range(2))
    eventually(notes.exists, 30, "the thread runs")
    first.cancel(force=True)
    second.result(60)
    assert notes.read_text().split() == ["enter", "leave"] * 2


@pytest.mark.parametrize("cause", ["timeout", "error"])
def test_retry_waits_for_the_thread_of_the_previous_try(client: quorate.Client, notes: Path, cause: str) -> None:
    client.submit(flows.with_retry, str(notes), cause).result(60)
    assert notes.read_text().split() == ["enter", "leave", "retry"]


def test_stuck_step_ends_with_its_worker_after_the_other_step_has_finished(client: quorate.Client, notes: Path) -> None:
    assert client.submit(flows.with_stuck_step, str(notes)).result(90) == "timed out"
    assert sorted(notes.read_text().split()) == ["begin", "end", "enter"]


def test_step_is_not_charged_for_a_loop_that_another_step_blocks(client: quorate.Client) -> None:
    client.submit(flows.with_blocked_loop).result(60)


def test_step_that_holds_the_gil_times_out_once(client: quorate.Client, notes: Path) -> None:
    assert client.submit(flows.with_held_gil, str(notes)).result(90) == "timed out"
    assert notes.read_text().split() == ["enter"]
