"""The client under gevent and in forked processes, against a real peer with TLS.

Each program runs in a new interpreter, because patching and forking would affect the test runner.
"""

import subprocess
import sys
from collections.abc import Callable, Iterator

import pytest

from quorate.cli import main
from tests.live.processes import LiveCluster
from tests.live.test_tls import TLS, TlsCluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("client_hosts")]

RunProgram = Callable[[str], None]

PATCH = "from gevent import monkey; monkey.patch_all()\n"
# The timeout allows for 300 simultaneous TLS handshakes on a busy machine.
CREATE = "import quorate; client = quorate.Client(timeout=60); lock = client.lock('door')\n"
USE = "client.run('builtin.noop')\n"
FORK = """
import os, sys
def fork(function):
    '''Run a function in a child that exits normally, so that its exit handlers and finalizers run.'''
    pid = os.fork()
    if pid == 0:
        function()
        sys.exit(0)
    return pid
def join(pid):
    assert os.waitpid(pid, 0)[1] == 0
"""


@pytest.fixture(scope="module")
def secured(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    cluster = TlsCluster(tmp_path_factory.mktemp("hosts"), peers="a", more=TLS)
    assert main(["certs", "create", str(cluster.file)]) == 0
    with cluster.running():
        yield cluster


@pytest.fixture
def run_program(secured: LiveCluster) -> RunProgram:
    certs = secured.directory / "certs"
    environment = secured.environment(
        {
            "QUORATE_ENDPOINTS": secured.url("a"),
            "QUORATE_CA": str(certs / "ca.pem"),
            "QUORATE_CERT": str(certs / "admin.pem"),
            "QUORATE_KEY": str(certs / "admin.key"),
        }
    )

    def run(program: str) -> None:
        command = [sys.executable, "-X", "faulthandler", "-W", "ignore", "-c", program]
        result = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=180, check=False)
        assert (result.returncode, result.stderr) == (0, ""), result.stderr

    return run


@pytest.mark.parametrize(
    "setup", [PATCH + CREATE, CREATE + PATCH, CREATE + USE + PATCH], ids=["patch first", "create first", "use first"]
)
def test_greenlets_share_a_client(run_program: RunProgram, setup: str) -> None:
    """The first greenlet's task finishes only if the second greenlet can run while the first one waits."""
    run_program(
        setup
        + """
import asyncio, gevent
held = client.options(held=True).submit("builtin.echo", 0)
waiter = gevent.spawn(held.result)
gevent.spawn(client.ready, held.id)
assert waiter.get(timeout=4) == [0]

greenlets = [gevent.spawn(lambda n: client.submit("builtin.echo", n).result(), n) for n in range(300)]
assert [greenlet.get() for greenlet in greenlets] == [[n] for n in range(300)]

inside = []
def enter():
    with lock:
        inside.append(1)
        client.cluster()
        assert inside == [1], "two greenlets hold the lock"
        inside.pop()
gevent.joinall([gevent.spawn(enter) for _ in range(20)], raise_error=True)

# Django refuses database queries if it finds a running event loop.
assert asyncio._get_running_loop() is None
"""
    )


def test_waiting_call_does_not_block_other_greenlets_if_threads_are_not_patched(run_program: RunProgram) -> None:
    run_program(
        "from gevent import monkey; monkey.patch_all(thread=False)\n"
        + CREATE
        + """
import gevent, time
held = [gevent.spawn(client.options(held=True).run, "builtin.noop") for _ in range(5)]
started = time.monotonic()
gevent.sleep(0)
assert time.monotonic() - started < 4, "a long poll blocked the thread"
gevent.killall(held)
"""
    )


def test_fork_waits_for_a_tls_handshake_in_another_thread(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + FORK
        + """
import ssl, threading, quorate.platforms
quorate.platforms.FORK_DELAY_S = 120
handshake, library_lock = ssl.SSLSocket.do_handshake, threading.Lock()
is_inside, is_forking = threading.Event(), threading.Event()
def do_handshake(self):
    with library_lock:
        is_inside.set()
        is_forking.wait()
        handshake(self)
ssl.SSLSocket.do_handshake = do_handshake
os.register_at_fork(before=is_forking.set)
thread = threading.Thread(target=client.run, args=["builtin.noop"])
thread.start()
is_inside.wait()
join(fork(lambda: os._exit(library_lock.locked())))
thread.join()
"""
    )


@pytest.mark.parametrize("patch", ["", PATCH], ids=["threads", "gevent"])
def test_pipeline_survives_a_fork_inside_its_block(run_program: RunProgram, patch: str) -> None:
    run_program(
        patch
        + CREATE
        + FORK
        + """
label = {"program": str(os.getpid())}
submit = client.options(labels=label).submit
with quorate.pipeline():
    handles = [submit("builtin.echo", n) for n in range(200)]
    child = fork(lambda: submit("builtin.echo", "child"))
    handles += [submit("builtin.echo", n) for n in range(200, 400)]
join(child)
assert quorate.gather(handles) == [[n] for n in range(400)]
assert len(list(client.tasks(labels=label))) == 401
"""
    )


def test_killed_greenlet_withdraws_its_lock_request(run_program: RunProgram) -> None:
    run_program(
        PATCH
        + CREATE
        + """
import gevent
with lock:
    waiter = gevent.spawn(lock.acquire)
    while not lock.info().waiting:
        gevent.sleep(0.01)
    waiter.kill()
    while lock.info().waiting:
        gevent.sleep(0.01)
with gevent.Timeout(0.1, False):
    client.options(held=True).run("builtin.noop")
assert client.run("builtin.echo", 1) == [1]
"""
    )


def test_task_failure_crosses_a_process_pool(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + """
import multiprocessing
from concurrent.futures import ProcessPoolExecutor
def task():
    client.run("builtin.fail", message="declined")
with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
    assert pool.submit(task).exception(20).message == "declined"
"""
    )


@pytest.mark.parametrize("setup", ["", PATCH], ids=["threads", "gevent"])
def test_handle_polled_before_fork_completes_in_both_processes(run_program: RunProgram, setup: str) -> None:
    run_program(
        setup
        + CREATE
        + FORK
        + """
import contextlib
handle = client.options(held=True).submit("builtin.echo", 1)
with contextlib.suppress(TimeoutError):
    handle.result(0.2)
def child():
    client.ready(handle.id)
    assert handle.result(20) == [1]
join(fork(child))
assert handle.result(20) == [1]
"""
    )


@pytest.mark.parametrize("setup", ["", PATCH], ids=["threads", "gevent"])
def test_child_neither_holds_nor_releases_lock_of_parent(run_program: RunProgram, setup: str) -> None:
    run_program(
        setup
        + CREATE
        + FORK
        + """
def leave_block():
    assert grant.lost
def release_and_close():
    try:
        lock.acquire(wait=0)
    except quorate.ConflictError:
        grant.release()
        client.close()
    else:
        raise AssertionError("the child re-entered the lock of its parent")
with lock as grant:
    join(fork(leave_block))
    join(fork(release_and_close))
    assert [holder.fence for holder in lock.info().holders] == [grant.fence]
"""
    )


def test_greenlets_that_survive_a_fork_do_not_renew_session_of_dead_parent(run_program: RunProgram) -> None:
    run_program(
        PATCH
        + CREATE
        + """
import os
client.lock("orphan", ttl=1).acquire()
if os.fork():
    os._exit(0)
client.lock("orphan").acquire(wait=20)
"""
    )


def test_children_are_separate_parties_of_inherited_barrier(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + FORK
        + """
barrier = client.barrier("start", 3, timeout=20)
children = [fork(barrier.wait) for _ in range(2)]
barrier.wait()
for child in children:
    join(child)
"""
    )


def test_child_does_not_cancel_tasks_of_inherited_executor(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + FORK
        + """
with quorate.Executor(client, {"held": True, "labels": {"test": "executor"}}) as executor:
    results = executor.map("builtin.echo", [1, 2])
    second, first = client.tasks(label="test=executor")
    client.ready(first.id)
    assert next(results) == [1]
    join(fork(results.close))
    client.ready(second.id)
    assert next(results) == [2]
"""
    )


def test_async_client_works_in_child_and_parent(run_program: RunProgram) -> None:
    run_program(
        FORK
        + """
import asyncio, quorate
client = quorate.AsyncClient()
loop = asyncio.new_event_loop()
grant = loop.run_until_complete(client.lock("async").acquire())
async def child():
    assert grant.lost
    assert await client.run("builtin.echo", 1) == [1]
    await client.close()
join(fork(lambda: asyncio.run(child())))
loop.run_until_complete(grant.release())
loop.run_until_complete(client.close())
"""
    )


def test_locks_are_released_when_client_is_collected_or_program_exits(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + """
import gc
quorate.Client().lock("collected", ttl=300).acquire()
gc.collect()
client.lock("collected", ttl=300).acquire(wait=20)
"""
    )
    run_program(CREATE + "client.lock('collected').acquire(wait=0)")


def test_client_works_if_gevent_patches_sockets_but_not_threads(run_program: RunProgram) -> None:
    run_program(
        "from gevent import monkey; monkey.patch_all(thread=False)\n"
        + CREATE
        + """
for n in range(3):
    with lock:
        assert quorate.gather([client.submit("builtin.echo", n) for _ in range(2)], 20) == [[n], [n]]
client.close()
"""
    )


def test_async_client_explains_that_it_belongs_to_another_loop(run_program: RunProgram) -> None:
    run_program(
        """
import asyncio, quorate
client, loop = quorate.AsyncClient(), asyncio.new_event_loop()
loop.run_until_complete(client.cluster())
try:
    asyncio.run(client.cluster())
except RuntimeError as error:
    assert "create one for each loop" in str(error), error
else:
    raise AssertionError("no error")
loop.run_until_complete(client.close())
"""
    )


def test_django_database_access_works_after_a_submission_under_gevent(run_program: RunProgram) -> None:
    """Django refuses database access in a thread in which an event loop appears to be running."""
    run_program(
        PATCH
        + CREATE
        + """
import django.conf, django.db
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
client.submit("builtin.noop").result()
with django.db.connection.cursor() as cursor:
    assert cursor.execute("SELECT 42").fetchone() == (42,)
"""
    )


@pytest.mark.parametrize(
    "ending", ["", "client.close()", "del client, lock, handle"], ids=["open", "closed", "collected"]
)
@pytest.mark.parametrize(
    ("before", "after"),
    [("", PATCH), ("from gevent import monkey; monkey.patch_all(thread=False)\n", "")],
    ids=["late patch", "native threads"],
)
def test_no_thread_runs_a_gevent_hub_at_shutdown(run_program: RunProgram, before: str, after: str, ending: str) -> None:
    """Such a thread can crash the process if it wakes up while the interpreter is shutting down."""
    run_program(
        """
import atexit, sys
sys.setswitchinterval(1)  # A thread that is woken at exit runs only if the main thread waits for it.
@atexit.register  # The first handler runs last.
def check():
    files = [frame.f_code.co_filename for frame in sys._current_frames().values()]
    assert not [file for file in files if file.endswith("gevent/hub.py")], "a thread is inside its hub"
"""
        + before
        + CREATE
        + "lock.acquire()\n"
        + after
        + """
import contextlib
handle = client.options(held=True).submit("builtin.noop")
with contextlib.suppress(TimeoutError):
    handle.future().result(0.3)
"""
        + ending
    )


def test_wait_started_by_a_thread_that_predates_patching_outlives_that_thread(run_program: RunProgram) -> None:
    run_program(
        CREATE
        + """
first, second = (client.options(held=True).submit("builtin.echo", n) for n in range(2))
futures = []
first.future().add_done_callback(lambda _: futures.append(second.future()))
"""
        + PATCH
        + """
import time
client.ready(first.id)
while not futures:
    time.sleep(0.01)
client.ready(second.id)
assert futures[0].result(10).id == second.id
"""
    )


def test_request_survives_patching_while_it_connects(run_program: RunProgram) -> None:
    """A keepalive that runs in a background thread can be at this point when the application patches."""
    run_program(
        CREATE
        + """
from gevent import monkey
from urllib3.util import connection
connect = connection.create_connection
def patch_and_connect(*args, **kwargs):
    connection.create_connection = connect
    monkey.patch_all()
    return connect(*args, **kwargs)
connection.create_connection = patch_and_connect
assert client.run("builtin.echo", 1) == [1]
"""
    )
