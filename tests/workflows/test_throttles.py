"""Throttles on workflows: who holds a key, in which order the others start, and which waits are deadlocks."""

import asyncio
import contextlib
import sys
from typing import Any

import pytest

import quorate
from quorate import patterns
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive

events: list[str] = []
broken: set[str] = set()
go = quorate.Signal("go", bool)


def limit(key: str = "web", running: int = 1) -> dict[str, Any]:
    return {"key": key, "running": running}


@quorate.step
def begin(text: str, seconds: float = 0) -> None: ...


@begin.compensation
@quorate.task("throttles.note", retry=quorate.Retry(max=0))
def note(text: str, seconds: float = 0) -> str:
    if text in broken:
        raise ConnectionError(text)
    quorate.current().sleep(seconds)
    events.append(text)
    return text


@quorate.workflow("throttles.deploy")
def deploy(name: str, restarts: int = 0) -> str:
    note(f"begin {name}")
    quorate.sleep(60)
    if restarts:
        quorate.restart(name, restarts - 1)
    return note(f"end {name}")


@quorate.workflow("throttles.gate")
def gate() -> None:
    with quorate.saga():
        begin("undone", 2)
        go.get()


@quorate.workflow("throttles.supervise")
def supervise(ending: str) -> None:
    if not ending:
        return
    child = gate.submit()
    go.get()
    if ending == "fail":
        raise quorate.Fail("broken")
    child.cancel()
    if ending == "restart":
        quorate.restart("")


@quorate.workflow("throttles.descend")
def descend(throttles: list[Any]) -> str:
    """Call a chain of descendants, each with the next of the throttles."""
    quorate.sleep(1)
    if not throttles:
        return "done"
    try:
        return descend.options(throttle=throttles[0])(throttles[1:])
    except quorate.ThrottleDeadlockError:
        return "deadlock"


@quorate.workflow("throttles.descend_async")
async def descend_async(throttles: list[Any]) -> str:
    await asyncio.sleep(1)
    if not throttles:
        return "done"
    try:
        return await descend_async.options(throttle=throttles[0])(throttles[1:])
    except quorate.ThrottleDeadlockError:
        return "deadlock"


@pytest.fixture(autouse=True)
def prepare(cluster: Cluster) -> None:
    events.clear()
    broken.clear()
    cluster.register(sys.modules[__name__])


def queue_next() -> quorate.Handle[str]:
    return note.options(throttle=limit()).submit("next")


def run_holder(cluster: Cluster, workflow: Any) -> Any:
    cluster.register(workflow)
    return workflow.options(throttle=limit()).submit().result()


def test_workflows_from_any_peer_run_one_at_a_time_in_submission_order(cluster: Cluster) -> None:
    handles = [cluster.via(peer).submit(deploy.options(throttle=limit()), peer) for peer in "cab"]
    cluster.run(30)
    cluster.lose_power(*cluster.peers, for_s=1)
    assert [handle.result() for handle in handles] == ["end c", "end a", "end b"]
    assert events == ["begin c", "end c", "begin a", "end a", "begin b", "end b"]


def test_deadline_does_not_let_a_workflow_overtake() -> None:
    for name in "ab":
        deploy.options(throttle=limit()).submit(name)
    deploy.options(throttle=limit(), deadline=1).submit("c").result()
    assert events[::2] == ["begin a", "begin b", "begin c"]


def test_restart_keeps_the_key_although_an_urgent_task_waits(cluster: Cluster) -> None:
    deploy.options(throttle=limit()).submit("a", restarts=1)
    cluster.run(1)
    note.options(throttle=limit(), priority=9).submit("next").result()
    assert events == ["begin a", "begin a", "end a", "next"]


def test_rate_limit_counts_neither_wake_ups_nor_restarts(cluster: Cluster) -> None:
    limited = deploy.options(throttle={"starts": 2, "per": 3_600})
    for name in "ab":
        limited.submit(name, restarts=1).result(timeout=130)
    third = limited.submit("c")
    cluster.run(3_000)
    assert third.info().reason == "throttled"
    assert third.result() == "end c"


def test_held_workflow_keeps_the_key_and_is_named_as_its_holder(cluster: Cluster) -> None:
    broken.add("undone")
    holder, waiter = gate.options(throttle=limit()).submit(), queue_next()
    cluster.run(1)
    holder.cancel()
    cluster.run(60)
    why = cluster.why(waiter.id)
    assert why.blocked_by is not None
    assert (holder.info().state, list(why.blocked_by.holders)) == ("held", [holder.id])
    assert f"Workflow {holder.id} (throttles.gate) holds the throttle." in why.explanation
    broken.clear()
    cluster.ready(holder.id)
    waiter.result()
    assert events == ["undone", "next"]


@pytest.mark.parametrize("ending", ["cancel", "force", "fail", "return", "restart"])
def test_key_is_held_until_the_cancelled_children_have_stopped(cluster: Cluster, ending: str) -> None:
    holder, waiter = supervise.options(throttle=limit()).submit(ending), queue_next()
    cluster.run(1)
    if ending in ("cancel", "force"):
        holder.cancel(force=ending == "force")
    else:
        holder.signal(go, True)
    cluster.run(1)
    assert f"Task {holder.id} has ended, but holds the throttle" in cluster.why(waiter.id).explanation
    waiter.result()
    assert events == ["undone", "next"]


def test_queued_workflow_keeps_its_signals_and_can_be_cancelled() -> None:
    first, second, third = (gate.options(throttle=limit()).submit() for _ in range(3))
    third.signal(go, True)
    second.signal(go, True)
    second.cancel()
    assert (second.info().state, third.info().reason) == ("cancelled", "throttled")
    first.signal(go, True)
    third.result()
    assert not events


def test_retried_workflow_joins_the_end_of_the_queue(cluster: Cluster) -> None:
    broken.add("end a")
    first, *_ = [deploy.options(throttle=limit()).submit(name) for name in "abc"]
    assert first.exception() is not None
    broken.clear()
    cluster.retry(first.id)
    first.result()
    assert events == ["begin a", "begin b", "end b", "begin c", "end c", "end a"]


def test_next_run_for_an_unread_signal_joins_the_end_of_the_queue(cluster: Cluster) -> None:
    @quorate.workflow("throttles.reader", throttle=limit())
    def reader() -> None:
        note(f"read {go.get()}", 1)

    cluster.register(reader)
    for value in (True, False):
        reader.options(unique_key="only").signal_with_start(go, value)
    deploy.options(throttle=limit()).submit("a")
    cluster.run(70)
    assert events == ["read True", "begin a", "end a", "read False"]


def test_ready_made_workflow_holds_its_key() -> None:
    patterns.sequential([note.request("a", 1), note.request("b", 1)]).options(throttle=limit()).submit()
    queue_next().result()
    assert events == ["a", "b", "next"]


def test_task_config_limits_started_workflows(cluster: Cluster) -> None:
    cluster.configs.set("serial", max_parallel=1)
    quorate.gather([deploy.options(config="serial").submit(name) for name in "ab"])
    assert events == ["begin a", "end a", "begin b", "end b"]


def test_scheduled_runs_wait_for_their_key(cluster: Cluster) -> None:
    request = deploy.options(throttle=limit()).request("a", restarts=1)
    cluster.schedules.set("often", "* * * * *", request, overlap="allow")
    cluster.run_until(lambda: len(events) >= 6, 600)
    cluster.schedules.delete("often")
    assert events[:6] == ["begin a", "begin a", "end a"] * 2


def test_newly_declared_throttle_counts_started_workflows_without_delaying_them(cluster: Cluster) -> None:
    def body() -> None:
        quorate.sleep(60)
        quorate.sleep(60)
        note("ended")

    cluster.register(quorate.workflow("throttles.changed")(body))
    for _ in range(2):
        cluster.submit("throttles.changed")
    cluster.run(1)
    cluster.deploy(quorate.workflow("throttles.changed", throttle=limit())(body))
    cluster.run(70)
    queue_next().result(timeout=60)
    assert events == ["ended", "ended", "next"]


A, B, PAIR = limit("a"), limit("b"), limit("pair", 2)


@pytest.mark.parametrize("workflow", [descend, descend_async])
@pytest.mark.parametrize(
    ("chains", "results"),
    [
        pytest.param([[A, A]], ["deadlock"], id="child"),
        pytest.param([[A, None, B, A]], ["deadlock"], id="descendant"),
        pytest.param([[PAIR, PAIR]], ["done"], id="free slot"),
        pytest.param([[PAIR, PAIR, PAIR]], ["deadlock"], id="two holders in one chain"),
        pytest.param([[PAIR, PAIR], [PAIR, None, PAIR]], ["done", "deadlock"], id="all holders wait"),
        pytest.param([[PAIR, PAIR], [PAIR, None, None]], ["done", "done"], id="one holder can end"),
        pytest.param([[A, B], [B, None, A]], ["done", "deadlock"], id="two keys"),
        pytest.param([[A, None, A], [B, A]], ["deadlock", "done"], id="behind a deadlock"),
    ],
)
def test_only_the_newest_call_in_a_cycle_fails(workflow: Any, chains: list[Any], results: list[str]) -> None:
    assert quorate.gather([workflow.options(throttle=chain[0]).submit(chain[1:]) for chain in chains]) == results


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_deadlock_is_reported_after_any_crash() -> None:
    assert descend.options(throttle=A).submit([None, A]).result() == "deadlock"


def test_child_that_is_no_longer_awaited_does_not_hide_a_deadlock(cluster: Cluster) -> None:
    @quorate.workflow("throttles.holder")
    def holder() -> None:
        next(quorate.as_completed([gate.submit(), note.submit("winner")]))
        next(quorate.as_completed([queue_next()])).result()

    with pytest.raises(quorate.ThrottleDeadlockError, match=r"throttles\.note can never start.*'web'") as caught:
        run_holder(cluster, holder)
    assert isinstance(caught.value, quorate.TaskFailedError)


@pytest.mark.parametrize("way_out", ["no wait", "timeout", "signal", "race"])
def test_child_with_the_same_key_runs_after_a_parent_that_can_finish(cluster: Cluster, way_out: str) -> None:
    @quorate.workflow("throttles.holder", throttle=limit())
    def holder() -> str:
        child = queue_next()
        if way_out == "no wait":
            note("other", 1)
        elif way_out == "timeout":
            with contextlib.suppress(TimeoutError):
                child.result(timeout=5)
        else:
            rivals: list[Any] = [child, go if way_out == "signal" else note.submit("other", 1)]
            next(quorate.as_completed(rivals))
        return child.id

    cluster.register(holder)
    handle = holder.submit()
    if way_out == "signal":
        cluster.run(5)
        handle.signal(go, True)
    assert cluster.task(handle.result()).result() == "next"


def test_cleanup_that_needs_the_key_of_its_ended_parent_gets_the_error(cluster: Cluster) -> None:
    @quorate.workflow("throttles.inner")
    def inner() -> None:
        try:
            go.get()
        finally:
            with contextlib.suppress(quorate.ThrottleDeadlockError):
                queue_next().result()
            note("cleaned up")

    @quorate.workflow("throttles.holder")
    def holder() -> None:
        inner.submit().result(timeout=5)

    cluster.register(inner)
    with pytest.raises(TimeoutError):
        run_holder(cluster, holder)
    queue_next().result()
    assert events == ["cleaned up", "next"]


@pytest.mark.slow
@pytest.mark.parametrize("before", [None, limit(running=9)], ids=["added", "lowered"])
def test_deployed_throttle_fails_only_the_recursive_workflows_submitted_later(cluster: Cluster, before: Any) -> None:
    def define(throttle: Any) -> Any:
        @quorate.workflow("throttles.recursive", throttle=throttle)
        def recursive(depth: int) -> int:
            quorate.sleep(60)
            return 1 + recursive(depth - 1) if depth else 0

        return recursive

    cluster.register(define(before))
    earlier = [cluster.submit("throttles.recursive", 3) for _ in range(2)]
    cluster.run(90)
    cluster.deploy(define(limit()))
    later = cluster.submit("throttles.recursive", 1)
    assert quorate.gather(earlier) == [3, 3]
    assert isinstance(later.exception(), quorate.ThrottleDeadlockError)
    assert queue_next().result() == "next"


def test_throttle_deployed_on_a_child_task_does_not_fail_the_holder_of_its_key(cluster: Cluster) -> None:
    holder = deploy.options(throttle=limit()).submit("a")
    cluster.run(1)
    cluster.deploy(quorate.task("throttles.note", throttle=limit())(note.handler.function))
    assert holder.result() == "end a"
    assert queue_next().result() == "next"


def test_throttle_deployed_on_a_recorded_call_does_not_apply_to_it(cluster: Cluster) -> None:
    def define(**options: Any) -> Any:
        @quorate.workflow("throttles.holder", throttle=limit())
        def holder() -> str:
            return note.options(delay=60, **options)("recorded")

        cluster.deploy(holder)
        return holder

    handle = define().submit()
    cluster.run(5)
    define(throttle=limit())
    assert handle.result() == "recorded"
