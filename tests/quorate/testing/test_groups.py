"""Groups in a simulated cluster: the same words, checks and outcomes as of a real one, in virtual time."""

import pytest

import quorate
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
    mine = []
    for item in quorate.current().work_items():
        quorate.current().sleep(0.2)
        mine.append(item)
    return mine


@pytest.fixture
def ready(cluster: Cluster) -> Cluster:
    cluster.register(note, refuse, undo, work_through)
    return cluster


def test_steps_run_in_turn_and_the_group_is_done(ready: Cluster) -> None:
    handle = ready.groups.sequential([note.request("one"), note.request("two")], name="both")
    info = handle.wait()
    assert (info.outcome, info.name, info.members) == ("done", "both", 2)
    assert [member.state for member in handle.members()] == ["succeeded", "succeeded"]


def test_a_saga_that_fails_is_undone_with_what_its_steps_returned(ready: Cluster) -> None:
    undone_by = {"handler": "groups.undo", "args": [{"$result": "first"}]}
    handle = ready.groups.saga(
        [quorate.step(note.request("done"), compensate=undone_by, ref="first"), refuse.request()]
    )
    assert handle.wait().outcome == "undone"
    assert [member.undo for member in handle.members() if member.ref == "first"] == ["undone"]


def test_the_same_key_is_the_same_group_and_with_other_contents_refused(ready: Cluster) -> None:
    first = ready.groups.parallel([note.request("one")], key="k")
    assert ready.groups.parallel([note.request("one")], key="k").id == first.id
    with pytest.raises(RequestRejectedError, match="other contents"):
        ready.groups.parallel([note.request("two")], key="k")


@pytest.mark.parametrize(
    ("group", "named"),
    [
        ({"mode": "sequential"}, "steps"),
        ({"mode": "saga", "steps": [{"handler": "nobody.has.it"}]}, r"steps\[0\].handler"),
        ({"mode": "parallel", "tasks": [{"handler": "groups.refuse"}], "config": "fast"}, "config"),
        ({"mode": "parallel", "tasks": [{"handler": "groups.refuse"}], "colour": "red"}, "colour"),
    ],
)
def test_what_is_refused_names_the_field_as_over_http(ready: Cluster, group: dict[str, object], named: str) -> None:
    with pytest.raises(RequestRejectedError) as refused:
        ready.groups.submit(group)
    assert refused.match(named)


def test_waiting_ends_with_its_time(ready: Cluster) -> None:
    handle = ready.groups.parallel([{"handler": "groups.note", "args": ["x"], "held": True}])
    began = ready.now
    with pytest.raises(TimeoutError, match="it is running"):
        handle.wait(timeout=5)
    assert ready.now - began == pytest.approx(5, abs=0.5)


def test_a_group_that_nobody_knows_is_not_found(ready: Cluster) -> None:
    ready.run(1)
    with pytest.raises(NotFoundError, match="no running peer knows"):
        ready.groups.get("01ARZ3NDEKTSV4RRFFQ69G5FAV")


def test_workers_share_the_items_of_a_bag_and_a_killed_peers_item_goes_to_another(ready: Cluster) -> None:
    handle = ready.groups.worker_pool(work_through.request(), range(40), workers=3)
    ready.run(2.0)
    ready.kill("b")
    assert handle.wait(120.0).outcome == "done"
    info = handle.info()
    assert info.bag == {"items": 40, "done": 40}


def test_items_stream_through_stages(ready: Cluster) -> None:
    handle = ready.groups.pipelined(["x", "y"], ["groups.note", "groups.note"])
    assert handle.wait().outcome == "done"
    assert [member.state for member in handle.members()] == ["succeeded"] * 4
