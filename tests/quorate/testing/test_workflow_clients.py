"""The logs and schedules of workflows in a simulated cluster."""

# ruff: noqa: T201

import logging

import pytest

import quorate
from quorate.testing import Cluster

approval = quorate.Signal("approval", bool)


@quorate.step
def begin() -> None: ...


@begin.compensation
@quorate.task("clients.undo")
def undo_task() -> None:
    quorate.current().sleep(1)


@quorate.workflow("clients.talk")
def talk() -> None:
    for number in range(3):
        print(f"printed {number}")
        logging.getLogger("shop").warning("logged %d", number)
        quorate.current().log.warning(f"structured {number}")
        try:
            quorate.sleep(3_600)
        finally:
            print(f"cleaned {number}")


@quorate.workflow("clients.nightly")
def nightly() -> None:
    with quorate.saga():
        begin()
        approval.get()


def test_replay_repeats_no_output(
    cluster: Cluster, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    cluster.register(talk)
    handle = cluster.submit(talk)
    handle.result()
    assert handle.info().attempt == 4
    outputs = [*capsys.readouterr(), caplog.text]  # A record reaches several if the root logger has a stream handler.
    lines = [f"{kind} {number}" for kind in ("printed", "logged", "structured", "cleaned") for number in range(3)]
    assert {line: max(each.count(line) for each in outputs) for line in lines} == dict.fromkeys(lines, 1)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("overlap", "states"),
    [
        ("skip", ["blocked"]),
        ("queue", ["blocked"]),
        ("allow", ["blocked", "blocked"]),
        ("replace", ["blocked", "cancelled"]),
    ],
)
def test_waiting_workflow_overlaps_the_next_occurrence(cluster: Cluster, overlap: str, states: list[str]) -> None:
    cluster.register(nightly, undo_task)
    cluster.schedules.set("nightly", "* * * * *", nightly.request(), overlap=overlap)
    cluster.run(130 - cluster.wall_time.second)
    runs = list(cluster.tasks(handler=nightly.name))
    assert [run.state for run in runs] == states
    assert [task.state for task in cluster.tasks(handler=undo_task.name)] == ["succeeded"] * (overlap == "replace")
    cluster.signal(runs[0].id, approval, True)
    cluster.run(2)
    assert len(list(cluster.tasks(handler=nightly.name))) == (1 if overlap == "skip" else 2)
    cluster.schedules.delete("nightly")
    for run in cluster.tasks(state="blocked"):
        cluster.cancel(run.id, force=True)


def test_declared_schedule_starts_a_workflow_without_the_retry_policy_of_its_namespace(cluster: Cluster) -> None:
    @quorate.workflow("clients.minutely", cron="* * * * *")
    def minutely() -> None:
        quorate.sleep(1)

    cluster.register(minutely)
    cluster.namespaces.set("default", retry=quorate.Retry(max=3))
    cluster.run(70 - cluster.wall_time.second)
    assert [(run.state, run.retry) for run in cluster.tasks(handler=minutely.name)] == [("succeeded", None)]


def test_handler_cannot_give_a_task_a_workflow_as_its_failure_handler(cluster: Cluster) -> None:
    @quorate.task("clients.stage")
    def stage() -> None:
        undo_task.options(on_failure=talk.request()).submit()

    cluster.register(stage, undo_task, talk)
    with pytest.raises(quorate.TaskFailedError, match=r"on_failure\.handler.*is a workflow"):
        cluster.run(stage)
