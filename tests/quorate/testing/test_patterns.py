"""The ready-made workflows, on the simulated cluster."""

from collections import Counter
from dataclasses import dataclass
from decimal import Decimal
from typing import Any, assert_type

import pytest

import quorate
from quorate import patterns
from quorate.node.handlers import builtin_workflows
from quorate.testing import Cluster

pytestmark = pytest.mark.exhaustive


@dataclass
class Money:
    amount: Decimal


@quorate.task("t.double")
def double(money: Money) -> Money:
    return Money(2 * money.amount)


@quorate.task("t.add_up")
async def add_up(amounts: list[Money]) -> Money:
    return Money(sum((money.amount for money in amounts), Decimal()))


@quorate.task("t.total")
def total(results: list[int]) -> int:
    return sum(results)


@quorate.task("t.pad")
def pad(size: int) -> str:
    return "x" * size


@quorate.task("t.count")
def count(parts: list[str]) -> int:
    return sum(map(len, parts))


class Work:
    """A task that takes a second for each unit of its argument's last digit, and fails for the `broken` arguments."""

    def __init__(self) -> None:
        self.broken: set[int] = set()
        self.runs = Counter[int]()
        self.running = self.peak = 0

        @quorate.task("t.work")
        def work(n: int, plus: int = 0) -> int:
            self.runs[n] += 1
            if n in self.broken:
                raise KeyError(n)
            self.running += 1
            self.peak = max(self.peak, self.running)
            quorate.current().sleep(1 + n % 10)
            self.running -= 1
            return n + plus

        self.task = work


@pytest.fixture
def work(cluster: Cluster) -> Work:
    work = Work()
    cluster.register(work.task, double, add_up, total, pad, count)
    return work


@pytest.fixture(params=[500, 4], ids=["whole", "split"])
def batches(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(builtin_workflows, "BATCH_TASKS", request.param)


def percent(handle: quorate.Handle[Any]) -> float | None:
    workflow = handle.info().workflow
    return workflow.progress.done if workflow and workflow.progress else None


@pytest.mark.usefixtures("work")
def test_empty_input_succeeds() -> None:
    calls = [
        patterns.sequential([]),
        patterns.parallel([]),
        patterns.pipelined([], [double]),
        patterns.worker_pool([], double),
        patterns.map_reduce([], map=double, reduce=total),
        patterns.map_reduce([], map=double, reduce=total, combine=total),
    ]
    handles = [call.submit() for call in calls]
    assert quorate.gather(handles) == [None, [], [], [], 0, 0]
    assert [percent(handle) for handle in handles] == [100] * 6


@pytest.mark.slow
@pytest.mark.usefixtures("work", "batches")
def test_items_and_results_have_their_annotated_types() -> None:
    items = [Money(Decimal(n) / 10) for n in range(6)]
    doubled = [Money(2 * item.amount) for item in items]
    assert assert_type(patterns.worker_pool(items, double).submit().result(), list[Money]) == doubled
    assert patterns.parallel([double.request(item) for item in items]).submit().result() == doubled
    assert patterns.pipelined(items, [double, double]).submit().result()[5] == Money(Decimal(2))
    assert patterns.sequential([double.request(items[1]), *[double] * 5]).submit().result() == Money(Decimal("6.4"))
    reducing = patterns.map_reduce(items, double, add_up, combine=add_up, chunk=2).options(priority=3)
    assert assert_type(reducing.submit().result(), Money) == Money(Decimal(3))


@pytest.mark.usefixtures("work")
def test_plain_json_names_tasks_and_adds_arguments_and_options(cluster: Cluster) -> None:
    stage = {"handler": "t.work", "args": {"plus": 10}, "labels": {"kind": "stage"}}
    assert cluster.run("builtin.pipelined", items=[1, 2], stages=[stage, "t.work", stage]) == [21, 22]
    assert len(list(cluster.tasks(labels={"kind": "stage"}))) == 4
    data = [{"$result": "x"}, {"$quorate": "set", "value": []}, (1, Decimal(2))]
    assert cluster.run(patterns.worker_pool(data, "builtin.echo")) == [[item] for item in data]


@pytest.mark.usefixtures("work")
@pytest.mark.parametrize(
    ("args", "problem"),
    [({"worker": "t.wrok"}, "t.wrok"), ({"worker": {"args": []}}, "worker"), ({"worker": "t.work", "n": 1}, "'n'")],
)
def test_invalid_call_is_rejected_at_submission(cluster: Cluster, args: dict[str, Any], problem: str) -> None:
    with pytest.raises(quorate.RequestRejectedError, match=problem):
        cluster.submit("builtin.worker_pool", items=[1], **args)


@pytest.mark.parametrize(
    ("fields", "field"),
    [
        ({"priorty": 1}, "priorty"),
        ({"timeout": -1}, "timeout"),
        ({"args": 5}, "args"),
        ({"key": "k"}, "key"),
        ({"unique_key": "k"}, "unique_key"),
        ({"ref": "second"}, "ref"),
    ],
)
@pytest.mark.usefixtures("work")
def test_invalid_task_is_rejected_instead_of_tolerated(cluster: Cluster, fields: dict[str, Any], field: str) -> None:
    steps = [{"handler": "t.work", "args": [1]}, {"handler": "t.work", **fields}]
    with pytest.raises(quorate.RequestRejectedError, match=rf"^args\.steps\[1\]\.{field}: "):
        cluster.submit("builtin.sequential", steps=steps, failure_tolerance=50)


def test_null_setting_has_its_default(cluster: Cluster, work: Work) -> None:
    settings = dict.fromkeys(["max_parallel", "failure_tolerance", "fail_fast", "config"])
    assert cluster.run("builtin.worker_pool", items=[9] * 6, worker="t.work", **settings) == [9] * 6
    assert work.peak == builtin_workflows.POOL_WORKERS


@pytest.mark.usefixtures("work")
def test_sequence_passes_no_result_to_a_function_without_positional_parameters(cluster: Cluster) -> None:
    @quorate.task("t.measure")
    def measure(*, size: int = 3) -> int:
        return size

    cluster.register(measure)
    assert patterns.sequential([measure, measure.options(priority=1), pad]).submit().result() == "xxx"


@pytest.mark.usefixtures("batches")
def test_max_parallel_applies_to_the_whole_input(cluster: Cluster, work: Work) -> None:
    handle = patterns.pipelined(range(9), [work.task, work.task], max_parallel=2).submit()
    assert handle.result() == list(range(9))
    assert work.peak == 2
    assert len([task for task in cluster.tasks(root=handle.id, handler="t.work") if task.peer]) == 18


@pytest.mark.usefixtures("batches")
def test_tolerance_applies_to_the_whole_input_and_keeps_positions(work: Work) -> None:
    work.broken = {0, 5}
    pool = patterns.worker_pool(range(10), work.task, failure_tolerance=20)
    assert pool.submit().result() == [None, 1, 2, 3, 4, None, 6, 7, 8, 9]
    assert patterns.map_reduce(range(10), work.task, total, failure_tolerance=20).submit().result() == 40
    work.broken.add(9)
    with pytest.raises(KeyError, match="9"):
        pool.submit().result()


@pytest.mark.slow
@pytest.mark.usefixtures("batches")
@pytest.mark.parametrize(("broken", "health"), [(set(), "healthy"), ({0}, "degraded"), ({0, 9}, "failing")])
def test_progress_has_a_health_verdict(work: Work, broken: set[int], health: str) -> None:
    work.broken = broken
    handle = patterns.worker_pool(range(10), work.task, failure_tolerance=10).submit()
    handle.exception()
    workflow = handle.info().workflow
    assert workflow is not None
    assert workflow.progress is not None
    assert workflow.progress.message.startswith(f"{health}: ")
    assert workflow.progress.message.endswith(f", {len(broken)} failed")


@pytest.mark.parametrize(("fail_fast", "state"), [(False, "succeeded"), (True, "cancelled")])
def test_failure_starts_nothing_new_and_cancels_siblings_only_on_request(
    cluster: Cluster, work: Work, fail_fast: bool, state: str
) -> None:
    work.broken = {0}
    handle = patterns.worker_pool([9, 0, 1], work.task, max_parallel=2, fail_fast=fail_fast).submit()
    assert isinstance(handle.exception(), KeyError)
    cluster.run(1)
    assert sorted(task.state for task in cluster.tasks(parent=handle.id)) == sorted(["failed", state])


@pytest.mark.slow
@pytest.mark.usefixtures("batches")
@pytest.mark.parametrize("settings", [{}, {"max_parallel": 2}])
def test_retry_repeats_only_the_failed_tasks(cluster: Cluster, work: Work, settings: patterns.Settings) -> None:
    work.broken = {5}
    handle = patterns.map_reduce(range(10), work.task, total, **settings).submit()
    assert isinstance(handle.exception(), KeyError)
    work.broken.clear()
    cluster.retry(handle.id)
    assert cluster.task(handle.id).result() == 45
    assert work.runs == Counter([*range(10), 5])


def test_progress_is_visible_while_tasks_keep_ending(cluster: Cluster, work: Work) -> None:
    cluster.force_replays = False  # A suspension would store the progress.
    handle = patterns.parallel([work.task.options(delay=n / 2).request(0) for n in range(20)]).submit()
    cluster.run(6)
    assert 20 <= (percent(handle) or 0) <= 60
    handle.result()
    assert percent(handle) == 100


@pytest.mark.usefixtures("work", "batches")
def test_large_results_are_reduced_with_and_without_combine() -> None:
    assert patterns.map_reduce([100_000] * 6, pad, count).submit().result() == 600_000
    assert patterns.map_reduce([100_000] * 6, pad, total, combine=count, chunk=2).submit().result() == 600_000


@pytest.mark.usefixtures("batches")
def test_config_supplies_the_settings_and_the_options_of_the_tasks(cluster: Cluster, work: Work) -> None:
    cluster.configs.set("nightly", mode="worker_pool", max_parallel=1, failure_tolerance=20, retries=1, timeout=90)
    work.broken = {0}
    handle = patterns.worker_pool(range(5), work.task).options(config="nightly").submit()
    assert handle.result() == [None, 1, 2, 3, 4]
    assert (work.peak, work.runs[0]) == (1, 2)
    assert {task.timeout for task in cluster.tasks(root=handle.id, handler="t.work")} == {90}
    patterns.worker_pool([1, 2], work.task, max_parallel=2).options(config="nightly").submit().result()
    assert work.peak == 2


def test_schedule_applies_its_config_and_checks_the_mode(cluster: Cluster, work: Work) -> None:
    cluster.configs.set("nightly", mode="worker_pool", max_parallel=1, retries=1)
    with pytest.raises(quorate.RequestRejectedError, match="mode worker_pool"):
        cluster.schedules.set("s", "0 0 1 1 *", patterns.parallel([]).options(config="nightly").request())
    cluster.schedules.set("s", "0 0 1 1 *", patterns.worker_pool([1, 2], work.task).options(config="nightly").request())
    handle = cluster.schedules.trigger("s")
    assert handle is not None
    assert (handle.result(), work.peak) == ([1, 2], 1)


@pytest.mark.usefixtures("work")
def test_patterns_nest_and_run_inside_a_workflow(cluster: Cluster) -> None:
    @quorate.workflow("t.outer")
    def outer(money: Money) -> Money:
        summed: Money = patterns.sequential([patterns.worker_pool([money] * 2, double), add_up]).submit().result()
        return Money(summed.amount + 1)

    cluster.register(outer)
    assert cluster.run(outer, Money(Decimal(1))) == Money(Decimal(5))


@pytest.mark.slow
@pytest.mark.quorate(crash_everywhere=True)
def test_map_reduce_survives_a_crash_at_every_point(work: Work, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(builtin_workflows, "BATCH_TASKS", 2)
    assert patterns.map_reduce([0, 10, 20], work.task, total).submit().result() == 30


@pytest.mark.usefixtures("work")
def test_handle_decodes_the_results_of_a_debounced_input_of_another_length() -> None:
    one, two = Money(Decimal(1)), Money(Decimal(2))
    calls = [
        [patterns.worker_pool([one] * size, double) for size in (1, 2)],
        [patterns.pipelined([one] * size, [double]) for size in (1, 2)],
        [patterns.parallel([double.request(one)] * size) for size in (1, 2)],
    ]
    for pair in calls:
        handles = [call.options(unique_key="k", debounce=5).submit() for call in pair]
        assert quorate.gather(handles) == [[two, two]] * 2


def test_tolerance_is_not_lowered_by_rounding() -> None:
    job = builtin_workflows._configure(builtin_workflows.Job(), range(1_500), {"failure_tolerance": 4.6})
    assert job.allowed_failures == 69


@pytest.mark.usefixtures("work")
def test_invalid_setting_in_the_config_argument_does_not_skip_items(cluster: Cluster) -> None:
    config = cluster.submit("builtin.echo", max_parallel=-1)
    handle = cluster.submit("builtin.worker_pool", items=[1], worker="t.work", config=config)
    assert "max_parallel" in str(handle.exception())


@pytest.mark.usefixtures("work")
@pytest.mark.parametrize("failing", ["reduce", "combine"])
def test_failed_aggregation_is_not_reported_as_healthy(cluster: Cluster, failing: str) -> None:
    tasks: dict[str, Any] = {"map": "t.work", "reduce": "t.total", failing: "t.count"}
    handle = cluster.submit("builtin.map_reduce", items=[1], **tasks)
    assert handle.exception() is not None
    workflow = handle.info().workflow
    assert workflow is not None
    assert workflow.progress is not None
    assert workflow.progress.message.startswith("failing: ")
