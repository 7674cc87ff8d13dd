"""Schedules whose runs are workflows: a run starts only after the earlier one has ended completely."""

from collections.abc import Iterator
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster, WaitLimitError

pytestmark = pytest.mark.exhaustive

events: list[str] = []
broken: set[str] = set()
never = quorate.Signal("never", bool)


@pytest.fixture(autouse=True)
def reset() -> Iterator[None]:
    yield
    events.clear()
    broken.clear()


@quorate.step("runs.reserve")
def reserve(duration_s: float) -> None:
    events.append("reserved")


@reserve.compensation
@quorate.task("runs.release", retry=quorate.Retry(max=0))
def release(duration_s: float) -> None:
    if "release" in broken:
        raise ConnectionError("the warehouse is down")
    quorate.current().sleep(duration_s)
    events.append("released")


@quorate.workflow("runs.booking")
def booking(cleanup_s: float) -> None:
    with quorate.saga():
        reserve(cleanup_s)
        never.get()


@quorate.workflow("runs.outer")
def outer(cleanup_s: float) -> None:
    booking(cleanup_s)


def start_first_run(cluster: Cluster, request: dict[str, object], overlap: str) -> str:
    """Create a schedule that fires every minute, and return the ID of its first run shortly after it has started."""
    cluster.register(booking, outer, release)
    cluster.schedules.set("nightly", "* * * * *", request, overlap=overlap)
    cluster.run(65 - cluster.wall_time.second)
    (run,) = cluster.schedules.get("nightly").live
    return run


@pytest.mark.parametrize("workflow", [booking, outer])
def test_replacing_run_starts_after_the_compensation(cluster: Cluster, workflow: Any) -> None:
    start_first_run(cluster, workflow.request(20), "replace")
    cluster.run(60)
    assert (events, cluster.schedules.get("nightly").waiting) == (["reserved"], 1)
    cluster.run(30)
    assert events == ["reserved", "released", "reserved"]
    cluster.schedules.delete("nightly")


def test_only_the_latest_occurrence_follows_a_long_compensation(cluster: Cluster) -> None:
    start_first_run(cluster, booking.request(150), "replace")
    cluster.run(180)
    latest = cluster.schedules.get("nightly").last
    cluster.run(40)
    schedule = cluster.schedules.get("nightly")
    assert events == ["reserved", "released", "reserved"]
    assert (schedule.fired, schedule.skipped, schedule.waiting) == (2, 2, 0)
    assert cluster.task(schedule.live[0]).info().occurrence == latest
    cluster.schedules.delete("nightly")


def test_replacing_run_waits_for_a_held_compensation(cluster: Cluster) -> None:
    first = start_first_run(cluster, booking.request(1), "replace")
    broken.add("release")
    cluster.run(180)
    assert (events, cluster.task(first).state) == (["reserved"], "held")
    broken.clear()
    cluster.ready(first)
    cluster.run(10)
    assert events == ["reserved", "released", "reserved"]
    cluster.schedules.delete("nightly")


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
def test_next_run_waits_for_the_children_of_a_run_that_was_ended_by_force(cluster: Cluster, overlap: str) -> None:
    first = start_first_run(cluster, outer.request(80), overlap)
    cluster.task(first).cancel(force=True)
    cluster.run(70)
    assert events == ["reserved"]
    cluster.run(48)
    assert events[:3] == ["reserved", "released", "reserved"]
    cluster.schedules.delete("nightly")


def test_manual_run_of_a_paused_schedule_follows_the_run_that_it_replaces(cluster: Cluster) -> None:
    start_first_run(cluster, booking.request(5), "replace")
    cluster.schedules.pause("nightly")
    assert cluster.schedules.trigger("nightly") is None
    cluster.run(10)
    assert events == ["reserved", "released", "reserved"]


@quorate.workflow("runs.trip")
def trip(cleanup_s: float) -> None:
    outer(cleanup_s)


@pytest.mark.parametrize("overlap", ["skip", "queue", "replace"])
@pytest.mark.parametrize("is_forced", [False, True])
def test_held_descendant_is_named_as_the_problem_of_the_schedule(
    cluster: Cluster, overlap: str, is_forced: bool
) -> None:
    cluster.register(trip)
    first = start_first_run(cluster, trip.request(1), overlap)
    (inner,) = cluster.tasks(handler=booking.name)
    assert cluster.schedules.get("nightly").problem is None
    broken.add("release")
    cluster.task(first).cancel(force=is_forced)
    cluster.run(70)
    held = f"task {inner.id} (runs.booking), which is held (needs_intervention)"
    assert cluster.schedules.get("nightly").problem == f"its run {first} waits for {held}"
    why = cluster.why(first)
    assert [task.id for task in why.held_descendants] == [inner.id]
    assert f"{inner.id} (runs.booking) is held" in why.explanation
    broken.clear()
    cluster.ready(inner.id)
    cluster.run(5)
    assert cluster.schedules.get("nightly").problem is None
    cluster.schedules.delete("nightly")


@quorate.workflow("runs.approval")
def approval() -> None:
    release.options(held=True).submit(0).result()


def test_wait_that_cannot_end_names_a_held_task(cluster: Cluster) -> None:
    cluster.register(approval, release)
    with pytest.raises(WaitLimitError, match=r"Its descendant runs.release \(\w+\) was submitted as held"):
        approval.submit().result()
