"""Timeouts and cancellation of ordinary synchronous handlers on real peers."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

import quorate
from tests.live import stopping_handlers as handlers
from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def live(tmp_path: Path) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path, "a", f"modules: [{handlers.__name__}]\nworkers: {{processes: 1}}\n")
    cluster.start()
    try:
        cluster.wait_until_ready()
        yield cluster
    finally:
        cluster.stop()


@pytest.fixture
def client(live: LiveCluster) -> Iterator[quorate.Client]:
    with quorate.Client([live.url("a")]) as client:
        yield client


@pytest.fixture
def effects(tmp_path: Path) -> Path:
    (tmp_path / "effects").touch()
    return tmp_path / "effects"


def timeout_stack(handle: quorate.Handle[None]) -> str:
    error = handle.exception(60)
    assert isinstance(error, quorate.TaskFailedError)
    assert error.type == "TimeoutError"
    return error.traceback


def test_stuck_handler_shows_its_stack_and_does_not_restart_another(client: quorate.Client, effects: Path) -> None:
    gate = effects.with_name("gate")
    healthy = client.submit(handlers.payroll, str(effects), str(gate))
    eventually(effects.read_text, 30, "the healthy task runs")
    assert "in stuck" in timeout_stack(client.submit(handlers.stuck))
    assert "in backtrack" in timeout_stack(client.options(delay=7).submit(handlers.backtrack))
    gate.touch()
    healthy.result(60)
    assert effects.read_text() == "started"


def test_retry_starts_after_the_cleanup_of_the_attempt_that_timed_out(client: quorate.Client, effects: Path) -> None:
    assert "in work" in timeout_stack(client.options(timeout=2).submit(handlers.export, str(effects)))
    eventually(lambda: re.fullmatch("1+c{25}2+c{25}", effects.read_text()), 30, "both attempts have cleaned up")


def test_cancelled_task_stops_before_its_lock_is_released(client: quorate.Client, effects: Path) -> None:
    handle = client.submit(handlers.export, str(effects))
    eventually(effects.read_text, 30, "the task runs")
    waiting = client.submit(handlers.mark, str(effects))
    handle.cancel()
    waiting.result(60)
    assert re.fullmatch("1+c{25}m", effects.read_text())
    with pytest.raises(quorate.TaskCancelledError) as cancelled:
        client.task(handle.id).result(60)
    assert "in work" in cancelled.value.traceback


def test_handler_that_only_calls_a_client_is_interrupted(
    live: LiveCluster, client: quorate.Client, effects: Path
) -> None:
    timeout_stack(client.submit(handlers.poll, str(effects), live.url("a")))
    eventually(effects.read_text, 30, "the handler has cleaned up")
