"""Tests for `f.submit` with the `cluster` fixture."""

import asyncio
import copy
import re
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

import quorate
from quorate.client import default
from quorate.client.aio import as_completed
from quorate.testing import Cluster


@quorate.task("d.double")
async def double(n: int) -> int:
    return 2 * n


@quorate.task("d.misuse")
def misuse() -> int:
    handle = double.submit(1)
    for use in (handle.result, handle.cancel, handle.info, lambda: handle.state, lambda: quorate.gather([handle])):
        with pytest.raises(RuntimeError, match="only after this handler returns"):
            use()
    return len(quorate.current().staged)


def test_fixture_overrides_the_configured_client(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(default, "_configured", None)
    cluster.register(double)
    with quorate.configure("127.0.0.1:1") as configured:
        assert double.submit(double.options(delay=86_400).submit(1).output).result() == 4
        assert double.handle(double.options(held=True).submit(1).id).cancel()
        cluster.check()
        with Cluster() as inner:
            assert default.find_client()[0] is inner
        assert default.find_client()[0] is cluster
        monkeypatch.setattr(default, "simulated_clusters", [])
        assert default.find_client()[0] is configured


async def test_async_handles_wait_in_virtual_time(cluster: Cluster) -> None:
    cluster.register(double)
    late, early = await double.options(delay=86_400).asubmit(1), await double.options(delay=3_600).asubmit(2)
    with pytest.raises(TimeoutError):
        await early.result(600)
    assert [await handle.result() async for handle in as_completed([late, early])] == [4, 2]
    assert not await double.ahandle(late.id).cancel()


def test_staged_handle_explains_what_it_cannot_do(cluster: Cluster) -> None:
    cluster.register(double, misuse)
    assert misuse.submit().result() == 1


async def test_handle_rejects_the_task_of_another_handler(cluster: Cluster) -> None:
    cluster.register(double, misuse)
    waiting, finished = double.options(held=True).submit(1), double.submit(1)
    assert finished.result() == 2
    for use in (misuse.handle(waiting.id).cancel, misuse.handle(waiting.id).info, misuse.handle(finished.id).result):
        with pytest.raises(quorate.NotFoundError, match=r"d\.misuse"):
            use()
    for call in (misuse.ahandle(waiting.id).cancel, misuse.ahandle(finished.id).result):
        with pytest.raises(quorate.NotFoundError, match=r"d\.misuse"):
            await call()
    assert waiting.state == "held"


def test_remote_traceback_starts_at_the_handler(cluster: Cluster) -> None:
    @quorate.task("d.divide")
    def divide() -> float:
        return 1 / 0

    cluster.register(divide)
    error = divide.submit().exception()
    assert error is not None
    assert re.findall(r'File ".*", line \d+, in (\w+)', "".join(error.__notes__)) == ["divide"]


def test_unknown_option_is_rejected_before_submission() -> None:
    with pytest.raises(TypeError, match=r"no option 'postponement'; the options are .*delay"):
        double.options(postponement=5)  # type: ignore[call-arg]


@pytest.mark.parametrize("fails", [False, True])
def test_threads_of_a_handler_stage_their_tasks(cluster: Cluster, fails: bool) -> None:
    @quorate.task("d.fan_out")
    async def fan_out() -> None:
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(double.submit, range(8)))
        thread = threading.Thread(target=double.options(namespace="other").submit, args=(8,))
        thread.start()
        thread.join()
        await asyncio.to_thread(double.options(namespace="third").submit, 9)
        assert not fails

    cluster.register(double, fan_out)
    error = fan_out.submit().exception()
    assert isinstance(error, AssertionError) if fails else error is None
    assert len(list(cluster.tasks(handler=double.name))) == (0 if fails else 10)


def test_copy_of_an_argument_keeps_its_handles(cluster: Cluster) -> None:
    cluster.register(double)
    assert double.submit(**copy.deepcopy({"n": double.submit(1).output})).result() == 4
    assert cluster.submit(double.name, **copy.deepcopy({"n": double.submit(1)})).result() == 4


def test_async_handler_needs_no_socket(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("socket.socketpair")
    cluster.register(double)
    assert double.submit(1).result() == 2


def test_single_dependency_without_a_list_is_rejected(cluster: Cluster) -> None:
    cluster.register(double)
    first = double.submit(1)
    for after in (first, first.id):
        with pytest.raises(TypeError, match=r"after: got a \w+, expected a list"):
            double.options(after=after).submit(2)  # type: ignore[arg-type]
