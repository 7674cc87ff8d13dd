"""What attempt middleware sees of results and failures. Real workers run the same code as the simulated ones."""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Generator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster

Seen = list[tuple[str, Any]]


@dataclass
class Upload:
    path: Path

    def __post_init__(self) -> None:
        self.path.stat()


def behave(how: str) -> Any:
    if how == "exceed":
        with contextlib.suppress(quorate.QuorateError):
            for number in range(100_000):
                quorate.current().put(f"key-{number}", "x" * 1_000)
    return object() if how == "unencodable" else how


@quorate.task("work", timeout=5)
def work(how: str, upload: Upload | None = None) -> Any:
    if how == "hang":
        quorate.current().sleep(60)  # This returns normally at the timeout.
    return behave(how)


@quorate.task("work_async", timeout=5)
async def work_async(how: str, upload: Upload | None = None) -> Any:
    if how == "hang":
        await asyncio.Event().wait()
    return behave(how)


@quorate.step
def double(number: int) -> int:
    return 2 * number


@quorate.workflow("flow")
def flow() -> int:
    return double(2) + 1


@pytest.fixture
def seen(cluster: Cluster) -> Seen:
    """The outcomes that a regular and an async middleware have seen, innermost first."""
    outcomes: Seen = []

    @quorate.attempt_middleware
    def record(_context: quorate.Context) -> Generator[None, Any, None]:
        try:
            outcomes.append(("result", (yield)))
        except Exception as error:
            outcomes.append(("error", type(error).__name__))
            raise

    @quorate.attempt_middleware
    async def record_async(_context: quorate.Context) -> AsyncGenerator[None, Any]:
        try:
            outcomes.append(("result", (yield)))
        except Exception as error:
            outcomes.append(("error", type(error).__name__))
            raise

    cluster.register(record, record_async, work, work_async, flow)
    return outcomes


def submit_failing(task: Any, how: str, directory: Path) -> quorate.Handle[Any]:
    (path := directory / "scan.pdf").touch()
    handle: quorate.Handle[Any] = task.options(delay=5).submit(how, Upload(path))
    if how == "lose_file":
        path.unlink()
    return handle


each_task = pytest.mark.parametrize(("task", "count"), [(work, 1), (work_async, 2)], ids=["sync", "async"])
each_failure = pytest.mark.parametrize(
    ("how", "error"),
    [
        ("lose_file", "BadArguments"),
        ("unencodable", "ResultNotSerializable"),
        ("exceed", "InvalidEffectError"),
        ("hang", "TimeoutError"),
    ],
)


@each_task
def test_middleware_receives_the_result(seen: Seen, task: Any, count: int) -> None:
    assert task.submit("done").result() == "done"
    assert seen == [("result", "done")] * count


def test_middleware_receives_the_results_of_steps_and_failure_handlers(seen: Seen) -> None:
    assert flow.submit().result() == 5
    assert work.options(on_failure=work.request("cleaned")).submit("unencodable").exception()
    assert seen == [("result", 4), ("error", "ResultNotSerializable"), ("result", "cleaned")]


@each_task
@each_failure
def test_middleware_sees_the_recorded_failure(
    seen: Seen, tmp_path: Path, task: Any, count: int, how: str, error: str
) -> None:
    with pytest.raises(quorate.TaskFailedError) as raised:
        submit_failing(task, how, tmp_path).result()
    assert raised.value.type == error
    assert seen == [("error", error)] * count


@each_failure
def test_middleware_cannot_suppress_a_failure_that_the_worker_detects(
    cluster: Cluster, tmp_path: Path, how: str, error: str
) -> None:
    @quorate.attempt_middleware
    def suppress(_context: quorate.Context) -> Generator[None, Any, None]:
        try:
            yield
        except Exception:  # noqa: BLE001
            return

    cluster.register(suppress, work)
    with pytest.raises(quorate.TaskFailedError) as raised:
        submit_failing(work, how, tmp_path).result()
    assert raised.value.type == error


def test_middleware_that_needs_the_arguments_does_not_hide_why_they_are_missing(
    cluster: Cluster, tmp_path: Path
) -> None:
    @quorate.attempt_middleware
    def read_argument(context: quorate.Context) -> Generator[None, Any, None]:
        assert context.args
        yield

    cluster.register(read_argument, work)
    with pytest.raises(quorate.TaskFailedError) as raised:
        submit_failing(work, "lose_file", tmp_path).result()
    assert raised.value.type == "BadArguments"


def test_middleware_can_submit_a_task_with_the_result(cluster: Cluster) -> None:
    @quorate.attempt_middleware
    def forward(context: quorate.Context) -> Generator[None, Any, None]:
        result = yield
        if context.parent is None:
            work.submit(f"after {result}")

    cluster.register(forward, work)
    (handle := work.submit("first")).result()
    (child,) = cluster.tasks(parent=handle.id)
    assert cluster.task(child.id).result() == "after first"
