"""The threads on which a worker runs the turns of workflows, and its steps and tasks."""

import contextvars
import threading
from collections.abc import Callable, Iterator
from functools import partial
from queue import SimpleQueue

import pytest

from quorate.node.handlers.context import Context, set_current
from quorate.node.handlers.effects import DEFAULT_STAGING
from quorate.node.handlers.threads import find_submitting_context, track_handler_threads
from quorate.node.workers.process import body_threads
from quorate.node.workers.process.body_threads import BodyThreads
from quorate.node.workers.process.thread_pool import ThreadPool
from tests.node.workers.harness import make_attempt


class Jobs:
    """Jobs that report their start, and then run until they are released."""

    def __init__(self) -> None:
        self.started = SimpleQueue[str]()
        self.gate = threading.Semaphore(0)

    def run(self, name: str) -> None:
        self.started.put(name)
        self.gate.acquire()

    def next_started(self) -> str:
        return self.started.get(timeout=20)


@pytest.fixture
def jobs() -> Iterator[Jobs]:
    yield (jobs := Jobs())
    jobs.gate.release(100)


@pytest.fixture
def threads() -> Iterator[BodyThreads]:
    yield (threads := BodyThreads())
    threads.limit_idle(0)


@pytest.fixture
def pool() -> Iterator[ThreadPool]:
    yield (pool := ThreadPool(1))
    pool.close()


def test_turn_starts_beside_one_that_is_overdue(threads: BodyThreads, jobs: Jobs) -> None:
    for name in "abc":
        threads.put(partial(jobs.run, name))
    assert {jobs.next_started() for _ in range(3)} == set("abc")


def test_turn_does_not_wait_for_one_that_blocks(
    threads: BodyThreads, jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    def block() -> None:
        threads.hand_over()
        jobs.run("blocked")

    monkeypatch.setattr(body_threads, "PATIENCE_S", 3_600.0)
    for _ in range(30):
        threads.put(block)
    assert [jobs.next_started() for _ in range(30)] == ["blocked"] * 30


@pytest.mark.parametrize(("computes", "expected"), [(True, [0, 1, 5, 14, 30]), (False, [0, 1, 2, 3, 4])])
def test_long_turns_get_their_threads_ever_more_slowly_only_if_they_compute(
    threads: BodyThreads, jobs: Jobs, monkeypatch: pytest.MonkeyPatch, computes: bool, expected: list[int]
) -> None:
    starts = SimpleQueue[float]()
    now = 0.0
    begin_turn = threads._begin_turn

    def wait(timeout_s: float) -> None:
        nonlocal now
        now += timeout_s

    def record_start() -> Callable[[], None]:
        starts.put(now)
        return begin_turn()

    monkeypatch.setattr(body_threads, "PATIENCE_S", 1.0)
    monkeypatch.setattr(body_threads, "time", type("Clock", (), {"monotonic": staticmethod(lambda: now)}))
    monkeypatch.setattr(threads._standby, "wait", wait)
    monkeypatch.setattr(threads, "_begin_turn", record_start)
    monkeypatch.setattr(threads, "_read_cpu_times", lambda: dict.fromkeys(threads._running, now if computes else 0.0))
    for _ in range(5):
        threads.put(partial(jobs.run, "long"))
    assert [starts.get(timeout=20) for _ in range(5)] == expected


def test_thread_of_a_turn_that_raises_no_longer_counts_as_running(
    threads: BodyThreads, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail() -> None:
        raise MemoryError

    errors = SimpleQueue[object]()
    monkeypatch.setattr(threading, "excepthook", errors.put)
    threads.put(fail)
    errors.get(timeout=20)
    assert not threads._running


def test_refused_threads_are_started_later(
    threads: BodyThreads, pool: ThreadPool, jobs: Jobs, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        threads.put(partial(jobs.run, "turn"))
        pool.put(partial(jobs.run, "job"), 0)
        assert (threads.ensure_standby(), pool.ensure_thread()) == (False, False)
    assert (threads.ensure_standby(), pool.ensure_thread()) == (True, True)
    assert {jobs.next_started(), jobs.next_started()} == {"turn", "job"}


def test_thread_does_not_belong_to_the_workflow_that_needed_it(pool: ThreadPool) -> None:
    track_handler_threads()
    owners, variables = SimpleQueue[Context | None](), contextvars.Context()
    variables.run(set_current, Context(make_attempt("t.flow"), DEFAULT_STAGING))
    variables.run(pool.put, lambda: owners.put(find_submitting_context()), 0)
    assert owners.get(timeout=20) is None


def test_steps_and_tasks_take_turns_on_one_thread(pool: ThreadPool, jobs: Jobs) -> None:
    pool.put(partial(jobs.run, "task"), 0)
    order = [jobs.next_started()]
    for name in ("task", "task", "step", "step"):
        pool.put(partial(jobs.run, name), 0, is_extra=name == "step")
    jobs.gate.release(4)
    order += [jobs.next_started() for _ in range(4)]
    assert order == ["task", "step", "task", "step", "task"]
