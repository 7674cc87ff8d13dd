"""Handlers and workflows that submit more tasks than one commit holds, or that exceed a limit."""

import contextlib
from typing import Any

import pytest

import quorate
from quorate.consensus.fsm import housekeeping
from quorate.netsim.world import peer_config
from quorate.node.handlers import effects
from quorate.testing import Cluster

RETRY = quorate.Retry(max=3, schedule=(1,))
BATCH = 10


@quorate.task("many.visit")
def visit(number: Any) -> Any:
    return number


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = peer_config.PeerSettings  # type: ignore[attr-defined]
    monkeypatch.setattr(peer_config, "PeerSettings", lambda **given: settings(**given | {"atomic_tasks": BATCH}))
    monkeypatch.setattr(housekeeping, "BUDGET", 2)


def list_numbers(cluster: Cluster, parent: str) -> list[int]:
    return sorted(task.args["number"] for task in cluster.tasks(parent=parent))


def test_all_tasks_exist_with_their_parent_when_it_succeeds(cluster: Cluster) -> None:
    @quorate.task("many.all")
    def visit_all() -> None:
        for number in range(35):
            visit.submit(number)

    cluster.register(visit, visit_all)
    handle = visit_all.submit()
    handle.result()
    assert list_numbers(cluster, handle.id) == list(range(35))
    assert (cluster.count(parent=handle.id), cluster.count(), cluster.count(state="failed")) == (35, 36, 0)


def test_handler_that_raises_creates_none_of_its_tasks(cluster: Cluster) -> None:
    @quorate.task("many.all")
    def visit_all() -> None:
        for number in range(35):
            visit.submit(number)
        raise ConnectionError

    cluster.register(visit, visit_all)
    assert visit_all.submit().exception() is not None
    assert cluster.count(handler=visit.name) == 0


def test_task_receives_the_result_of_a_duplicate_in_an_earlier_batch(cluster: Cluster) -> None:
    @quorate.task("many.all")
    def visit_all() -> str:
        visit.options(key="first").submit(7)
        duplicate = visit.options(key="first").submit(7)
        for number in range(25):
            visit.submit(number)
        return visit.submit(duplicate).id

    cluster.register(visit, visit_all)
    assert cluster.task(visit_all.submit().result()).result() == 7


@pytest.mark.parametrize("second_start", [0, 100], ids=["same_tasks", "other_tasks"])
def test_retry_after_a_rejected_batch_creates_only_its_own_tasks(cluster: Cluster, second_start: int) -> None:
    @quorate.task("many.all", retry=RETRY)
    def visit_all() -> None:
        is_first = quorate.current().attempt == 1
        for number in range(35):
            after = ["01ARZ3NDEKTSV4RRFFQ69G5FAV"] if is_first and number == 25 else []
            visit.options(after=after).submit(number if is_first else second_start + number)

    cluster.register(visit, visit_all)
    handle = visit_all.submit()
    handle.result()
    assert list_numbers(cluster, handle.id) == list(range(second_start, second_start + 35))


def test_rejected_batch_fails_the_task_and_creates_none_of_the_earlier_batches(cluster: Cluster) -> None:
    @quorate.task("many.all")
    def visit_all() -> None:
        for number in range(35):
            visit.options(after=["01ARZ3NDEKTSV4RRFFQ69G5FAV"] if number == 25 else []).submit(number)

    cluster.register(visit, visit_all)
    assert "unknown_dependency" in str(visit_all.submit().exception())
    cluster.run(60)
    assert cluster.count(handler=visit.name) == 0


@pytest.mark.parametrize("quota", [{"live": 25}, {"rate": 1, "burst": 25}], ids=["live", "rate"])
def test_batches_that_together_exceed_a_quota_fail_the_task_without_a_retry(cluster: Cluster, quota: Any) -> None:
    @quorate.task("many.all", retry=RETRY)
    def visit_all() -> None:
        for number in range(35):
            visit.submit(number)

    cluster.register(visit, visit_all)
    cluster.namespaces.set("default", **quota)
    handle = visit_all.submit()
    assert "30 tasks exceed" in str(handle.exception())
    assert (handle.info().attempt, cluster.count(handler=visit.name)) == (1, 0)


@pytest.mark.parametrize("action", ["read", "cancel", "depend"])
def test_last_task_can_be_used_as_soon_as_its_parent_has_succeeded(cluster: Cluster, action: str) -> None:
    @quorate.task("many.all")
    def visit_all() -> str:
        return [visit.options(delay=60).submit(number) for number in range(60)][-1].id

    cluster.register(visit, visit_all)
    last = visit.handle(visit_all.submit().result())
    if action == "cancel":
        last.cancel()
        assert last.info().state == "cancelled"
    else:
        assert (last if action == "read" else visit.submit(last)).result() == 59


def test_signal_with_start_commits_with_the_batches(cluster: Cluster) -> None:
    ping = quorate.Signal("ping", int)

    @quorate.workflow("many.flow")
    def flow() -> int:
        return ping.get()

    @quorate.task("many.all")
    def visit_all() -> str:
        receiver = flow.options(unique_key="one").signal_with_start(ping, 7)
        for number in range(25):
            visit.submit(number)
        return receiver.id

    cluster.register(visit, flow, visit_all)
    assert cluster.task(visit_all.submit().result()).result() == 7
    assert cluster.count(handler=visit.name) == 25


@pytest.mark.parametrize("catches", [False, True])
@pytest.mark.parametrize("limit", ["tasks", "bytes", "writes", "events"])
def test_exceeded_limit_fails_the_task_without_a_retry(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, limit: str, catches: bool
) -> None:
    constants = {"tasks": "STAGED_TASKS_MAX", "bytes": "STAGED_TASKS_MAX_BYTES", "writes": "ATOMIC_MAX"}
    monkeypatch.setattr(effects, constants.get(limit, "EVENTS_MAX"), 5)

    @quorate.task("many.all", retry=RETRY)
    def visit_all() -> None:
        for number in range(8):
            with contextlib.suppress(*[Exception] * catches):
                visit.submit(number)
                quorate.current().event("visited")

    cluster.register(visit, visit_all)
    handle = visit_all.submit()
    assert "InvalidEffectError" in str(handle.exception())
    assert (handle.info().attempt, cluster.count(handler=visit.name)) == (1, 0)


def test_step_that_catches_the_error_of_its_limit_fails(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(effects, "ATOMIC_MAX", 5)

    @quorate.step
    def visit_all() -> None:
        for number in range(8):
            with contextlib.suppress(Exception):
                visit.submit(number)

    @quorate.workflow("many.flow")
    def flow() -> None:
        visit_all()

    cluster.register(visit, flow)
    assert "at most 5 tasks; submit them from an ordinary task" in str(flow.submit().exception())


@pytest.mark.parametrize("declare", [quorate.task, quorate.workflow])
def test_caught_error_for_arguments_that_are_too_large_fails_the_caller(cluster: Cluster, declare: Any) -> None:
    def visit_all() -> None:
        with contextlib.suppress(Exception):
            visit.submit(bytes(65 * 1024 * 1024)).result()

    cluster.register(visit, declare("many.all")(visit_all))
    assert "limits.args_bytes" in str(cluster.submit("many.all").exception())


@pytest.mark.parametrize("is_detached", [False, True])
def test_workflow_fails_if_it_ignores_a_child_that_was_not_created(cluster: Cluster, is_detached: bool) -> None:
    @quorate.workflow("many.flow")
    def flow() -> None:
        context = quorate.current()
        (context.submit_detached if is_detached else context.submit)(visit.options(priority=999), 1)

    cluster.register(visit, flow)
    assert "was not created: priority" in str(flow.submit().exception())
