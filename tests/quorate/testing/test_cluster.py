"""Tests for running user handlers on a simulated cluster."""

import asyncio
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

import quorate
from quorate.netsim.scenario.scenario import MAX_PEERS
from quorate.testing import Cluster
from tests.quorate.testing import shop


def test_handler_runs_and_returns_result(cluster: Cluster) -> None:
    cluster.register(shop)
    assert cluster.submit(shop.double, 21).result() == 42
    typed: quorate.Handle[int] = cluster.submit(shop.double, n=2)
    assert typed.result() == 4


def test_virtual_time_runs_faster_than_real_time(cluster: Cluster) -> None:
    cluster.register(shop.wait)
    started, virtual = time.monotonic(), cluster.now
    assert cluster.options(timeout=0).submit(shop.wait, 300.0).result(timeout=400) == 300.0
    assert cluster.now - virtual >= 300
    assert time.monotonic() - started < 60


def test_simulated_handler_gets_same_task_context_as_in_production(cluster: Cluster) -> None:
    seen: list[Any] = []

    @quorate.task("t.read_context", timeout=30)
    def read_context(**args: int) -> None:
        context = quorate.current()
        assert isinstance(context, quorate.Context)
        seen.extend([context.handler, context.attempt, context.fence, context.args, dict(context.labels)])
        seen.extend([context.namespace, context.principal, round(context.deadline.remaining_s)])
        assert context.deadline.at is not None
        assert abs(context.deadline.at - datetime(2025, 6, 15, 15, 7, tzinfo=UTC)) < timedelta(minutes=5)

    cluster.register(read_context)
    handle = cluster.options(labels={"color": "red"}).submit(read_context, n=1)
    handle.result()
    assert seen == ["t.read_context", 1, handle.info().fence, {"n": 1}, {"color": "red"}, "default", "test", 30]


def test_child_tasks_are_created_when_parent_succeeds_and_can_use_results_of_each_other(cluster: Cluster) -> None:
    @quorate.task("t.sum")
    def total(parts: list[int]) -> int:
        cluster.effect("total", result=sum(quorate.current().results.values()))
        return sum(parts)

    @quorate.task("t.plan")
    def plan() -> str:
        one, two = shop.double.submit(1), shop.double.submit(2)
        parts: Any = [{"$result": one.id}, {"$result": two.id}]
        return quorate.current().submit(total.options(after=[one, two]), parts).id

    @quorate.task("t.broken")
    def broken() -> None:
        shop.double.submit(3)
        raise ValueError("after staging")

    cluster.register(shop, plan, total, broken)
    planned: str = cluster.submit(plan).result()
    cluster.run_until(lambda: cluster.info(planned).has_ended)
    assert cluster.info(planned).result == 6
    assert [effect.data for effect in cluster.effects("total")] == [{"result": 6}]
    failed = cluster.submit(broken).exception()
    assert isinstance(failed, quorate.TaskFailedError)
    assert (failed.type, failed.message) == ("ValueError", "after staging")
    assert "in broken" in failed.traceback


def test_failed_attempt_follows_declared_retry_policy(cluster: Cluster) -> None:
    attempts: list[int] = []

    @quorate.task("t.flaky", retry=quorate.Retry(max=3, schedule=(2.0,), on=("ConnectionError",)))
    def flaky() -> int:
        attempts.append(quorate.current().attempt)
        if len(attempts) < 3:
            raise ConnectionError
        return len(attempts)

    cluster.register(flaky)
    started = cluster.now
    assert cluster.submit(flaky).result() == 3
    assert attempts == [1, 2, 3]
    assert cluster.now - started >= 4


def test_running_task_can_be_cancelled(cluster: Cluster) -> None:
    cluster.register(shop)
    handle = cluster.submit(shop.wait, 100.0)
    cluster.run(1)
    assert handle.state is quorate.State.RUNNING
    assert handle.cancel("changed my mind")
    cluster.run(1)
    with pytest.raises(quorate.TaskCancelledError, match="changed my mind"):
        handle.result()


def test_timeout_fails_task_and_signals_handler(cluster: Cluster) -> None:
    @quorate.task("t.slow", timeout=2)
    def slow() -> None:
        quorate.current().sleep(0.5)
        cluster.call_external(lambda: None)
        while quorate.current().cancelled.reason == "":
            quorate.current().sleep(0.1)
        cluster.effect("signalled", reason=quorate.current().cancelled.reason)

    cluster.register(slow)
    failed = cluster.submit(slow).exception()
    assert isinstance(failed, quorate.TaskFailedError)
    assert failed.type == "TimeoutError"
    cluster.run(1)
    assert [effect.data for effect in cluster.effects("signalled")] == [{"reason": "timeout"}]


def test_handler_that_polls_for_cancellation_advances_simulated_time(cluster: Cluster) -> None:
    @quorate.task("t.spin")
    def spin() -> None:
        while not quorate.current().cancelled:
            cluster.random.random()

    cluster.register(spin)
    handle = cluster.submit(spin)
    cluster.run(0.5)
    assert handle.cancel()
    cluster.run(0.5)
    assert handle.done()


def test_idempotency_key_deduplicates_and_rejects_different_body(cluster: Cluster) -> None:
    cluster.register(shop)
    first = cluster.options(key="k").submit(shop.double, 1)
    again = cluster.options(key="k").submit(shop.double, 1)
    assert (again.id, again.result()) == (first.id, 2)
    with pytest.raises(quorate.RequestRejectedError) as raised:
        cluster.options(key="k").submit(shop.double, 2)
    assert raised.value.status == 422


def test_validation_matches_http_api(cluster: Cluster) -> None:
    cluster.register(shop)
    with pytest.raises(quorate.RequestRejectedError, match=r"priority") as raised:
        cluster.options(priority=1_000).submit(shop.double, 1)
    assert (raised.value.status, raised.value.field) == (400, "priority")
    with pytest.raises(quorate.RequestRejectedError, match=r"cluster\.register"):
        cluster.submit("shop.nobody")
    with pytest.raises(TypeError):
        cluster.submit(shop.double, 1, 2)  # type: ignore[call-overload]
    both = cluster.submit_many([shop.double.request(1) | {"ref": "a"}, shop.double.request(2) | {"after": ["a"]}])
    assert [handle.result() for handle in both] == [2, 4]
    assert "shop.nobody" not in cluster.transcript()


def test_waits_time_out_in_virtual_time(cluster: Cluster) -> None:
    cluster.register(shop)
    handle = cluster.submit(shop.wait, 100.0)
    submitted = cluster.now
    with pytest.raises(TimeoutError, match="did not finish within 5 s"):
        handle.result(timeout=5)
    assert cluster.now == pytest.approx(submitted + 5)
    with pytest.raises(TimeoutError, match="was not met"):
        cluster.run_until(lambda: False, timeout=1)


def test_async_handlers_use_virtual_time(cluster: Cluster) -> None:
    @quorate.task("t.async")
    async def fan_out(n: int) -> list[int]:
        async def part(k: int) -> int:
            await asyncio.sleep(k)
            cluster.effect("part", k=k)
            return await asyncio.to_thread(lambda: k * k)

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(asyncio.sleep(100), 1)
        return await asyncio.gather(*(part(k) for k in range(n)))

    cluster.register(fan_out)
    started = cluster.now
    handle: quorate.Handle[list[int]] = cluster.submit(fan_out, 4)
    assert handle.result() == [0, 1, 4, 9]
    assert 4 <= cluster.now - started < 5
    assert [effect.data["k"] for effect in cluster.effects("part")] == [0, 1, 2, 3]


def test_cancelled_async_handler_gets_cancelled_error(cluster: Cluster) -> None:
    ends: list[str] = []

    @quorate.task("t.forever")
    async def forever() -> None:
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            ends.append(quorate.current().cancelled.reason)
            raise

    cluster.register(forever)
    handle = cluster.submit(forever)
    cluster.run(1)
    handle.cancel()
    cluster.run(1)
    assert ends == ["cancelled"]


def test_simulated_cluster_provides_the_builtin_handlers_that_do_no_io(cluster: Cluster) -> None:
    assert cluster.submit("builtin.echo", a=1).result() == {"a": 1}
    assert cluster.submit("builtin.sleep", seconds=2).result() is None
    assert cluster.options(retry={"max": 1, "schedule": [0.1]}).submit("builtin.fail", times=1).result() == {
        "attempt": 2
    }


@pytest.mark.quorate(peers=5)
def test_pytest_marker_sets_number_of_simulated_peers(cluster: Cluster) -> None:
    assert cluster.peers == ("a", "b", "c", "d", "e")
    cluster.run(0)
    assert cluster.leader in cluster.peers


def test_invalid_arguments_raise_value_error(cluster: Cluster) -> None:
    with pytest.raises(ValueError, match="expected 1 to 9"):
        Cluster(peers=MAX_PEERS + 1)
    with pytest.raises(ValueError, match="expected one or more of a, b, c"):
        cluster.kill("z")
    with pytest.raises(ValueError, match="expected one or more of a, b, c"):
        cluster.freeze()
    with pytest.raises(ValueError, match="expected one or more of bit_rot"):
        cluster.fault("earthquake", "a")
    with pytest.raises(ValueError, match="amount of kill_at: got None, expected one of"):
        cluster.fault("kill_at", "a")
    with pytest.raises(ValueError, match="expected a number from 0 to 600"):
        cluster.fault("slow_link", "a", amount="much")
    with pytest.raises(ValueError, match="already running"):
        cluster.restart("a")
    with pytest.raises(ValueError, match="virtual seconds"):
        cluster.run(-1)
    with pytest.raises(ValueError, match="min, max"):
        cluster.latency = (2, 1)


def test_deploy_replaces_a_handler_for_later_attempts_only(cluster: Cluster) -> None:
    @quorate.task("t.release")
    def old() -> str:
        quorate.current().sleep(1)
        return "old"

    @quorate.task("t.release", version="2")
    def new() -> str:
        return "new"

    cluster.register(old)
    running = old.submit()
    cluster.run(0.5)
    cluster.deploy(new)
    assert (running.result(), cluster.run("t.release")) == ("old", "new")
