"""Correctness never depends on the workflow cache: an eviction has no effect, and a stale function never continues."""

import asyncio
import contextlib
import gc
import logging
import random
import threading
import warnings
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Any

import pytest
import structlog.testing

import quorate
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

LARGE_BYTES = 300_000

log = logging.getLogger("application")
go = quorate.Signal("go", str)


class Function:
    """Stands for one call of a workflow's function, whose frame keeps it alive."""

    def __init__(self) -> None:
        self.number = len(TRACE.functions)
        TRACE.functions.append(weakref.ref(self))

    def act(self, command: str) -> None:
        """Note which function has received a command first."""
        if not quorate.current().is_replaying:
            TRACE.receivers.append(self.number)
        if command == "restart":
            quorate.restart()


@dataclass
class Trace:
    calls: list[str] = field(default_factory=list)
    functions: list[weakref.ref[Function]] = field(default_factory=list)
    receivers: list[int] = field(default_factory=list)
    peer: str = ""
    """The peer that has run the step `note` last."""
    is_broken: bool = False

    def count_functions_in_memory(self) -> int:
        gc.collect()
        return sum(function() is not None for function in self.functions)


TRACE = Trace()


@pytest.fixture(autouse=True)
def _reset_trace() -> None:
    vars(TRACE).update(vars(Trace()))


@contextlib.contextmanager
def start_cluster(*workflows: Any, peers: int = 1) -> Iterator[Cluster]:
    with Cluster(peers=peers) as cluster:
        cluster.force_replays = False
        cluster.register(work, produce, measure, *workflows)
        yield cluster


def say(text: str) -> None:
    log.warning(text)
    print(text)  # noqa: T201


@quorate.step
def note(label: str) -> None:
    TRACE.calls.append(label)
    TRACE.peer = quorate.current().timeline[-1].peer
    if TRACE.is_broken:
        raise ConnectionError(label)


@quorate.step
async def note_async(label: str) -> None:
    TRACE.calls.append(label)


@quorate.task
def work(label: str) -> None:
    quorate.current().sleep(1)
    TRACE.calls.append(label)


def declare_call_undone_by(compensation: Any) -> Any:
    call = quorate.step(f"owe_{compensation.__name__}")(lambda label: None)  # noqa: ARG005
    call.compensation(compensation)
    return call


owe_note, owe_note_async, owe_work = map(declare_call_undone_by, (note, note_async, work))


# --- An eviction has no effect ---
# Each body waits for whole seconds, makes the calls "a", "b" and "c" in that order, and says "begin" and "end".


def with_finally() -> None:
    try:
        work("a")
        quorate.sleep(1)
    finally:
        note("b")
        say("end")
        work("c")


def with_context_in_finally() -> None:
    context = quorate.current()
    try:
        work("a")
    finally:
        context.progress(context.now().year)
        handle: Any = context.submit(work, "b")
        say("end")
    handle.result()
    work("c")


def with_bare_except() -> None:
    try:
        work("a")
        quorate.sleep(1)
    except:
        say("interrupted")
        quorate.current().submit_detached(work, "interrupted")
        raise
    note("b")
    work("c")
    say("end")


def with_suppress() -> None:
    for label in "abc":
        with contextlib.suppress(BaseException):
            work(label)
    say("end")


def with_endless_retries() -> None:
    for label in "abc":
        while True:
            try:
                work(label)
                break
            except BaseException:  # noqa: BLE001
                say("interrupted")
    say("end")


def with_saga() -> None:
    with quorate.saga():
        owe_note("compensation")
        owe_work("compensation")
        work("a")
        quorate.sleep(1)
        work("b")
    note("c")
    say("end")


def with_failed_saga() -> None:
    with contextlib.suppress(LookupError), quorate.saga():
        owe_note("c")
        owe_work("b")
        work("a")
        raise LookupError
    say("end")


def lease() -> Iterator[None]:
    try:
        yield
    finally:
        say("end")
        note("b")


def with_generator() -> None:
    def use_lease() -> None:
        generator = lease()
        next(generator)
        work("a")
        next(generator, None)

    try:
        use_lease()
    finally:
        work("c")


async def with_async_finally() -> None:
    try:
        await work.submit("a")
        await asyncio.sleep(1)
    finally:
        note("b")
        say("end")
        await work.submit("c")


async def with_async_context_in_finally() -> None:
    try:
        await work.submit("a")
    finally:
        quorate.current().now()
        await note_async("b")
        say("end")
    await work.submit("c")


async def with_async_bare_except() -> None:
    try:
        await work.submit("a")
        await asyncio.sleep(1)
    except:
        say("interrupted")
        await asyncio.shield(note_async("interrupted"))
        raise
    await note_async("b")
    await work.submit("c")
    say("end")


async def with_async_suppress() -> None:
    for label in "abc":
        with contextlib.suppress(BaseException):
            await work.submit(label)
    say("end")


async def with_async_endless_retries() -> None:
    for label in "abc":
        while True:
            try:
                await work.submit(label)
                break
            except BaseException:  # noqa: BLE001
                say("interrupted")
    say("end")


async def with_async_saga() -> None:
    async with quorate.saga():
        owe_note_async("compensation")
        owe_work("compensation")
        await work.submit("a")
        await asyncio.sleep(1)
        await work.submit("b")
    await note_async("c")
    say("end")


async def with_failed_async_saga() -> None:
    with contextlib.suppress(LookupError):
        async with quorate.saga():
            owe_note_async("c")
            owe_work("b")
            await work.submit("a")
            raise LookupError
    say("end")


async def with_task_group() -> None:
    async def branch(seconds: int, label: str) -> None:
        try:
            async with asyncio.timeout(10):
                await asyncio.sleep(seconds)
        finally:
            await asyncio.gather(note_async(label), asyncio.sleep(1))

    async with asyncio.TaskGroup() as group:
        for seconds, label in enumerate("abc", 1):
            group.create_task(branch(seconds, label))
    say("end")


async def with_deferred_calls() -> None:
    calls = [note_async(label) for label in "abc"]
    for call in calls:
        await asyncio.sleep(1)
        await call
    say("end")


async def with_async_generator() -> None:
    async def pages() -> AsyncIterator[str]:
        try:
            for label in "ab":
                await asyncio.sleep(1)
                yield label
        finally:
            say("end")
            await note_async("c")

    async for label in pages():
        await work.submit(label)


async def with_generator_in_async_body() -> None:
    async def use_lease() -> None:
        generator = lease()
        next(generator)
        await work.submit("a")
        next(generator, None)

    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(use_lease())
    finally:
        await work.submit("c")


BODIES: dict[str, Callable[[], Any]] = {name: each for name, each in globals().items() if name.startswith("with_")}


@quorate.workflow
def run_body(name: str) -> None:
    _function = Function()
    say("begin")
    BODIES[name]()


@quorate.workflow
async def run_async_body(name: str) -> None:
    _function = Function()
    say("begin")
    await BODIES[name]()


@pytest.mark.exhaustive(fast=4)
@pytest.mark.parametrize("name", BODIES)
def test_eviction_at_any_wait_starts_nothing_repeats_no_output_and_leaks_nothing(
    name: str, caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str]
) -> None:
    workflow: Any = run_async_body if asyncio.iscoroutinefunction(BODIES[name]) else run_body
    with start_cluster(workflow) as cluster, warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        cluster.run(1)
        threads = set(threading.enumerate())
        # The first two runs have no eviction and a single one. The last is evicted whenever it is in the cache.
        starts = []
        for intervals_s in ([], [0.5], [0.5] + [1.0] * 4, ([0.002] * 15 + [0.97]) * 5):
            TRACE.calls.clear()
            TRACE.functions.clear()
            caplog.clear()
            handle = cluster.submit(workflow, name)
            for interval_s in intervals_s:
                cluster.run(interval_s)
                cluster.evict_workflows()
            handle.result()
            cluster.run(2)

            assert set(threading.enumerate()) <= threads
            assert TRACE.count_functions_in_memory() == 0
            assert TRACE.calls == ["a", "b", "c"]
            assert caplog.messages == capsys.readouterr().out.split() == ["begin", "end"]
            assert [str(warning.message) for warning in caught] == []
            starts.append(len(TRACE.functions))
    assert starts[:2] == [1, 2]
    assert min(starts[2:]) > 2


def test_eviction_does_not_raise_the_errors_that_a_task_group_has_so_far() -> None:
    caught: list[list[type]] = []

    async def fail_after_cleanup() -> None:
        try:
            await asyncio.sleep(60)
        finally:
            await asyncio.sleep(60)
            raise KeyError

    async def fail() -> None:
        raise ValueError

    @quorate.workflow("cache.group")
    async def run_group() -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail_after_cleanup())
                group.create_task(fail())
        except ExceptionGroup as errors:
            caught.append([type(error) for error in errors.exceptions])

    with start_cluster(run_group) as cluster:
        cluster.force_replays = True
        cluster.submit(run_group).result()
    assert caught
    assert all(types == [ValueError, KeyError] for types in caught)


# --- A stale function is never continued ---


@quorate.workflow(timeout=5)
def listen() -> None:
    function = Function()
    try:
        while (command := go.get()) != "stop":
            function.act(command)
            note(command)
    finally:
        if not TRACE.is_broken:
            note("cleanup")


@quorate.workflow(timeout=5)
async def listen_async() -> None:
    function = Function()
    try:
        while (command := await go) != "stop":
            function.act(command)
            note(command)
    finally:
        if not TRACE.is_broken:
            await note_async("cleanup")


@dataclass
class Listener:
    """A workflow that has received the command "first", and waits in the cache of a peer."""

    cluster: Cluster
    workflow: Any
    handle: quorate.Handle[None]

    def send(self, command: str) -> None:
        self.cluster.signal(self.handle.id, go, command)
        self.cluster.run_until(lambda: command in TRACE.calls)
        self.cluster.run(0.5)

    def check_replayed_once(self) -> None:
        """Check that a new function receives the next two commands, and that no other is left in memory."""
        earlier = set(TRACE.receivers)
        self.send("next")
        self.send("last")
        assert TRACE.receivers[-1] == TRACE.receivers[-2] not in earlier
        assert TRACE.calls.count("first") == TRACE.calls.count("next") == 1
        assert TRACE.count_functions_in_memory() == 1


@pytest.fixture(params=[listen, listen_async], ids=["sync", "async"])
def listener(request: pytest.FixtureRequest) -> Iterator[Listener]:
    with start_cluster(request.param, peers=3) as cluster:
        listener = Listener(cluster, request.param, cluster.submit(request.param))
        cluster.run(0.5)
        listener.send("first")
        yield listener


def test_function_is_continued_after_a_wait_that_exceeds_its_timeout(listener: Listener) -> None:
    listener.cluster.run(20)
    listener.send("second")
    assert TRACE.receivers == [0, 0]
    assert TRACE.calls == ["first", "second"]


def test_function_is_not_continued_after_the_workflow_has_run_elsewhere(listener: Listener) -> None:
    cluster, home = listener.cluster, TRACE.peer
    cluster.pause("peer", home)
    listener.send("elsewhere")
    assert TRACE.peer != home
    assert TRACE.count_functions_in_memory() == 1
    for peer in set(cluster.peers) - {home}:
        cluster.pause("peer", peer)
    cluster.resume("peer", home)
    listener.check_replayed_once()
    assert TRACE.peer == home


@pytest.mark.parametrize("fault", ["partition", "freeze"])
def test_function_is_not_continued_after_its_peer_has_missed_an_attempt(listener: Listener, fault: str) -> None:
    cluster, home = listener.cluster, TRACE.peer
    getattr(cluster, fault)(home)
    listener.send("elsewhere")
    for peer in set(cluster.peers) - {home}:
        cluster.pause("peer", peer)
    cluster.heal()
    listener.check_replayed_once()
    assert TRACE.peer == home


def test_function_is_not_continued_after_a_crash_of_its_peer(listener: Listener) -> None:
    listener.cluster.kill(TRACE.peer, for_s=1)
    listener.cluster.run(3)
    listener.check_replayed_once()
    assert "cleanup" not in TRACE.calls


def test_function_is_not_continued_after_a_deploy(listener: Listener) -> None:
    listener.cluster.deploy(listener.workflow)
    listener.check_replayed_once()
    assert "cleanup" not in TRACE.calls


def test_function_is_not_continued_after_a_restart(listener: Listener) -> None:
    listener.cluster.signal(listener.handle.id, go, "restart")
    listener.cluster.run(1)
    listener.check_replayed_once()
    assert TRACE.calls == ["first", "cleanup", "next", "last"]


def test_function_is_not_continued_after_a_failure_and_a_retry(listener: Listener) -> None:
    TRACE.is_broken = True
    listener.send("fragile")
    assert isinstance(listener.handle.exception(), ConnectionError)
    TRACE.is_broken = False
    listener.cluster.retry(listener.handle.id)
    listener.check_replayed_once()
    assert TRACE.calls == ["first", "fragile", "fragile", "next", "last"]


def test_forced_cancellation_frees_the_function_without_its_cleanup(listener: Listener) -> None:
    listener.handle.cancel(force=True)
    listener.cluster.run(1)
    assert TRACE.count_functions_in_memory() == 0
    assert TRACE.calls == ["first"]


def test_cancellation_runs_the_cleanup_of_the_cached_function(listener: Listener) -> None:
    listener.handle.cancel()
    assert isinstance(listener.handle.exception(1), quorate.TaskCancelledError)
    assert TRACE.calls == ["first", "cleanup"]
    assert len(TRACE.functions) == 1


# --- To users, a cached workflow is simply waiting ---


def test_cached_workflow_holds_no_lease(listener: Listener) -> None:
    cluster, before = listener.cluster, listener.handle.info()
    cluster.kill(TRACE.peer)
    cluster.run(30)
    after = listener.handle.info()
    assert (after.state, after.attempt, after.error) == ("blocked", before.attempt, None)


def test_cached_workflow_does_not_delay_a_drain(listener: Listener) -> None:
    cluster, home = listener.cluster, TRACE.peer
    started = cluster.now
    assert cluster.operations.drain(home, 60).state == "drained"
    listener.send("second")
    assert TRACE.peer != home
    assert cluster.now - started < 2


# --- A function spans several attempts ---


def test_context_from_an_earlier_attempt_describes_the_current_one() -> None:
    @quorate.workflow
    def keep_context() -> Any:
        Function()
        context = quorate.current()
        logger, started = context.log.bind(order=7), context.now()
        quorate.sleep(60)
        logger.warning("awake")
        context.progress(1, 2, "halfway")
        quorate.sleep(60)
        return [context.attempt, context.fence, (context.now() - started) // timedelta(seconds=1)]

    with start_cluster(keep_context) as cluster, structlog.testing.capture_logs() as events:
        handle = cluster.submit(keep_context)
        cluster.run(90)
        status = handle.info().workflow
        assert status is not None
        assert status.progress is not None
        assert (status.progress.done, status.progress.message) == (1, "halfway")
        assert handle.result() == [3, handle.info().fence, 120]
    assert len(TRACE.functions) == 1
    (event,) = [event for event in events if event["event"] == "awake"]
    assert (event["task"], event["order"]) == (handle.id, 7)
    assert event.keys().isdisjoint({"attempt", "fence"})  # They would be those of the first attempt.


@quorate.task
def produce(seed: int) -> bytes:
    return random.Random(seed).randbytes(LARGE_BYTES)


@quorate.task
def measure(data: bytes) -> int:
    return len(data)


@quorate.step
def reverse(data: bytes) -> bytes:
    return data[::-1]


@quorate.workflow
def pass_on(first: bytes) -> bytes:
    Function()
    unread = produce.submit(2)
    second = reverse(produce(1))
    quorate.sleep(600)
    assert measure(first + second) == 2 * LARGE_BYTES
    return first + reverse(second) + unread.result()


@quorate.workflow
async def pass_on_async(first: bytes) -> bytes:
    Function()
    unread = produce.submit(2)
    second = reverse(await produce.submit(1))
    await asyncio.sleep(600)
    assert await measure.submit(first + second) == 2 * LARGE_BYTES
    return first + reverse(second) + await unread


@pytest.mark.parametrize("workflow", [pass_on, pass_on_async], ids=["sync", "async"])
def test_large_values_pass_between_the_attempts_of_one_function(workflow: Any) -> None:
    parts = [random.Random(seed).randbytes(LARGE_BYTES) for seed in range(3)]
    with start_cluster(workflow, peers=3) as cluster:
        is_intact = cluster.submit(workflow, parts[0]).result(700) == b"".join(parts)
    assert is_intact
    assert len(TRACE.functions) == 1


@quorate.step
async def download() -> None:
    try:
        await asyncio.sleep(30)
    finally:
        TRACE.calls.append("download ended")


@quorate.workflow
async def download_and_listen() -> None:
    await asyncio.sleep(1)
    async with asyncio.TaskGroup() as group:
        group.create_task(download())
        await note_async(await go)


def test_continued_function_sees_a_signal_and_a_cancellation_while_an_async_step_runs() -> None:
    with start_cluster(download_and_listen, peers=3) as cluster:
        handle = cluster.submit(download_and_listen)
        cluster.run(5)
        cluster.signal(handle.id, go, "signal")
        cluster.run(0.1)
        assert TRACE.calls == ["signal"]
        handle.cancel()
        cluster.run(0.1)
        assert TRACE.calls == ["signal", "download ended"]
        assert handle.info().state == "cancelled"
