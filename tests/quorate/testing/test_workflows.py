"""Tests for workflows in the simulated cluster: skipped time, forced replays and the errors of stuck waits."""

import asyncio
import itertools
import uuid
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster, NondeterminismError, WaitLimitError

pytestmark = pytest.mark.exhaustive

approval = quorate.Signal("approval", bool)


@quorate.step("t.echo")
def echo(text: str) -> str:
    return text


@quorate.step("t.echo_async")
async def echo_async(text: str) -> str:
    return text


@quorate.task("t.child")
def child(text: str) -> str:
    return text


@quorate.workflow("t.approve")
def approve() -> bool:
    return approval.get()


def test_sleeps_and_signal_timeouts_are_skipped(cluster: Cluster) -> None:
    @quorate.workflow
    def remind() -> str:
        quorate.sleep(timedelta(days=30))
        try:
            return str(approval.get(timeout=timedelta(days=3)))
        except TimeoutError:
            return child("reminded")

    cluster.register(remind, child)
    assert cluster.run(remind) == "reminded"
    assert cluster.now == pytest.approx(33 * 86_400, abs=2)
    assert cluster._world.steps < 2_000


def test_waits_that_cannot_end_say_what_the_workflow_waits_for(cluster: Cluster) -> None:
    cluster.register(approve)
    handle = approve.submit()
    waits = rf"Workflow t.approve \({handle.id}\) waits for signal approval\."
    with pytest.raises(WaitLimitError, match=waits):
        handle.result()
    with pytest.raises(TimeoutError, match=waits):
        cluster.run_until(handle.done)
    assert cluster._world.steps < 10_000
    assert "waits for signal approval" in cluster.transcript()
    handle.cancel()
    handle.exception()
    with pytest.raises(TimeoutError, match=r"seconds$"):
        cluster.run_until(lambda: False)


def test_wait_for_a_held_workflow_names_the_failed_compensation(cluster: Cluster) -> None:
    @quorate.step("t.charge")
    def charge() -> None: ...

    @charge.compensation
    @quorate.step("t.refund")
    def refund() -> None:
        raise quorate.Fail("the bank is closed")

    @quorate.workflow
    def order() -> None:
        with quorate.saga():
            charge()
            raise quorate.Fail("out of stock")

    cluster.register(order)
    with pytest.raises(WaitLimitError, match=r"is held: the compensation step t.refund.*the bank is closed"):
        cluster.run(order)


@pytest.mark.parametrize("call", [echo, echo_async, child], ids=["step", "async step", "task"])
def test_random_argument_diverges_in_an_ordinary_test(cluster: Cluster, call: Any) -> None:
    @quorate.workflow
    def careless() -> None:
        call(str(uuid.uuid4()))

    cluster.register(careless, child)
    with pytest.raises(WaitLimitError, match=r"has diverged: the journal has .* at test_workflows.py:\d+, but"):
        cluster.run(careless)
    cluster.force_replays = False
    cluster.run(careless)


def test_divergence_that_ends_by_chance_fails_the_test(cluster: Cluster) -> None:
    coin = itertools.cycle(["heads", "tails"])

    @quorate.workflow
    def toss() -> None:
        echo(next(coin))

    cluster.register(toss)
    with pytest.raises(NondeterminismError, match=r"heads.*tails"):
        cluster.run(toss)


def test_divergence_of_an_attempt_that_a_deploy_has_overtaken_does_not_fail_the_test(cluster: Cluster) -> None:
    def release(kind: Any, amount: float) -> Any:
        @quorate.task("t.price")
        def price() -> kind:
            return amount

        @quorate.step
        def prepare() -> None:
            cluster.effect("prepare")

        @quorate.workflow("t.quote")
        def quote() -> Any:
            prepare()
            return price()

        cluster.deploy(price, quote)
        return quote

    cluster.force_replays = False
    handle = release(int, 1).submit()
    cluster.run_until(lambda: bool(cluster.effects("prepare")))
    release(float, 1.5)
    assert handle.result() == 1.5


@pytest.mark.slow
def test_forced_replays_of_a_long_workflow_become_rare(cluster: Cluster) -> None:
    @quorate.workflow
    def count() -> int:
        return len([echo(f"{number}") for number in range(300)])

    cluster.register(count)
    handle = count.submit()
    assert handle.result() == 300
    assert 25 < handle.info().attempt < 40


def test_forced_replay_does_not_interrupt_a_running_step(cluster: Cluster) -> None:
    @quorate.step
    async def call(seconds: int) -> None:
        cluster.effect("began", seconds=seconds)
        await asyncio.sleep(seconds)

    @quorate.workflow
    async def both() -> None:
        await asyncio.gather(call(1), call(2))

    cluster.register(both)
    cluster.run(both)
    assert len(cluster.effects("began")) == 2


@pytest.mark.parametrize("operation", ["effect", "call_external", "ledger", "client"])
def test_body_cannot_reach_external_systems(cluster: Cluster, operation: str) -> None:
    operations: dict[str, Any] = {
        "effect": lambda: cluster.effect("charge"),
        "call_external": lambda: cluster.call_external(int),
        "ledger": lambda: cluster.ledger("bank").add("o-1"),
        "client": lambda: cluster.kv.put("key", 1),
    }

    @quorate.step
    def operate() -> None:
        operations[operation]()

    @quorate.workflow
    def flow(in_step: bool) -> None:
        operate() if in_step else operations[operation]()

    cluster.register(flow)
    cluster.run(flow, in_step=True)
    with pytest.raises(quorate.TaskFailedError, match=r"move it into a @quorate.step"):
        cluster.run(flow, in_step=False)


@pytest.mark.quorate(crash_everywhere=True, peers=1)
def test_cluster_has_recovered_from_a_crash_when_a_wait_returns(cluster: Cluster) -> None:
    @quorate.step
    def count() -> None:
        quorate.current().put("count", 1)
        cluster.effect("counted")

    @quorate.workflow
    def flow() -> None:
        count()

    cluster.register(flow)
    handle = flow.submit()
    cluster.run_until(lambda: bool(cluster.effects("counted")))
    assert cluster.leader
    assert not cluster.info(handle.id).error
    handle.result()
    assert cluster.value("count") == 1


def test_wait_for_an_unregistered_child_says_how_to_register_it(cluster: Cluster) -> None:
    @quorate.workflow("t.parent")
    def parent() -> str:
        return child("hello")

    cluster.register(parent)
    handle = parent.submit()
    with pytest.raises(WaitLimitError, match=r"No peer has the handler t.child; pass it to `cluster.register`"):
        handle.result()
    cluster.register(child)
    assert handle.result() == "hello"


@pytest.mark.parametrize("is_bulk", [False, True])
@pytest.mark.parametrize("read", ["result", "gather", "state"])
def test_handle_forgets_its_failure_after_a_retry(cluster: Cluster, is_bulk: bool, read: str) -> None:
    errors = ["the bank is down"]

    @quorate.task("t.pay")
    def pay() -> str:
        if errors:
            raise quorate.Fail(errors.pop())
        return "paid"

    @quorate.workflow
    def order() -> str:
        return pay()

    cluster.register(pay, order)
    handle = order.submit()
    assert handle.future().result().state == "failed"
    assert handle.exception() is not None
    if is_bulk:
        cluster.connect().bulk.retry(ids=[handle.id])
    else:
        cluster.connect().retry(handle.id)
    if read == "state":
        assert handle.state != "failed"
    assert (quorate.gather([handle])[0] if read == "gather" else handle.result()) == "paid"
