"""Tests for the ways in which applications use the client of a simulated cluster."""

import asyncio
import concurrent.futures
import gc
import re
import threading
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest

import quorate
import quorate.client
from quorate.testing import Cluster, WaitLimitError, WrongThreadError
from tests.quorate.testing import shop


@pytest.fixture(autouse=True)
def _register_handlers(cluster: Cluster) -> None:
    cluster.register(shop)


def place_order(client: quorate.Client, n: int) -> int:
    """Stand in for application code that takes a client."""
    with client.lock("orders"):
        return client.run(shop.double, n)


def test_application_accepts_cluster_and_may_close_a_client_of_its_own(cluster: Cluster) -> None:
    assert place_order(cluster, 1) == 2
    with cluster.connect(timeout=5) as client:
        assert place_order(client, 2) == 4
    with pytest.raises(RuntimeError, match="closed"):
        place_order(client, 2)
    assert place_order(cluster, 3) == 6


def test_client_ignores_environment_of_real_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ENDPOINTS", "TOKEN", "CA", "CERT"):
        monkeypatch.setenv(f"QUORATE_{name}", "production")
    with Cluster() as cluster:
        assert cluster.run("builtin.echo", a=1) == {"a": 1}
    with pytest.raises(RuntimeError, match="closed"):
        cluster.run("builtin.noop")


def test_map_yields_results_in_input_order_until_a_task_fails(cluster: Cluster) -> None:
    @quorate.task("t.invert")
    def invert(n: int) -> float:
        quorate.current().sleep(n)  # Later tasks finish first.
        return 1 / n

    cluster.register(invert)
    results = cluster.map(invert, [4, 2, 1, 0, 5])
    assert [next(results) for _ in range(3)] == [0.25, 0.5, 1.0]
    with pytest.raises(quorate.TaskFailedError, match="ZeroDivisionError"):
        next(results)


def test_handler_can_use_client(cluster: Cluster) -> None:
    @quorate.task("t.order")
    def order() -> int:
        handle = cluster.submit(shop.double, 7)
        while not handle.done():
            quorate.current().sleep(0.1)
        return handle.result()

    cluster.register(order)
    assert cluster.run(order) == 14


def test_handler_that_waits_in_client_is_stopped_when_its_peer_dies(cluster: Cluster) -> None:
    @quorate.task("t.waiter")
    def waiter() -> int:
        cluster.vote("go").result()
        return quorate.current().attempt

    cluster.register(waiter)
    cluster.vote("go").propose(None, ["test"])
    handle = cluster.submit(waiter)
    cluster.run(1)
    cluster.kill(str(handle.info().peer))
    cluster.vote("go").cast("test", "yes")
    assert handle.result() == 2


def test_action_for_effect_can_use_client(cluster: Cluster) -> None:
    @quorate.task("t.cancelled")
    def cancelled() -> None:
        cluster.effect("started")
        quorate.current().sleep(100)

    cluster.register(cancelled)
    cluster.when("started", lambda effect: cluster.cancel(effect.task))
    assert isinstance(cluster.submit(cancelled).exception(), quorate.TaskCancelledError)


def test_other_thread_can_use_client_while_test_is_idle(cluster: Cluster) -> None:
    @quorate.task("t.effect")
    def effect() -> None:
        cluster.effect("done")

    cluster.register(effect)
    with concurrent.futures.ThreadPoolExecutor(1) as pool:
        pool.submit(cluster.run, effect).result()
    assert len(cluster.effects("done")) == 1


def test_thread_started_by_handler_cannot_use_client(cluster: Cluster) -> None:
    @quorate.task("t.threaded")
    def threaded() -> str:
        with concurrent.futures.ThreadPoolExecutor(1) as pool:
            return type(pool.submit(cluster.kv.put, "k", 1).exception()).__name__

    cluster.register(threaded)
    assert cluster.run(threaded) == WrongThreadError.__name__


def test_client_works_inside_coroutine(cluster: Cluster) -> None:
    async def main() -> int:
        task, result = asyncio.current_task(), place_order(cluster, 5)
        await asyncio.sleep(0)
        assert asyncio.current_task() is task
        return result

    assert asyncio.run(main()) == 10


def test_client_starts_no_thread(cluster: Cluster) -> None:
    before = set(threading.enumerate())
    cluster.options(held=True).submit(shop.double, 1).future()
    with cluster.lock("door"):
        cluster.run(30)
        assert set(threading.enumerate()) <= before


def test_futures_wait_in_virtual_time(cluster: Cluster) -> None:
    handles = [cluster.submit(shop.wait, seconds) for seconds in (30.0, 10.0, 20.0)]
    started = cluster.now
    with pytest.raises(TimeoutError):
        quorate.gather(handles, timeout=2)
    with pytest.raises(TimeoutError):
        next(quorate.as_completed(handles, timeout=3))
    assert cluster.now - started == pytest.approx(5)
    done, _ = concurrent.futures.wait([handle.future() for handle in handles], return_when="FIRST_COMPLETED")
    assert done == {handles[1].future()}
    assert [handle.result() for handle in quorate.as_completed(handles)] == [10.0, 20.0, 30.0]


def test_executor_waits_in_virtual_time(cluster: Cluster) -> None:
    with quorate.Executor(cluster) as executor:
        assert list(executor.map(shop.double, [1, 2], timeout=5)) == [2, 4]
        future = executor.submit(shop.wait, 20.0)
    assert future.done()


def test_run_until_polls_condition_that_calls_the_cluster(cluster: Cluster) -> None:
    handle, calls = cluster.submit(shop.wait, 5.0), []

    def is_done() -> bool:
        calls.append(cluster.now)
        return handle.done()

    cluster.run_until(is_done)
    assert len(calls) < 100
    with pytest.raises(TimeoutError, match="was not met"):
        cluster.run_until(lambda: not handle.done(), timeout=1)


@pytest.mark.slow
@pytest.mark.quorate(peers=1)
def test_wait_limit_applies_only_to_calls_without_timeout(cluster: Cluster) -> None:
    cluster.wait_limit = 120
    handle = cluster.options(held=True).submit(shop.double, 1)
    cluster.connect().lock("door").acquire()
    for wait in (handle.result, handle.future().result, cluster.lock("door").acquire):
        with pytest.raises(WaitLimitError, match=r"after 120 virtual seconds.*cluster\.wait_limit"):
            wait()
    assert cluster.options(delay=200).submit(shop.double, 2).result(timeout=300) == 4
    with pytest.raises(ValueError, match="wait_limit: got 1, expected at least 120"):
        cluster.wait_limit = 1


@pytest.mark.exhaustive
@pytest.mark.parametrize("fault", ["kill", "freeze", "partition"])
def test_waiting_client_fails_over(cluster: Cluster, fault: str) -> None:
    handle = cluster.options(delay=3).submit(shop.double, 1)
    future = handle.future()
    cluster.run(1)
    cluster.fault(fault, cluster.cluster().peer)
    assert future.result(60).result == 2


def test_lock_is_lost_in_virtual_time_when_no_peer_responds(cluster: Cluster) -> None:
    grant = cluster.lock("door", ttl=5).acquire()
    cluster.freeze(*cluster.peers)
    cluster.run(3)
    lost_early = grant.lost
    cluster.run(2)
    assert (lost_early, grant.lost) == (False, True)


@pytest.mark.quorate(peers=1)
def test_failpoint_reached_by_request_handler_crashes_peer(cluster: Cluster) -> None:
    cluster.fault("kill_at", "a", amount="claim.propose", for_s=1)
    assert cluster.run(shop.double, 1) == 2
    assert cluster.transcript().count("a starts") == 2


def test_unique_key_deduplicates_only_while_task_is_pending(cluster: Cluster) -> None:
    options = cluster.options(unique_key="report", delay=2)
    first = options.submit(shop.double, 1)
    assert options.submit(shop.double, 1).id == first.id
    first.result()
    assert options.submit(shop.double, 1).id != first.id


def test_arguments_and_results_keep_their_types(cluster: Cluster) -> None:
    @quorate.task("t.total")
    def total(price: Decimal, quantity: int) -> Decimal:
        return price * quantity

    cluster.register(total)
    assert cluster.run(total, Decimal("19.99"), 3) == cluster.submit(total, Decimal("59.97"), 1).result()
    assert cluster.run(total, Decimal("19.99"), 3) == Decimal("59.97")
    with pytest.raises(quorate.RequestRejectedError, match="quantity"):
        cluster.submit("t.total", price="1", quantity="three")


def test_submit_middleware_applies_to_client_and_to_handlers(cluster: Cluster) -> None:
    @quorate.submit_middleware
    def label(request: dict[str, Any]) -> Iterator[None]:
        request["labels"] = {"seen": "yes"}
        yield

    @quorate.task("t.parent")
    def parent() -> str:
        return shop.double.submit(1).id

    cluster.register(label, parent)
    handle = cluster.connect(middleware=[label]).submit(parent)
    assert handle.info().labels == cluster.task(handle.result()).info().labels == {"seen": "yes"}


@pytest.mark.filterwarnings("error")
def test_closing_cluster_with_open_requests_leaves_nothing_to_finalize(caplog: pytest.LogCaptureFixture) -> None:
    with Cluster() as cluster:
        cluster.options(held=True).submit("builtin.noop").future()
        cluster.lock("door").acquire()
        cluster.options(delay=1).submit("builtin.noop")
        events = cluster.events()
        next(events)
    del cluster, events
    gc.collect()
    assert not caplog.records


def test_client_logic_gets_time_and_randomness_only_from_its_backend() -> None:
    """Other sources would make an operation wait in real time, or differ between runs with the same seed."""
    root = Path(quorate.client.__file__).parent
    pattern = re.compile(r"\b(time\.(monotonic|sleep|time)|secrets\.\w+|random\.\w+|uuid\.\w+|threading\.Thread)\(")
    found = {path.relative_to(root).as_posix() for path in root.rglob("*.py") if pattern.search(path.read_text())}
    backends = {f"transport/{name}.py" for name in ("backend", "blocking_backend")}
    # With a simulated cluster, the relay starts no thread and reads the backend's clock.
    assert found - backends <= {"protocol/tasks.py", "rolling_restart.py", "standby.py", "transactional/relay.py"}
