"""`quorate.Peer` embedded in an application, on its event loop or in a thread."""

import ast
import asyncio
import errno
import gc
import multiprocessing
import os
import queue
import signal
import socket
import sys
import threading
import weakref
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest
import structlog
from msgspec.structs import replace

import quorate
from quorate.consensus.execution.proctor import Proctor
from quorate.node import embedded, server
from quorate.node.config import ConfigError, load
from quorate.node.disk.directory import DirectoryLock
from quorate.node.disk.writer import DirectoryWriter
from quorate.node.http.service import HttpService
from quorate.node.http.tasks import validation
from quorate.node.workers.pool import pool
from tests.live.processes import ROOT, LiveCluster
from tests.polling import eventually, eventually_async

pytestmark = pytest.mark.slow


class Sites:
    """Runs one `examples/embedded` program for each peer of a cluster."""

    def __init__(self, cluster: LiveCluster) -> None:
        self.cluster = cluster

    def start(self, peer: str, program: str = "site") -> None:
        command = [sys.executable, "-m", f"examples.embedded.{program}", str(self.cluster.file), peer]
        self.cluster.processes.start(peer, command, cwd=ROOT)

    def evaluation_count(self, peer: str) -> int:
        return self.cluster.log(peer).count("'alarm'")

    def wait_for_progress(self, peer: str) -> None:
        before = self.evaluation_count(peer)
        eventually(lambda: self.evaluation_count(peer) >= before + 2, 60.0, f"{peer} makes progress; see {peer}.log")


@pytest.fixture
def sites(tmp_path: Path) -> Iterator[Sites]:
    cluster = LiveCluster(tmp_path)
    yield Sites(cluster)
    cluster.stop()


def test_peer_can_be_entered_again_after_a_failed_start(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    peer = quorate.Peer(cluster.file, "a")
    with socket.create_server(("127.0.0.1", cluster.raft_port["a"])), pytest.raises(OSError, match="listen"), peer:
        pass
    with peer:
        assert peer.is_host


def test_embedded_cluster_survives_kill_restart_and_graceful_stop(sites: Sites) -> None:
    for peer in "abc":
        sites.start(peer)
    for peer in "abc":
        sites.wait_for_progress(peer)
    sites.cluster.kill("b")
    sites.wait_for_progress("a")
    sites.start("b")
    sites.wait_for_progress("b")
    sites.cluster.signal("c", signal.SIGINT)
    assert sites.cluster.wait_for_exit("c") == 0, sites.cluster.log("c")
    assert "c: stopped" in sites.cluster.log("c")
    sites.wait_for_progress("a")
    sites.cluster.kill("b")
    eventually(
        lambda: "not evaluated" in sites.cluster.log("a"), 60.0, "a reports rejected submissions without a quorum"
    )
    assert sites.cluster.processes["a"].poll() is None
    assert "Traceback" not in "".join(map(sites.cluster.log, "abc"))


@pytest.mark.fast
def test_threaded_example_runs_to_completion(sites: Sites) -> None:
    sites.cluster.ids = ("a",)
    sites.cluster.write_file("")
    sites.start("a", "threaded")
    assert sites.cluster.wait_for_exit("a", within_s=60.0) == 0, sites.cluster.log("a")
    last = sites.cluster.log("a").splitlines()
    assert [0, 2, 4, 6, 8, 10, 12, 14, 16, 18] in [ast.literal_eval(line) for line in last if line.startswith("[")]


@pytest.fixture
def single_peer(tmp_path: Path) -> LiveCluster:
    return LiveCluster(tmp_path, "a")


def test_threaded_peer_releases_resources_and_keeps_signal_handlers(single_peer: LiveCluster) -> None:
    handlers = [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)]
    for _ in range(2):
        with quorate.Peer(single_peer.file, "a") as peer, quorate.Client([peer.url]) as client:
            assert client.submit("builtin.echo", x=1).result(timeout=30) == {"x": 1}
    assert [signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)] == handlers
    eventually(lambda: not quorate_threads(), 10.0, f"all Quorate threads have exited: {quorate_threads()}")
    with socket.create_server(("127.0.0.1", single_peer.http_port["a"])):
        assert True, "the port is free"


def test_embedded_peer_does_not_change_garbage_collection(single_peer: LiveCluster) -> None:

    class Cycle:
        def __init__(self) -> None:
            self.itself = self

    cycle, thresholds = Cycle(), gc.get_threshold()
    reference = weakref.ref(cycle)
    with quorate.Peer(single_peer.file, "a"):
        del cycle
        gc.collect()
        assert reference() is None
        assert gc.get_threshold() == thresholds


def quorate_threads() -> list[str]:
    return [thread.name for thread in threading.enumerate() if thread.name.startswith("quorate-")]


def test_startup_error_is_raised_in_calling_thread(single_peer: LiveCluster) -> None:
    with socket.create_server(("127.0.0.1", single_peer.http_port["a"])), pytest.raises(OSError, match="in use"):
        quorate.Peer(single_peer.file, "a").__enter__()
    eventually(lambda: not quorate_threads(), 10.0, "all Quorate threads have exited")
    with pytest.raises(ConfigError, match="not in the list"):
        quorate.Peer(single_peer.file, "z")


async def test_two_clusters_on_one_event_loop_are_independent(tmp_path: Path) -> None:
    directories = [tmp_path / name for name in ("one", "two")]
    for directory in directories:
        directory.mkdir()
    one, two = (LiveCluster(directory, "a", name=directory.name) for directory in directories)
    async with (
        quorate.Peer(one.file, "a") as first,
        quorate.Peer(two.file, "a") as second,
        quorate.AsyncClient([first.url]) as client,
        quorate.AsyncClient([second.url]) as other,
    ):
        handle = await client.submit("builtin.echo", x=1)
        assert await handle.result(timeout=30) == {"x": 1}
        with pytest.raises(quorate.NotFoundError):
            await other.task(handle.id).info()
        assert (await other.cluster()).cluster == "two"


@pytest.mark.parametrize("is_streamed", [False, True])
async def test_submission_waits_for_the_handlers_of_a_peer_that_is_starting(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_streamed: bool
) -> None:
    @quorate.task("embedded.late", priority=7)
    def late(_item: int) -> None: ...

    def check_starting(service: HttpService, peer: str) -> bool:
        held.clear()
        return is_starting(service, peer)

    def step(proctor: Proctor, now: float) -> None:
        if proctor._settings.me not in held:
            original_step(proctor, now)

    held, original_step, is_starting = {"a"}, Proctor.step, validation._is_starting
    monkeypatch.setattr(Proctor, "step", step)  # The peer registers its handlers only after the first check has failed.
    monkeypatch.setattr(validation, "_is_starting", check_starting)
    monkeypatch.setattr(validation, "REGISTRATION_WAIT_S", 30.0)
    file = LiveCluster(tmp_path, "ab").file
    async with (
        quorate.Peer(file, "a", [late]),
        quorate.Peer(file, "b") as other,
        quorate.AsyncClient([other.url]) as client,
    ):
        async with quorate.pipeline():
            handles = [await client.submit("embedded.late", n) for n in range(2 if is_streamed else 1)]
        assert {(await handle.info()).priority for handle in handles} == {7}


async def test_shared_peer_retries_a_failed_takeover(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    first, second, third = (quorate.Peer(cluster.file, "a", shared=True) for _ in range(3))

    async def takeover_failed() -> bool:
        return any(entry["event"] == "restart_failed" for entry in logs)

    async def second_is_host() -> bool:
        return second.is_host

    async with first, second, quorate.AsyncClient([second.url]) as client:
        async with third:
            assert [first.is_host, second.is_host, third.is_host] == [True, False, False]
        handle = await client.submit("builtin.echo", hello="world")
        with structlog.testing.capture_logs() as logs:
            await first.stop()
            with socket.create_server(("127.0.0.1", cluster.http_port["a"])):
                await eventually_async(takeover_failed, 30)
        await eventually_async(second_is_host, 30)
        assert await handle.result(60) == {"hello": "world"}
    assert not any(peer.is_host for peer in (first, second, third))


def test_shared_peer_reports_a_startup_error_and_releases_its_lock(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    with (
        socket.create_server(("127.0.0.1", cluster.http_port["a"])),
        pytest.raises(OSError, match="in use"),
        quorate.Peer(cluster.file, "a", shared=True),
    ):
        pass
    DirectoryLock(tmp_path / "data/a/host").release()


@pytest.fixture
def lone_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(embedded, "RESTART_DELAY_S", 0.1)
    monkeypatch.setattr(server, "MAINTENANCE_INTERVAL_S", 0.1)
    (file := tmp_path / "cluster.yaml").write_text("cluster: web\npeers: [{id: a, data: data}]\n")
    return file


def fail_write(*_arguments: object) -> None:
    raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.mark.parametrize("mode", ["async", "shared", "thread"])
async def test_peer_restarts_when_its_disk_has_room_again(lone_file: Path, mode: str) -> None:
    peer = quorate.Peer(lone_file, "a", shared=mode == "shared")

    async def restart_failed() -> bool:
        return any(entry["event"] == "restart_failed" for entry in logs)

    async with AsyncExitStack() as stack:
        if mode == "thread":
            stack.enter_context(peer)
        else:
            await stack.enter_async_context(peer)
        client = await stack.enter_async_context(quorate.AsyncClient([peer.url], connect_timeout=30))
        before = await client.submit("builtin.echo", x=1)
        with structlog.testing.capture_logs() as logs, pytest.MonkeyPatch.context() as full_disk:
            full_disk.setattr(DirectoryWriter, "_write", fail_write)
            during = asyncio.ensure_future(client.submit("builtin.echo", x=2))
            await eventually_async(restart_failed, 30)
            assert not during.done()
        assert await (await during).result(60) == {"x": 2}
        assert await before.result(60) == {"x": 1}


async def test_peer_that_is_stopped_during_a_failure_releases_its_directory(
    lone_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with quorate.Peer(lone_file, "a") as peer, quorate.AsyncClient([peer.url]) as client:
        monkeypatch.setattr(DirectoryWriter, "_write", fail_write)
        submission = asyncio.ensure_future(client.submit("builtin.echo"))
        assert "No space" in str(await asyncio.wait_for(peer.wait_for_failure(), 30))
        submission.cancel()
        await peer.stop()
        DirectoryLock(lone_file.parent / "data").release()
        with suppress(asyncio.CancelledError):
            await submission


@pytest.mark.parametrize("name", ["history.sqlite", "history.sqlite-wal"])
async def test_peer_stops_when_its_history_is_deleted(lone_file: Path, name: str) -> None:
    async with quorate.Peer(lone_file, "a") as peer:
        (lone_file.parent / "data" / name).unlink()
        error = await asyncio.wait_for(peer.wait_for_failure(), 30)
    assert isinstance(error, OSError)
    assert (error.errno, Path(error.filename).name) == (errno.ESTALE, name)


async def test_peer_recreates_its_deleted_socket_and_spares_that_of_another(lone_file: Path) -> None:
    path = lone_file.parent / "data" / "quorate.sock"
    async with quorate.Peer(lone_file, "a") as peer, quorate.AsyncClient([peer.url], connect_timeout=30) as client:
        path.unlink()
        assert await (await client.submit("builtin.echo", x=1)).result(60) == {"x": 1}
        path.unlink()
        path.touch()
    assert path.exists()


async def test_handler_in_a_thread_learns_that_its_peer_has_failed(
    lone_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: queue.SimpleQueue[quorate.Context] = queue.SimpleQueue()
    may_finish = threading.Event()

    @quorate.task("embedded.outlive")
    def outlive() -> None:
        started.put(quorate.current())
        may_finish.wait(60)

    async with quorate.Peer(lone_file, "a", [outlive]) as peer:
        await outlive.asubmit()
        context = await asyncio.to_thread(started.get, timeout=30)
        monkeypatch.setattr(embedded, "RESTART_DELAY_S", 60.0)
        (lone_file.parent / "data" / "history.sqlite").unlink()
        await asyncio.wait_for(peer.wait_for_failure(), 30)
    is_lost = context.lost.is_set()
    may_finish.set()
    assert is_lost


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
async def test_forked_child_keeps_neither_the_ports_nor_the_connections_of_the_peer(tmp_path: Path) -> None:
    cluster = LiveCluster(tmp_path, "a")
    forking = multiprocessing.get_context("fork")
    is_running = forking.Event()

    def idle() -> None:
        is_running.set()
        signal.pause()

    child = forking.Process(target=idle)
    async with AsyncExitStack() as stack:
        async with quorate.Peer(cluster.file, "a"):
            reader, writer = await asyncio.open_connection("127.0.0.1", cluster.http_port["a"])
            stack.callback(writer.close)
            writer.write(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n")
            await reader.readline()
            child.start()
            stack.callback(child.join)
            stack.callback(child.kill)
            assert await asyncio.to_thread(is_running.wait, 30)
        async with quorate.Peer(cluster.file, "a") as successor:
            assert successor.is_host
        await asyncio.wait_for(reader.read(), 30)  # The connection has ended.


RELEASE_MODULE = """
import quorate

@quorate.task("release.numbers")
def numbers() -> list[int]:
    import release_helper, release_library

    return [{number}, release_helper.NUMBER, release_library.NUMBER]
"""


async def test_workers_stay_on_their_release_when_its_link_is_switched(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number in (1, 2):
        release = tmp_path / f"release-{number}"
        (release / "lib").mkdir(parents=True)
        (release / "release_tasks.py").write_text(RELEASE_MODULE.format(number=number))
        for module in ("release_helper.py", "lib/release_library.py"):
            (release / module).write_text(f"NUMBER = {number}\n")
        settings = f"cluster: web\npeers: [{{id: a, data: {tmp_path / 'data'}}}]\nmodules: [release_tasks]\n"
        (release / "cluster.yaml").write_text(settings)
    (current := tmp_path / "current").symlink_to("release-1")
    monkeypatch.setattr(sys, "path", [*sys.path, str(current / "lib")])
    async with quorate.Peer(current / "cluster.yaml", "a", processes=True), quorate.AsyncClient() as client:
        current.unlink()
        current.symlink_to("release-2")
        with pytest.raises(quorate.ConflictError, match="restart that application"):
            await client.operations.reload("a")
        assert await (await client.submit("release.numbers")).result(60) == [1, 1, 1]
        assert str(current) not in sys.path  # The application's own imports must not follow the link either.


@pytest.mark.parametrize("cause", ["failure", "stop"])
async def test_task_waits_for_its_handler_that_has_outlived_the_peer(
    lone_file: Path, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr(pool, "CANCEL_GRACE_S", 0.1)
    config = load(lone_file)
    config = replace(config, timeouts=replace(config.timeouts, shutdown_s=1))
    events: list[str] = []
    has_started, may_finish = threading.Event(), threading.Event()

    @quorate.task("embedded.stubborn")
    def stubborn() -> None:
        events.append("start")
        has_started.set()
        may_finish.wait(60)
        events.append("end")

    first, second = (quorate.Peer(config, "a", [stubborn], shared=True) for _ in range(2))
    async with first, second, quorate.AsyncClient([first.url], connect_timeout=30) as client:
        handle = await client.submit("embedded.stubborn")
        assert await asyncio.to_thread(has_started.wait, 30)
        first_attempt = (await handle.info()).fence
        if cause == "stop":
            await first.stop()
        else:
            assert first._node is not None
            first._node._on_disk_error(OSError(errno.EIO, "the disk has failed"))

        async def is_claimed_again() -> bool:
            info = await handle.info()
            return info.state == "running" and info.fence != first_attempt

        await eventually_async(is_claimed_again, 30)
        assert await (await client.submit("builtin.echo", x=1)).result(60) == {"x": 1}
        may_finish.set()
        await handle.result(60)
    assert events == ["start", "end", "start", "end"]
    assert not list(lone_file.parent.glob("data/lock-*"))


@pytest.mark.parametrize("is_shared", [False, True])
async def test_peer_waits_for_its_data_instead_of_restarting_empty(lone_file: Path, is_shared: bool) -> None:
    data, away = lone_file.parent / "data", lone_file.parent / "away"

    async def has_given_up_twice() -> bool:
        events = [entry["event"] for entry in logs]
        return "stopped" in events and events[events.index("stopped") :].count("restart_failed") >= 2

    async with AsyncExitStack() as stack:
        peer = await stack.enter_async_context(quorate.Peer(lone_file, "a", shared=is_shared))
        if is_shared:
            await stack.enter_async_context(quorate.Peer(lone_file, "a", shared=True))
        client = await stack.enter_async_context(quorate.AsyncClient([peer.url], connect_timeout=30))
        handle = await client.submit("builtin.echo", x=1)
        with structlog.testing.capture_logs() as logs:
            data.rename(away)
            await eventually_async(has_given_up_twice, 30)
        assert not data.exists()
        assert "worker_killed" not in [entry["event"] for entry in logs]
        away.rename(data)
        assert await client.task(handle.id).result(60) == {"x": 1}
