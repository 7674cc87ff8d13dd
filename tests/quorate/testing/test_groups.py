"""Tests for task groups in a simulated cluster."""

import pytest

import quorate
from quorate.api.groups import WorkQueueInfo
from quorate.errors import NotFoundError, RequestRejectedError
from quorate.testing import Cluster


@quorate.task("groups.note")
def note(word: str) -> str:
    return word


@quorate.task("groups.refuse")
def refuse() -> None:
    raise quorate.Fail("never", code="NEVER")


@quorate.task("groups.undo")
def undo(word: str | None) -> None:
    assert word == "done"


@quorate.task("groups.work", timeout=20)
def work_through() -> list[int]:
    processed = []
    for item in quorate.current().work_items():
        quorate.current().sleep(0.2)
        processed.append(item)
    return processed


@pytest.fixture
def ready(cluster: Cluster) -> Cluster:
    cluster.register(note, refuse, undo, work_through)
    return cluster


def test_sequential_group_runs_all_steps(ready: Cluster) -> None:
    handle = ready.groups.sequential([note.request("one"), note.request("two")], name="both")
    info = handle.wait()
    assert (info.outcome, info.name, info.members) == ("done", "both", 2)
    assert [member.state for member in handle.members()] == ["succeeded", "succeeded"]


def test_failed_saga_passes_step_results_to_compensations(ready: Cluster) -> None:
    compensation = {"handler": "groups.undo", "args": [{"$result": "first"}]}
    handle = ready.groups.saga(
        [quorate.step(note.request("done"), compensate=compensation, ref="first"), refuse.request()]
    )
    assert handle.wait().outcome == "compensated"
    assert [member.compensation_state for member in handle.members() if member.ref == "first"] == ["compensated"]


def test_group_idempotency_key_deduplicates_and_rejects_different_body(ready: Cluster) -> None:
    first = ready.groups.parallel([note.request("one")], key="k")
    assert ready.groups.parallel([note.request("one")], key="k").id == first.id
    with pytest.raises(RequestRejectedError, match="different body"):
        ready.groups.parallel([note.request("two")], key="k")


@pytest.mark.parametrize(
    ("group", "field"),
    [
        ({"mode": "sequential"}, "steps"),
        ({"mode": "saga", "steps": [{"handler": "nobody.has.it"}]}, r"steps\[0\].handler"),
        ({"mode": "parallel", "tasks": [{"handler": "groups.refuse"}], "config": "fast"}, "config"),
        ({"mode": "parallel", "tasks": [{"handler": "groups.refuse"}], "colour": "red"}, "colour"),
    ],
)
def test_rejection_names_invalid_field(ready: Cluster, group: dict[str, object], field: str) -> None:
    with pytest.raises(RequestRejectedError) as raised:
        ready.groups.submit(group)
    assert raised.match(field)


def test_wait_times_out_in_virtual_time(ready: Cluster) -> None:
    handle = ready.groups.parallel([{"handler": "groups.note", "args": ["x"], "held": True}])
    started = ready.now
    with pytest.raises(TimeoutError, match="it is running"):
        handle.wait(timeout=5)
    assert ready.now - started == pytest.approx(5, abs=0.5)


def test_missing_group_raises_not_found(ready: Cluster) -> None:
    ready.run(1)
    with pytest.raises(NotFoundError, match=r"group .* not found"):
        ready.groups.get("01ARZ3NDEKTSV4RRFFQ69G5FAV")


def test_worker_pool_finishes_all_items_after_peer_crash(ready: Cluster) -> None:
    handle = ready.groups.worker_pool(work_through.request(), range(40), workers=3)
    ready.run(2.0)
    ready.kill("b")
    assert handle.wait(120.0).outcome == "done"
    info = handle.info()
    assert info.work_queue == WorkQueueInfo(items=40, done=40)


def test_pipelined_group_runs_every_item_through_every_stage(ready: Cluster) -> None:
    handle = ready.groups.pipelined(["x", "y"], ["groups.note", "groups.note"])
    assert handle.wait().outcome == "done"
    assert [member.state for member in handle.members()] == ["succeeded"] * 4
