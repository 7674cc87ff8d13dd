"""Tests for how handlers in a simulated cluster interact with the outside world.

They cover calls to external systems, the fake database that checks fencing tokens, and the detection of handlers that
hang or start their own threads.
"""

import asyncio
import threading

import pytest

import quorate
from quorate.testing import Cluster, HandlerStuckError, LedgerFenceError, WrongThreadError, lockstep


def test_ledger_rejects_stale_fencing_tokens_separately_for_each_key(cluster: Cluster) -> None:
    bank = cluster.ledger("bank")
    assert bank.read("o-1", fence=2) == []
    with pytest.raises(LedgerFenceError, match="stale fencing token 1; the highest seen is 2"):
        bank.add("o-1", fence=1, cents=5)
    with pytest.raises(LedgerFenceError):
        bank.read("o-1", fence=1)
    bank.add("o-1", fence=2, cents=7)
    bank.add("o-2", fence=1, cents=8)
    bank.add("o-1", cents=9)
    assert cluster.ledger("bank").read("o-1") == [{"cents": 7}, {"cents": 9}]
    assert [effect.name for effect in cluster.effects()][:3] == ["bank.read", "bank.refused", "bank.refused"]


def test_external_call_has_latency_runs_once_and_propagates_errors(cluster: Cluster) -> None:
    calls: list[float] = []

    def decline(cents: int) -> None:
        calls.append(cluster.now)
        raise LookupError(f"no such card for {cents}")

    @quorate.task("t.pay")
    def pay() -> None:
        cluster.call_external(decline, cents=5)

    cluster.register(pay)
    cluster.latency = (2.0, 2.0)
    started = cluster.now
    failed = cluster.submit(pay).exception()
    assert isinstance(failed, quorate.TaskFailedError)
    assert (failed.type, failed.message) == ("LookupError", "no such card for 5")
    assert len(calls) == 1
    assert started + 2 <= calls[0] <= cluster.now - 2


def test_side_effect_of_external_call_is_attributed_to_the_task_attempt_that_made_the_call(cluster: Cluster) -> None:
    @quorate.task("t.pay")
    def pay() -> None:
        cluster.call_external(lambda: cluster.effect("paid", cents=5))

    cluster.register(pay)
    handle = cluster.submit(pay)
    handle.result()
    (paid,) = cluster.effects("paid")
    assert (paid.task, paid.attempt, paid.fence, paid.data) == (handle.id, 1, handle.info().fence, {"cents": 5})
    cluster.effect("seen", by="the test")
    assert cluster.effects("seen")[0].task == ""


def test_handler_must_use_call_external_method_to_control_the_simulated_cluster(cluster: Cluster) -> None:
    errors: list[str] = []

    @quorate.task("t.control_cluster")
    def control_cluster() -> None:
        for misuse in (lambda: cluster.run(1), cluster.heal, lambda: cluster.kill("a")):
            try:
                misuse()
            except WrongThreadError as error:
                errors.append(str(error))
        cluster.call_external(cluster.freeze, "a", for_s=0.5)

    cluster.register(control_cluster)
    cluster.submit(control_cluster).result()
    assert len(errors) == 3
    assert "inside a handler" in errors[0]
    assert "fault: a stopped" in cluster.transcript()


def test_thread_started_by_handler_cannot_use_simulation(cluster: Cluster) -> None:
    errors: list[BaseException] = []

    @quorate.task("t.thread")
    def threaded() -> None:
        context = quorate.current()

        def use() -> None:
            for misuse in (lambda: context.sleep(1), lambda: cluster.effect("x")):
                try:
                    misuse()
                except WrongThreadError as error:
                    errors.append(error)

        thread = threading.Thread(target=use)
        thread.start()
        thread.join()

    cluster.register(threaded)
    cluster.submit(threaded).result()
    assert len(errors) == 2
    assert cluster.effects() == []


def test_handler_in_busy_loop_is_stopped_and_reported_with_stack_trace(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lockstep, "STUCK_TIMEOUT_S", 0.3)
    before = set(threading.enumerate())

    @quorate.task("t.loop")
    def endless() -> None:
        n = 0
        while True:
            n += 1

    with Cluster(1) as cluster:
        cluster.register(endless)
        with pytest.raises(HandlerStuckError, match=r"(?s)t\.loop .*0\.3 real seconds.*in endless"):
            cluster.submit(endless).result()
    assert set(threading.enumerate()) <= before


def test_simulator_raises_once_and_moves_on_when_handler_blocks_its_real_thread(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(lockstep, "STUCK_TIMEOUT_S", 0.3)
    monkeypatch.setattr(lockstep, "STOP_TIMEOUT_S", 0.1)
    real, over = threading.Event(), threading.Event()

    @quorate.task("t.real")
    def waits() -> None:
        try:
            real.wait()
        finally:
            over.set()

    with Cluster(1) as cluster:
        cluster.register(waits)
        with pytest.raises(HandlerStuckError, match="in waits"):
            cluster.submit(waits).result()
    real.set()
    assert over.wait(30)


def test_closing_cluster_stops_all_handler_threads() -> None:
    before = set(threading.enumerate())

    @quorate.task("t.wait")
    def wait() -> None:
        quorate.current().sleep(1_000)

    @quorate.task("t.await")
    async def awaits() -> None:
        await asyncio.gather(asyncio.sleep(1_000), asyncio.sleep(1_000))

    with Cluster(1) as cluster:
        cluster.register(wait, awaits)
        for _ in range(3):
            cluster.submit(wait)
            cluster.submit(awaits)
        cluster.run(1)
        assert len(set(threading.enumerate()) - before) == 6
        cluster.kill("a")
    assert set(threading.enumerate()) <= before
