"""A manual retry keeps to the limits that apply now, and is not defeated by those that have passed or changed."""

import asyncio
from datetime import timedelta
from typing import Any

import pytest

import quorate
from quorate.testing import Cluster


class Service:
    """A service that is down at first, and then counts its concurrent calls."""

    def __init__(self) -> None:
        self.is_up = False
        self.active = self.peak = self.completed = 0

    async def call(self, duration_s: float) -> None:
        if not self.is_up:
            raise ConnectionError
        self.active += 1
        self.peak = max(self.peak, self.active)
        try:
            await asyncio.sleep(duration_s)
            self.completed += 1
        finally:
            self.active -= 1


def fail_three_runs(cluster: Cluster, overlap: Any, *, is_saga: bool) -> Service:
    service = Service()

    @quorate.task("sync")
    async def sync() -> None:
        await service.call(20)

    @sync.compensation
    @quorate.task("undo")
    def undo() -> None: ...

    @quorate.workflow("saga", expires=10)
    def saga() -> None:
        with quorate.saga():
            sync.submit().result()

    cluster.register(sync, undo, saga)
    cluster.schedules.set("yearly", "0 0 1 7 *", (saga if is_saga else sync).request(), overlap=overlap)
    for _ in range(3):
        run = cluster.schedules.trigger("yearly")
        assert run is not None
        assert run.exception() is not None
    service.is_up = True
    return service


@pytest.mark.parametrize("is_saga", [False, True])
@pytest.mark.parametrize(("overlap", "peak"), [("skip", 1), ("queue", 1), ("replace", 1), ("allow", 4)])
def test_retried_runs_overlap_only_if_their_schedule_allows_it(
    cluster: Cluster, overlap: str, peak: int, is_saga: bool
) -> None:
    service = fail_three_runs(cluster, overlap, is_saga=is_saga)
    cluster.schedules.trigger("yearly")
    assert cluster.bulk.retry(open_failures=True).done == 3
    cluster.run(100)
    assert (service.peak, service.completed) == (peak, 4)


def test_new_run_replaces_a_running_retry_but_not_the_waiting_ones(cluster: Cluster) -> None:
    service = fail_three_runs(cluster, "replace", is_saga=False)
    cluster.bulk.retry(open_failures=True)
    cluster.run(5)
    assert [task.reason for task in cluster.tasks(state="ready")] == ["overlap", "overlap"]
    cluster.schedules.trigger("yearly")
    cluster.run(100)
    assert (service.peak, service.completed) == (1, 3)


def test_retried_runs_take_turns_after_a_restart_and_the_deletion_of_their_schedule(cluster: Cluster) -> None:
    service = fail_three_runs(cluster, "skip", is_saga=False)
    cluster.bulk.retry(open_failures=True)
    cluster.schedules.delete("yearly")
    cluster.kill(*cluster.peers, for_s=1)
    cluster.run(200)
    assert (service.peak, service.completed) == (1, 3)


def deploy_report(cluster: Cluster, caller: str, **limits: Any) -> Any:
    """Deploy a report that takes 20 seconds, and return the handler through which `caller` runs it."""

    @quorate.task("report", **limits)
    async def report() -> None:
        await asyncio.sleep(20)

    @quorate.task("undo")
    def undo() -> None: ...

    @quorate.workflow("call")
    def call() -> None:
        report.submit().result()

    @quorate.step
    async def write() -> None:
        await asyncio.sleep(20)

    write.compensation(undo)

    @quorate.workflow("saga", **limits)
    async def saga() -> None:
        async with quorate.saga():
            await write()

    cluster.deploy(report, undo, call, saga)
    return {"client": report, "workflow": call, "saga": saga}[caller]


@pytest.mark.parametrize("limit", ["timeout", "total_timeout"])
@pytest.mark.parametrize("caller", ["client", "workflow", "saga"])
def test_retry_has_the_timeout_that_a_deploy_has_raised(cluster: Cluster, caller: str, limit: str) -> None:
    assert deploy_report(cluster, caller, **{limit: 5}).submit().exception() is not None
    deploy_report(cluster, caller, **{limit: 60})
    assert cluster.bulk.retry(open_failures=True).done == 1
    cluster.run(100)
    assert not cluster.diagnostics.open_failures().groups


@pytest.mark.parametrize("limit", ["timeout", "total_timeout"])
def test_retry_keeps_the_timeout_that_the_caller_has_chosen(cluster: Cluster, limit: str) -> None:
    handle = deploy_report(cluster, "client", **{limit: 60}).options(**{limit: 5}).submit()
    assert handle.exception() is not None
    deploy_report(cluster, "client", **{limit: 90})
    handle.retry()
    assert handle.exception() is not None


@pytest.mark.parametrize("is_declared", [True, False])
def test_retry_does_not_restore_the_earlier_limit_of_a_throttle(cluster: Cluster, is_declared: bool) -> None:
    service = Service()

    def deploy(running: int) -> Any:
        limit: dict[str, Any] = {"throttle": {"key": "service", "running": running}}

        @quorate.task("sync", **(limit if is_declared else {}))
        async def sync() -> None:
            await service.call(20)

        cluster.deploy(sync)
        return sync if is_declared else sync.options(**limit)

    assert deploy(50).submit().exception() is not None
    service.is_up = True
    limited = deploy(1)
    limited.submit()
    limited.submit()
    cluster.bulk.retry(open_failures=True)
    cluster.run(100)
    assert (service.peak, service.completed) == (1, 3)


@pytest.mark.parametrize("is_purged", [False, True])
@pytest.mark.parametrize("limit", ["deadline", "expires"])
def test_repeated_call_loses_a_time_limit_that_has_passed(cluster: Cluster, limit: str, is_purged: bool) -> None:
    service = Service()

    @quorate.task("sync")
    async def sync() -> None:
        await service.call(1)

    @quorate.workflow("flow")
    def flow() -> None:
        options: dict[str, Any] = {limit: quorate.current().now() + timedelta(seconds=30)}
        if limit == "deadline":
            options["at_deadline"] = "cancel"
        sync.options(**options).submit().result()

    cluster.register(sync, flow)
    handle = flow.submit()
    cluster.run(60)
    if is_purged:
        assert cluster.bulk.purge(handler="sync").done == 1
    service.is_up = True
    handle.retry()
    assert handle.exception() is None
    assert service.completed == 1


def deploy_export(cluster: Cluster, caller: str, **options: Any) -> Any:
    """Deploy an export that always fails, and return the handler through which `caller` runs it."""

    @quorate.task("export", **options)
    def export() -> None:
        raise ConnectionError

    @quorate.workflow("call")
    def call() -> None:
        export.submit().result()

    cluster.deploy(export, call)
    return export if caller == "client" else call


@pytest.mark.parametrize("caller", ["client", "workflow"])
@pytest.mark.parametrize("queue", [{"queue": "new"}, {}])
def test_retry_has_the_queue_and_policy_of_a_deploy(cluster: Cluster, caller: str, queue: dict[str, str]) -> None:
    handle = deploy_export(cluster, caller, queue="old").submit()
    assert handle.exception() is not None
    deploy_export(cluster, caller, retry=quorate.Retry(max=2), **queue)
    handle.retry()
    cluster.run(30)
    (task,) = cluster.tasks(handler="export")
    assert (task.state, task.queue, task.attempt) == ("failed", queue.get("queue", "default"), 4)


@pytest.mark.parametrize("caller", ["client", "workflow"])
def test_retry_has_the_resources_of_a_deploy(cluster: Cluster, caller: str) -> None:
    handle = deploy_export(cluster, caller, requires={"licence": 1}).submit()
    assert handle.exception() is not None
    deploy_export(cluster, caller, requires={"licence": 2})
    handle.retry()
    cluster.run(5)
    (task,) = cluster.tasks(handler="export")
    assert (task.attempt, task.requires) == (2, {"licence": 2})


def test_retry_runs_the_failure_handler_of_a_deploy(cluster: Cluster) -> None:
    notified = []

    @quorate.task("notify")
    def notify(team: str) -> None:
        notified.append(team)

    cluster.register(notify)
    handle = deploy_export(cluster, "client", on_failure=notify.request("red")).submit()
    assert handle.exception() is not None
    deploy_export(cluster, "client", on_failure=notify.request("blue"))
    handle.retry()
    cluster.run(5)
    assert notified == ["red", "blue"]


def test_retry_keeps_the_options_that_the_caller_has_chosen(cluster: Cluster) -> None:
    export = deploy_export(cluster, "client", queue="old", requires={"licence": 2})
    handle = export.options(queue="own", retry=quorate.Retry(max=1), requires={"licence": 1}).submit()
    assert handle.exception() is not None
    deploy_export(cluster, "client", queue="new", retry=quorate.Retry(max=5), requires={"licence": 3})
    handle.retry()
    cluster.run(60)
    task = handle.info()
    assert (task.queue, task.attempt, task.requires) == ("own", 4, {"licence": 1})


def test_retry_from_the_start_has_the_queue_of_a_deploy(cluster: Cluster) -> None:
    handle = deploy_report(cluster, "saga", queue="old", timeout=5).submit()
    assert handle.exception() is not None
    deploy_report(cluster, "saga", queue="new")
    assert handle.retry(from_="start").info().queue == "new"


@pytest.mark.parametrize("is_workflow", [False, True])
def test_retry_runs_after_a_deploy_has_removed_the_total_timeout(cluster: Cluster, is_workflow: bool) -> None:
    def declare(**options: Any) -> Any:
        async def export() -> str:
            await asyncio.sleep(100)
            return "exported"

        decorator: Any = quorate.workflow if is_workflow else quorate.task
        return decorator("export", **options)(export)

    limited = declare(total_timeout=60)
    cluster.register(limited)
    handle = limited.submit()
    assert handle.exception().type == "TotalTimeout"
    cluster.deploy(declare())
    assert handle.retry().result() == "exported"


@quorate.task("slow_export")
def slow_export() -> str:
    quorate.current().sleep(100)
    return "exported"


def declare_report(**options: Any) -> Any:
    @quorate.workflow("report")
    def report() -> str:
        return slow_export.options(**options).submit().result()

    return report


def test_repeated_call_runs_after_a_deploy_has_removed_its_total_timeout(cluster: Cluster) -> None:
    report = declare_report(total_timeout=60)
    cluster.register(slow_export, report)
    handle = report.submit()
    assert handle.exception().type == "TotalTimeout"
    cluster.deploy(declare_report())
    assert handle.retry().result() == "exported"


def test_new_deadline_of_a_repeated_call_applies_although_the_first_one_has_escalated(cluster: Cluster) -> None:
    report = declare_report(total_timeout=60, deadline=timedelta(seconds=10), at_deadline="escalate")
    cluster.register(slow_export, report)
    handle = report.submit()
    assert handle.exception() is not None
    assert handle.retry().exception() is not None
    (child,) = cluster.tasks(handler="slow_export")
    assert [event.kind for event in cluster.diagnostics.timeline(child.id)].count("escalated") == 2
