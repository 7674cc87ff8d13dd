"""Tests for checkpoints, and for side effects that commit with a task's result, under peer failures."""

import asyncio
from typing import Any

import pytest

import quorate
from quorate.errors import TaskFailedError
from quorate.testing import Cluster, Effect


@quorate.task("s.transfer")
def transfer(cents: int) -> int:
    """Update a balance, emit an event and submit a task, all of which commit atomically with this task's result."""
    context = quorate.current()
    balance, version = context.get("balance")
    context.put("balance", (balance or 0) + cents, expect=version)
    context.put("last", cents)
    context.event("moved", {"cents": cents})
    context.submit("builtin.noop")
    return cents


@quorate.task("s.async_transfer")
async def async_transfer(cents: int) -> int:
    balance, version = await asyncio.to_thread(quorate.current().get, "balance")
    await asyncio.sleep(0)
    quorate.current().put("balance", (balance or 0) + cents, expect=version)
    return cents


@pytest.mark.parametrize("handler", [transfer, async_transfer])
def test_key_value_write_from_handler_commits_together_with_task_result(cluster: Cluster, handler: Any) -> None:
    cluster.register(handler)
    assert cluster.value("balance") is None if cluster.submit("builtin.noop").result() is None else False
    for cents in (5, 7):
        assert cluster.submit(handler, cents).result() == cents
    assert cluster.value("balance") == 12


def test_version_check_prevents_lost_update(cluster: Cluster) -> None:
    """Several tasks increment one key at once. A task that read an outdated version fails to commit and is retried."""

    @quorate.task("t.slow", retry=quorate.Retry(max=5, schedule=(0.1,), on=("StagedRefused",)))
    def slow() -> None:
        context = quorate.current()
        count, version = context.get("count")
        context.sleep(0.5)
        context.put("count", (count or 0) + 1, expect=version)

    cluster.register(slow)
    handles = [cluster.submit(slow) for _ in range(4)]
    for handle in handles:
        handle.result()
    assert cluster.value("count") == 4
    assert max(handle.info().attempt for handle in handles) > 1


def test_failed_attempt_discards_its_uncommitted_side_effects(cluster: Cluster) -> None:
    @quorate.task("t.fail")
    def fail() -> None:
        context = quorate.current()
        context.put("k", 1)
        context.event("seen")
        context.checkpoint({"far": 1}, final=True)
        raise ValueError("on purpose")

    cluster.register(fail)
    handle = cluster.submit(fail)
    with pytest.raises(TaskFailedError):
        handle.result()
    assert cluster.value("k") is None
    assert cluster.checkpoints.list(handle.id) == []


def test_handler_side_effects_are_all_or_nothing_when_the_peer_is_killed(cluster: Cluster) -> None:

    @quorate.task("t.pay")
    def pay() -> int:
        context = quorate.current()
        context.put("paid", context.attempt, expect=0)
        context.event("paid", {"attempt": context.attempt})
        cluster.effect("charge")
        context.sleep(0.2)
        return context.attempt

    cluster.register(pay)

    def kill(effect: Effect) -> None:
        cluster.kill(effect.peer)

    cluster.when("charge", kill)
    handle = cluster.submit(pay)
    attempt = handle.result()
    assert attempt == 2
    assert cluster.value("paid") == 2
    assert len(cluster.effects("charge")) == 2


def test_a_task_resumes_from_its_last_checkpoint_on_another_peer(cluster: Cluster) -> None:
    starts: list[int] = []

    @quorate.task("t.count")
    def count(upto: int) -> int:
        context = quorate.current()
        n = context.restored or 0
        starts.append(n)
        while n < upto:
            n += 1
            context.sleep(0.05)
            context.checkpoint(n)
            cluster.effect("step", n=n)
        return n

    cluster.register(count)

    def kill(effect: Effect) -> None:
        if effect.data["n"] == 5:
            cluster.kill(effect.peer)
        else:
            cluster.when("step", kill)

    cluster.when("step", kill)
    handle = cluster.submit(count, 9)
    assert handle.result() == 9
    assert starts == [0, 5]
    assert len({effect.peer for effect in cluster.effects("step")}) == 2
    assert sorted(effect.data["n"] for effect in cluster.effects("step")) == list(range(1, 10))


def test_attempt_that_lost_its_lease_cannot_save_checkpoint(cluster: Cluster) -> None:
    raised: list[str] = []

    # By default, the handler would be interrupted before the cluster could reject its checkpoint.
    @quorate.task("t.hold", timeout=0, partition=quorate.Partition(on_partition="finish"))
    def hold() -> str:
        context = quorate.current()
        if context.attempt > 1:
            context.checkpoint("second")
            return "second"
        try:
            while True:
                context.checkpoint("first")
                context.notifier.wait_until(lambda: False, 0.2)
        except quorate.context.OperationFailedError as error:
            raised.append(error.reason)
            raise

    cluster.register(hold)
    handle = cluster.submit(hold)
    cluster.run_until(lambda: cluster.checkpoints.list(handle.id) != [])
    runs_on = handle.info().peer
    assert runs_on is not None
    partition = cluster.partition(runs_on, for_s=30.0)
    assert handle.result(timeout=60) == "second"
    partition.end()
    cluster.run_until(lambda: raised != [])
    assert raised[0] in ("stale_fence", "no_quorum", "unknown")


def test_retry_resumes_from_previous_checkpoint_when_latest_fails_validation(cluster: Cluster) -> None:
    starts: list[Any] = []

    def is_even(state: int) -> bool:
        return state % 2 == 0

    @quorate.task("t.even", retry=quorate.Retry(max=1, schedule=(0.1,)), check=is_even)
    def even() -> None:
        context = quorate.current()
        starts.append(context.restored)
        if context.attempt == 1:
            context.checkpoint(2)
            context.checkpoint(3)
            raise ValueError("again, please")

    cluster.register(even)
    handle = cluster.submit(even)
    handle.result()
    assert starts == [None, 2]


@pytest.mark.exhaustive
@pytest.mark.parametrize("seed", range(3))
def test_every_balance_transfer_is_applied_once_despite_random_faults(seed: int) -> None:
    """Despite crashes, freezes and partitions, the balance equals the sum of the successful transfers."""
    with Cluster(seed=seed) as cluster:

        @quorate.task("t.add", retry=quorate.Retry(max=50, schedule=(0.2,)), timeout=10)
        def add(cents: int) -> int:
            context = quorate.current()
            balance, version = context.get("balance")
            context.sleep(0.05)
            context.put("balance", (balance or 0) + cents, expect=version)
            return cents

        cluster.register(add)
        handles = [cluster.submit(add, n) for n in range(1, 9)]
        cluster.chaos(10.0)
        cluster.run(12.0)
        cluster.heal()
        assert sum(handle.result(timeout=200) for handle in handles) == 36
        assert cluster.value("balance") == 36


def test_task_error_explains_why_a_side_effect_of_the_handler_was_rejected(cluster: Cluster) -> None:
    @quorate.task("t.outdated")
    def outdated() -> None:
        quorate.current().put("stock", 1, expect=7)

    cluster.register(outdated)
    with pytest.raises(TaskFailedError, match="key 'stock' in namespace 'default' has version 0, expected 7"):
        cluster.submit(outdated).result()


def test_failure_handler_and_manual_retry_stage_different_tasks(cluster: Cluster) -> None:
    @quorate.task("t.alert")
    def alert() -> None:
        quorate.current().submit("builtin.echo", text="alert")

    @quorate.task("t.ship")
    def ship() -> None:
        if not cluster.effects("repaired"):
            raise quorate.Fail("broken")
        quorate.current().submit("builtin.echo", text="shipped")

    cluster.register(alert, ship)
    task = cluster.options(on_failure=alert.request()).submit(ship).id
    for _ in range(2):
        assert isinstance(cluster.task(task).exception(), TaskFailedError)
        cluster.run(1)
        if len(list(cluster.tasks(handler="builtin.echo"))) == 2:
            cluster.effect("repaired")
        cluster.retry(task)
    cluster.run(1)
    assert cluster.task(task).info().state == "succeeded"
    children = sorted(str(child.result) for child in cluster.tasks(handler="builtin.echo"))
    assert children == ["{'text': 'alert'}", "{'text': 'alert'}", "{'text': 'shipped'}"]
