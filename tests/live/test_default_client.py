"""`f.submit` with real peers: in scripts, Django views, handlers and applications that embed a peer."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import quorate
from quorate.client import default
from tests.live import calling_handlers as handlers
from tests.live.processes import ROOT, LiveCluster

pytestmark = pytest.mark.slow

PRELUDE = """
import asyncio, gc, multiprocessing, os, sys, threading
import quorate
from tests.live.calling_handlers import add
URL = sys.argv[1]
"""
SCRIPT = """
assert add.submit(add.submit(1, 2).output, 4).result(30) == 7
assert "quorate.consensus.peer" not in sys.modules and "aiohttp" not in sys.modules
"""
THREADS_AND_FORKS = """
from concurrent.futures import ThreadPoolExecutor
quorate.configure(URL)
def work(n):
    async def main():
        return await (await add.asubmit(n, 1)).result(30)
    return asyncio.run(main()) + add.submit(n, 0).result(30)
with ThreadPoolExecutor(4) as threads:
    assert list(threads.map(work, range(8))) == list(range(1, 17, 2))
with multiprocessing.get_context("fork").Pool(2) as pool:
    assert pool.map(work, range(4)) == [1, 3, 5, 7]
assert work(0) == 1
"""
FORK_DURING_FIRST_CALL = """
import importlib.abc, signal
os.environ["QUORATE_ENDPOINTS"] = URL
importing = threading.Event()
class Watcher(importlib.abc.MetaPathFinder):
    def find_spec(self, name, path, target=None):
        if name == sys.argv[2]:
            importing.set()
sys.meta_path.insert(0, Watcher())
thread = threading.Thread(target=add.submit, args=(1, 2))
thread.start()
assert importing.wait(30)
if (child := os.fork()) == 0:
    signal.alarm(20)
    os._exit(add.submit(1, 2).result())
assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 3
thread.join()
"""
LOOPS = """
from asgiref.sync import async_to_sync
from quorate.client.aio import as_completed, gather
client = quorate.configure(URL)
held = asyncio.run(add.options(held=True).asubmit(1, 2))
try:
    asyncio.run(held.result(0.05))
except TimeoutError:
    client.ready(held.id)
assert async_to_sync(held.result)(30) == 3
async def main():
    handles = await asyncio.gather(*(add.asubmit(held.output, n) for n in range(200)))
    assert len([handle async for handle in as_completed([held, *handles], 30)]) == 201
    return await gather(handles, 30)
assert asyncio.run(main()) == list(range(3, 203))
files = len(os.listdir("/proc/self/fd"))
for n in range(30):
    loop = asyncio.new_event_loop()
    loop.run_until_complete(add.asubmit(n, n))
    loop.close()
gc.collect()
assert len(os.listdir("/proc/self/fd")) <= files + 2
assert sum(isinstance(found, asyncio.AbstractEventLoop) for found in gc.get_objects()) < 5
"""
UNRESPONSIVE = """
import socket
server = socket.create_server(("127.0.0.1", 0))
quorate.configure(f"127.0.0.1:{server.getsockname()[1]}", timeout=600)
try:
    asyncio.run(asyncio.wait_for(add.asubmit(1, 2), 0.1))
except TimeoutError:
    server.detach()
"""
DJANGO = """
import django
from django.conf import settings
from django.http import JsonResponse
from django.test import Client
from django.urls import path
backend = {"BACKEND": "quorate.contrib.django.QuorateBackend", "OPTIONS": {"ENDPOINTS": [URL], "NAMESPACE": "shop"}}
settings.configure(ROOT_URLCONF="__main__", ALLOWED_HOSTS=["*"], SECRET_KEY="test", TASKS={"default": backend})
django.setup()
def start(request):
    return JsonResponse({"id": add.options(held=True).submit(1, 2).id})
def cancel(request, task):
    handle = add.handle(task)
    return JsonResponse({"seen": [handle.info().namespace, handle.state, handle.cancel(), handle.state]})
async def astart(request):
    return JsonResponse({"id": (await add.options(held=True).asubmit(1, 2)).id})
async def acancel(request, task):
    handle = add.ahandle(task)
    seen = [(await handle.info()).namespace, await handle.state(), await handle.cancel(), await handle.state()]
    return JsonResponse({"seen": seen})
urlpatterns = [path("s", start), path("s/<task>", cancel), path("a", astart), path("a/<task>", acancel)]
for kind in "sa":
    task = Client().post(f"/{kind}").json()["id"]
    assert Client().delete(f"/{kind}/{task}").json()["seen"] == ["shop", "held", True, "cancelled"]
"""


@pytest.fixture(scope="module")
def peer(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LiveCluster]:
    cluster = LiveCluster(tmp_path_factory.mktemp("calls"), "a", f"modules: [{handlers.__name__}]\n")
    with cluster.running({}):
        yield cluster


@pytest.mark.parametrize("name", ["SCRIPT", "THREADS_AND_FORKS", "LOOPS", "UNRESPONSIVE", "DJANGO"])
def test_program_uses_default_client_and_exits_cleanly(peer: LiveCluster, name: str) -> None:
    environment = peer.environment({"QUORATE_ENDPOINTS": peer.url("a") if name == "SCRIPT" else "127.0.0.1:1"})
    command = [sys.executable, "-W", "always::ResourceWarning", "-c", PRELUDE + globals()[name], peer.url("a")]
    ran = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=90, check=False)
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.parametrize("module", ["quorate.client.sync", "urllib3.util", "stringprep"])
def test_fork_waits_for_the_imports_of_the_first_call(peer: LiveCluster, module: str) -> None:
    command = [sys.executable, "-c", PRELUDE + FORK_DURING_FIRST_CALL, peer.url("a"), module]
    ran = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=90, check=False)
    assert ran.returncode == 0, ran.stderr


def test_default_client_of_a_worker_connects_to_its_own_cluster(peer: LiveCluster) -> None:
    with quorate.Client(peer.url("a"), timeout=60) as client:
        held = client.options(held=True).submit(handlers.add, 1, 2)
        assert client.submit(handlers.cancel, held.id).result(30)
        assert held.state == "cancelled"


@pytest.mark.parametrize("chain", [handlers.shared_chain, handlers.isolated_chain, handlers.async_chain])
def test_submissions_of_a_handler_are_atomic_with_its_result(peer: LiveCluster, chain: Any) -> None:
    with quorate.Client(peer.url("a")) as client:
        assert client.task(client.run(chain, False)).result(30) == 7
        assert client.submit(chain, True).exception(30) is not None
        assert list(client.tasks(handler=handlers.mark.name)) == []


def check_threads(client: quorate.Client) -> None:
    handle = client.submit(handlers.from_threads)
    assert handle.result(30) == ["submitted"] * 5
    assert len(list(client.tasks(parent=handle.id))) == 5


def test_threads_and_forks_of_a_handler_do_not_use_the_default_client(peer: LiveCluster) -> None:
    with quorate.Client(peer.url("a")) as client:
        check_threads(client)
        assert "forked cannot stage" in client.run(handlers.from_fork)


def test_embedded_peer_tells_the_threads_of_handlers_from_those_of_the_application(tmp_path: Path) -> None:
    served: list[Any] = [handlers.add, handlers.from_threads, handlers.save_context]
    with quorate.Peer(LiveCluster(tmp_path, "a").file, "a", served):
        check_threads(default.find_client()[0])
        assert handlers.POOL.submit(handlers.try_to_submit).result() == "submitted"
        assert handlers.in_thread(handlers.try_to_submit) == "submitted"
        handlers.save_context.submit().result(30)
        assert "has already returned" in handlers.saved_contexts.pop().run(handlers.try_to_submit)


async def test_blocking_call_on_the_loop_of_an_embedded_peer_fails_at_once(tmp_path: Path) -> None:
    async with quorate.Peer(LiveCluster(tmp_path, "a").file, "a", [handlers.add]):
        assert await (await handlers.add.asubmit(1, 2)).result(30) == 3
        with pytest.raises(RuntimeError, match="asubmit"):
            handlers.add.submit(1, 2)
