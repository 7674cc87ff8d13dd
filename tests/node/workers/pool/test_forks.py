"""Workers are forked from one process that has imported the modules, but only if that is safe."""

import os
import signal
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest
from structlog.testing import capture_logs

from quorate.node.workers.pool.worker import IDLE_TIMEOUT_S
from quorate.scheduling.model.task import Returned
from tests.node.workers import handlers
from tests.node.workers.harness import PoolHarness, is_alive, pool_harness, unstarted, value_of

pytestmark = pytest.mark.slow

APPLICATION = """
import os, pathlib, quorate

HERE = pathlib.Path(__file__).parent

def record(event):
    with (HERE / event).open("a") as file:
        file.write(f"{{os.getpid()}} ")

record("imports")
quorate.on_worker_start(lambda: record("starts"))
{setup}

@quorate.task("f.evaluate", isolation="process")
def evaluate(expression):
    return eval(expression)
"""

Serve = Callable[..., AbstractAsyncContextManager[PoolHarness]]


@pytest.fixture
def serve(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Serve:
    """Return a function that opens a pool for an application that runs `setup` when it is imported."""
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")

    @asynccontextmanager
    async def open_pool(setup: str = "", **settings: Any) -> AsyncIterator[PoolHarness]:
        (tmp_path / "forked.py").write_text(APPLICATION.format(setup=setup))
        async with pool_harness(processes=True, modules=(handlers.__name__, "forked"), **settings) as harness:
            yield harness

    return open_pool


def read_pids(path: Path) -> list[int]:
    return [int(pid) for pid in path.read_text().split()] if path.exists() else []


async def evaluate(harness: PoolHarness, expression: str) -> Any:
    return value_of(await harness.run("f.evaluate", {"expression": expression}))


def end_idle_timeouts(harness: PoolHarness) -> None:
    for worker in harness.workers:
        worker.active_at -= IDLE_TIMEOUT_S
    harness.pool._check()


@pytest.mark.fast
async def test_one_process_per_task_needs_one_import_and_runs_the_start_hooks_in_each(
    serve: Serve, tmp_path: Path
) -> None:
    async with serve(recycle_after_tasks=1) as harness:
        pids = [await evaluate(harness, "os.getpid()") for _ in range(3)]
        pids += [value_of(await harness.run("t.pid")) for _ in range(3)]
        (server,) = read_pids(tmp_path / "imports")
        assert len(set(pids)) == 6
        assert set(pids) <= set(read_pids(tmp_path / "starts"))
        assert server not in read_pids(tmp_path / "starts")
    assert not is_alive(server)


async def test_log_names_the_process_of_the_fork_server(serve: Serve, tmp_path: Path) -> None:
    with capture_logs() as events:
        async with serve() as harness:
            await harness.run("t.pid")
    logged = [event["pid"] for event in events if event["event"] == "fork_server_started"]
    assert logged == read_pids(tmp_path / "imports")


async def test_setting_makes_each_worker_a_new_interpreter(serve: Serve, tmp_path: Path) -> None:
    with capture_logs() as events:
        async with serve(start_method="spawn") as harness:
            pids = [value_of(await harness.run("t.pid")), await evaluate(harness, "os.getpid()")]
    assert read_pids(tmp_path / "imports") == pids
    assert "fork_unsafe" not in [event["event"] for event in events]


@pytest.mark.parametrize(("uses_shared", "start_method"), [(False, "fork"), (True, "fork"), (True, "spawn")])
async def test_one_worker_of_each_kind_that_is_used_stays_after_a_quiet_period(
    serve: Serve, uses_shared: bool, start_method: str
) -> None:
    async with serve(start_method=start_method) as harness:
        (shared,) = harness.workers
        pid = await evaluate(harness, "os.getpid()")
        if uses_shared:
            await harness.run("t.pid")
        end_idle_timeouts(harness)
        assert (shared.serving, harness.pool.problem) == (uses_shared, "")
        assert await evaluate(harness, "__import__('time').sleep(0.2) or os.getpid()") == pid
        assert any(each.serving and not each.isolated for each in harness.workers) == uses_shared
        assert (value_of(await harness.run("t.pid")) == shared.pid) == uses_shared


async def test_small_device_stops_the_fork_server_with_its_last_worker(serve: Serve, tmp_path: Path) -> None:
    async with serve(stops_last_worker=True) as harness:
        await evaluate(harness, "1")
        (server,) = read_pids(tmp_path / "imports")
        end_idle_timeouts(harness)
        await harness.wait_until(lambda: not is_alive(server) and not harness.workers, "all processes have stopped")
        assert harness.pool.problem == ""
        assert await evaluate(harness, "2") == 2


# --- What the imports leave behind ---

DJANGO = """
import django, django.conf, django.db
database = dict(ENGINE="django.db.backends.sqlite3", NAME=HERE / "shop.db")
django.conf.settings.configure(DATABASES=dict(default=database))
django.setup()
select = lambda: django.db.connection.cursor().execute("SELECT 7").fetchone()[0]
select()
"""
SQLALCHEMY = """
import sqlalchemy
engine = sqlalchemy.create_engine({url}, poolclass=sqlalchemy.{pool})
with engine.begin() as connection:
    connection.exec_driver_sql("CREATE TABLE stock AS SELECT 7")
def select():
    with engine.connect() as connection:
        return connection.exec_driver_sql("SELECT * FROM stock").scalar()
"""
LOG_FILE = """
import logging
logging.basicConfig(filename=HERE / "log")
select = lambda: logging.warning("written") or 7 * (HERE / "log").read_text().count("written")
"""
NUMPY = """
import numpy
numpy.ones((500, 500)) @ numpy.ones((500, 500))
select = lambda: int((numpy.ones((7, 7)) @ numpy.ones((7, 7)))[0, 0])
"""
OUTPUT_COPY = """
output = os.dup(2)
select = lambda: os.write(output, b"copied\\n")
"""
ALLOCATOR_THREAD = """
import ctypes
libc, thread = ctypes.CDLL(None), ctypes.c_ulong()
libc.pthread_create(ctypes.byref(thread), None, libc.pause, None)
libc.pthread_setname_np(thread, b"jemalloc_bg_thd")
select = lambda: 7
"""


@pytest.mark.parametrize(
    "setup",
    [
        pytest.param(DJANGO, id="Django"),
        pytest.param(SQLALCHEMY.format(url='f"sqlite:///{HERE}/shop.db"', pool="QueuePool"), id="SQLAlchemy"),
        pytest.param(SQLALCHEMY.format(url='"sqlite://"', pool="StaticPool"), id="SQLAlchemy in memory"),
        pytest.param(LOG_FILE, id="log file"),
        pytest.param(NUMPY, id="numpy"),
        pytest.param(OUTPUT_COPY, id="copy of standard error"),
        pytest.param(ALLOCATOR_THREAD, id="thread of pyarrow's allocator"),
    ],
)
async def test_ordinary_imports_allow_forks(serve: Serve, tmp_path: Path, setup: str) -> None:
    async with serve(setup) as harness:
        assert await evaluate(harness, "select()") == 7
    assert len(read_pids(tmp_path / "imports")) == 1


SYSLOG = """
import logging.handlers
log = logging.getLogger("shop")
log.addHandler(logging.handlers.SysLogHandler({address}, socktype={kind}))
"""


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
async def test_syslog_handler_allows_forks(serve: Serve, tmp_path: Path, kind: socket.SocketKind) -> None:
    with socket.socket(type=kind) as syslog:
        syslog.bind(("127.0.0.1", 0))
        syslog.settimeout(20)
        if kind == socket.SOCK_STREAM:
            syslog.listen()
        async with serve(SYSLOG.format(address=syslog.getsockname(), kind=int(kind))) as harness:
            await evaluate(harness, "log.warning('sent')")
        if kind == socket.SOCK_STREAM:
            syslog.accept()[0].close()  # This is the connection of the fork server.
        with syslog.accept()[0] if kind == socket.SOCK_STREAM else syslog as receiver:
            assert b"sent" in receiver.recv(100)
    assert len(read_pids(tmp_path / "imports")) == 1


NATIVE_THREAD = """
import ctypes
libc = ctypes.CDLL(None)
libc.pthread_create(ctypes.byref(ctypes.c_ulong()), None, libc.pause, None)
"""


@pytest.mark.parametrize(
    ("setup", "cause"),
    [
        ("import threading; threading.Thread(target=threading.Event().wait, name='x', daemon=True).start()", "'x'"),
        (NATIVE_THREAD, "the native thread"),
        ("import socket; pair = socket.socketpair()", "an open socket"),
        ("import os; pipe = os.pipe()", "an open pipe"),
        ("import sqlite3; database = sqlite3.connect(HERE / 'shop.db')", "shop.db"),
        (
            SQLALCHEMY.format(url='f"sqlite:///{HERE}/{os.getpid()}"', pool="QueuePool") + "c = engine.connect()",
            "SQLite",
        ),
        ("import gevent.monkey; gevent.monkey.patch_all()", "gevent"),
    ],
    ids=["thread", "native thread", "socket", "pipe", "sqlite3", "connection in use", "gevent"],
)
async def test_unsafe_imports_give_new_interpreters_and_the_log_names_the_cause(
    serve: Serve, tmp_path: Path, setup: str, cause: str
) -> None:
    with capture_logs() as events:
        async with serve(setup) as harness:
            pids = [value_of(await harness.run("t.pid")), await evaluate(harness, "os.getpid()")]
    assert read_pids(tmp_path / "imports") == pids
    (warning,) = [event for event in events if event["event"] == "fork_unsafe"]
    assert cause in warning["cause"]


GENERATORS = """
import gc, random, numpy, numpy.random
own, modern, legacy = random.Random(), numpy.random.default_rng(), numpy.random.RandomState()
gc.freeze()
"""


async def test_workers_share_no_random_state(serve: Serve) -> None:
    draws = "[each.random() for each in (random, own, numpy.random, modern, legacy, *modern.spawn(1))]"
    async with serve(GENERATORS, recycle_after_tasks=1) as harness:
        assert len({*await evaluate(harness, draws), *await evaluate(harness, draws)}) == 12


async def test_each_worker_reads_an_open_file_from_where_the_import_left_it(serve: Serve, tmp_path: Path) -> None:
    (tmp_path / "table").write_text("abc")
    async with serve(
        "table = open(HERE / 'table', 'rb', buffering=0); table.read(1)", recycle_after_tasks=1
    ) as harness:
        assert [await evaluate(harness, "table.read(1).decode()") for _ in range(2)] == ["b", "b"]


WRITTEN_FILES = """
import fcntl, logging.handlers
report = open(HERE / "report", "w")
report.write("header ")
log = logging.getLogger("shop")
log.addHandler(logging.handlers.MemoryHandler(100, target=logging.FileHandler(HERE / "log")))
log.warning("imported")
"""


async def test_each_text_reaches_an_inherited_file_once(serve: Serve, tmp_path: Path) -> None:
    async with serve(WRITTEN_FILES, recycle_after_tasks=1) as harness:
        (tmp_path / "log").rename(tmp_path / "log.1")
        for text in ("a", "b"):
            pid = await evaluate(harness, f"report.write('{text}') and log.warning('{text}') or os.getpid()")
            await harness.wait_until(lambda: not is_alive(pid), "the worker has exited")  # noqa: B023 - awaited at once
    texts = [(tmp_path / name).read_text() for name in ("report", "log.1", "log")]
    assert texts == ["header ab", "imported\n", "a\nb\n"]


async def test_lock_on_an_inherited_file_excludes_other_workers(serve: Serve, tmp_path: Path) -> None:
    lock = "fcntl.flock(report, fcntl.LOCK_EX | fcntl.LOCK_NB)"
    async with serve(WRITTEN_FILES) as harness:
        harness.start("f.evaluate", {"expression": f"{lock} or record('locked') or os.system('sleep 600')"})
        await harness.wait_until((tmp_path / "locked").exists, "the first worker has the lock")
        assert "BlockingIOError" in str(await harness.run("f.evaluate", {"expression": lock}))


DAILY_LOG = """
import logging.handlers
log = logging.getLogger("shop")
log.addHandler(logging.handlers.TimedRotatingFileHandler(HERE / "shop.log", when="midnight", backupCount=30))
"""


async def test_later_worker_keeps_the_log_of_the_previous_day(serve: Serve, tmp_path: Path) -> None:
    (tmp_path / "shop.log").write_text("yesterday\n")
    os.utime(tmp_path / "shop.log", (time.time() - 90_000,) * 2)
    async with serve(DAILY_LOG, recycle_after_tasks=1) as harness:
        for text in ("first", "second"):
            await evaluate(harness, f"log.warning('{text}')")
    current, archive, *tomorrow = sorted(tmp_path.glob("shop.log*"))  # noqa: ASYNC240
    assert archive.read_text() == "yesterday\n"
    assert "".join(path.read_text() for path in (*tomorrow, current)) == "first\nsecond\n"


METRICS = """
import prometheus_client, urllib.request
listen = lambda: prometheus_client.start_http_server({port}, "127.0.0.1")
scrape = lambda: urllib.request.build_opener(urllib.request.ProxyHandler({{}})).open("http://127.0.0.1:{port}").status
"""


@pytest.mark.parametrize("setup", ["listen()", "quorate.on_worker_start(listen)"])
async def test_all_workers_share_a_port_that_they_open_at_startup(
    serve: Serve, capfd: pytest.CaptureFixture[str], setup: str
) -> None:
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        reservation.bind(("127.0.0.1", 0))
        async with serve(METRICS.format(port=reservation.getsockname()[1]) + setup) as harness:
            assert await evaluate(harness, "scrape()") == 200
            assert "Address already in use" in str(await harness.run("f.evaluate", {"expression": "listen()"}))
    assert "multiprocess mode" in capfd.readouterr().err


EXIT_HANDLERS = """
import atexit, tempfile
scratch = tempfile.TemporaryDirectory(dir=HERE)
atexit.register(record, "server exits")
"""


async def test_exit_handlers_run_in_the_process_that_has_registered_them(serve: Serve, tmp_path: Path) -> None:
    async with serve(EXIT_HANDLERS, recycle_after_tasks=1) as harness:
        pid = await evaluate(harness, "atexit.register(record, 'worker exits') and os.getpid()")
        await harness.wait_until(lambda: not is_alive(pid), "the worker has exited")
        assert await evaluate(harness, "os.path.isdir(scratch.name)")
    assert read_pids(tmp_path / "worker exits") == [pid]
    assert read_pids(tmp_path / "server exits") == read_pids(tmp_path / "imports")


# --- Faults ---


@pytest.mark.parametrize("victim", ["server", "its reaper"])
async def test_end_of_the_fork_server_fails_and_blames_no_attempt_and_leaves_no_process(
    serve: Serve, tmp_path: Path, victim: str
) -> None:
    async with serve() as harness:
        command = harness.start("f.evaluate", {"expression": "record('running') or os.system('sleep 600')"})
        attempts = [command, harness.start_gated(), harness.start_gated(handler="t.async_gate")]
        await harness.wait_until_started(*attempts)
        server = psutil.Process(read_pids(tmp_path / "imports")[0])
        await harness.wait_until(lambda: "sleep" in [each.name() for each in server.children(True)], "the command runs")
        descendants = [each.pid for each in server.children(recursive=True)]
        os.kill(server.pid if victim == "server" else server.ppid(), signal.SIGKILL)
        for attempt in attempts:
            outcome = await harness.outcome(attempt)
            assert outcome == Returned("the worker process was killed because the fork server was killed by SIGKILL")
        await harness.wait_until(lambda: not any(map(is_alive, descendants)), "all processes have ended")
        await harness.wait_until(lambda: not harness.pool.problem, "a new server has started")
        assert await evaluate(harness, "1") == 1


async def test_handler_that_kills_its_process_group_ends_only_its_own_worker(serve: Serve, tmp_path: Path) -> None:
    async with serve() as harness:
        neighbour = harness.start_gated()
        await harness.wait_until_started(neighbour)
        assert "ProcessDied" in str(await harness.run("f.evaluate", {"expression": "os.killpg(0, 9)"}))
        harness.open_gates()
        assert value_of(await harness.outcome(neighbour))
    assert len(read_pids(tmp_path / "imports")) == 1


async def test_signal_to_the_fork_server_does_not_retire_its_later_workers(serve: Serve, tmp_path: Path) -> None:
    async with serve() as harness:
        os.kill(read_pids(tmp_path / "imports")[0], signal.SIGTERM)
        assert await evaluate(harness, "os.getpid()") == await evaluate(harness, "os.getpid()")
        assert not any(harness.pool.supervisor.restarts.values())


async def test_fork_server_that_does_not_respond_is_replaced(
    serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serve() as harness:
        monkeypatch.setattr(harness.pool.supervisor, "_start_timeout_s", 1.0)
        server = read_pids(tmp_path / "imports")[0]
        os.kill(server, signal.SIGSTOP)
        harness.start("f.evaluate", {"expression": "1"})
        await harness.wait_until(lambda: not is_alive(server), "the server has been killed")
        await harness.wait_until(lambda: bool(harness.pool.slots_for("f.evaluate")), "a new server has started")
        assert await evaluate(harness, "2") == 2


async def test_fixed_start_hook_is_imported_again_if_no_worker_could_start(serve: Serve, tmp_path: Path) -> None:
    async with serve("quorate.on_worker_start(lambda: 1 / 0)", wait_s=0.0) as harness:
        await harness.wait_until(lambda: "ZeroDivisionError" in harness.pool.problem, "the worker has failed")
        (tmp_path / "fixed").write_text(APPLICATION.format(setup=""))
        (tmp_path / "fixed").replace(tmp_path / "forked.py")
        await harness.wait_until(lambda: not harness.pool.problem, "a worker has started")


SLOW_HOOK = """
import time

@quorate.on_worker_start
def wait():
    while (HERE / "slow").exists():
        time.sleep(0.01)
"""


async def test_attempt_is_returned_during_a_slow_start_and_claimed_again_only_after_it(
    serve: Serve, tmp_path: Path
) -> None:
    async with serve(SLOW_HOOK, limits_waits=True) as harness:
        (tmp_path / "slow").touch()
        assert await harness.run("f.evaluate", {"expression": "1"}) == unstarted("no_worker")
        assert not harness.pool.slots_for("f.evaluate")
        assert harness.pool.slots_for("t.pid")
        (tmp_path / "slow").unlink()
        await harness.wait_until(lambda: bool(harness.pool.slots_for("f.evaluate")), "the worker has started")
