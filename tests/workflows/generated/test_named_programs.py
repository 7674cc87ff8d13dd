"""Programs that combine features in ways that have revealed faults. Unlike a seed, each outlives the generator."""

from collections.abc import Callable
from contextvars import copy_context
from dataclasses import replace
from typing import Any, get_args

import msgspec
import pytest

from quorate.node.workflows import body, driver, step_runs
from quorate.node.workflows.journal import JournalClient
from quorate.node.workflows.step_runs import StepRun
from quorate.node.workflows.steps import StepScheduler
from quorate.scheduling.model.journal import Started
from quorate.scheduling.workflows.replay import Replay
from tests.workflows.generated import statements as s
from tests.workflows.generated.comparison import check, find_failure, run, silenced
from tests.workflows.generated.features import Coverage
from tests.workflows.generated.oracle import predict
from tests.workflows.generated.program import HOUR, BadDeploy, Hostile, Misconduct, Program, Request, RequestKind
from tests.workflows.generated.schemas import Change

Plant = Callable[[pytest.MonkeyPatch], None]


def main(*statements: s.Statement, is_async: bool = False) -> s.Workflow:
    return s.Workflow("main", is_async, statements)


def end_during_restarts(ending: RequestKind) -> Program:
    requests = Request(1, "job", count=2), Request(1, ending), Request(1, "job", count=4)
    return Program(main(s.Answer("q1"), s.Restart(9)), requests)


CANCELLED_DURING_RESTARTS = end_during_restarts("cancellation")
TIMED_OUT_DURING_RESTARTS = end_during_restarts("total timeout")
FORCED_DURING_AN_UPDATE = Program(
    main(
        s.Sleep(2),
        s.Loop("n1", (s.Answer("q2", (s.Work("k3", hours=2),), races=True, otherwise=(s.Call("c4", "step"),)),)),
    ),
    (Request(1, "number"), Request(1, "job"), Request(3, "forced cancellation")),
    is_throttled=True,
)
PUBLISHED_DURING_A_BACKLOG = Program(
    main(s.Loop("n1", (s.Answer("q2", (s.Publish("v3"),)),), times=600)), (Request(1, "job", count=600, starts=True),)
)
OVERLAPPING_STEPS = Program(
    main(s.Parallel("p1", ((s.Work("k2", 5),), (s.Sleep(2), s.Work("k3", 3))), "gather errors"), is_async=True),
    timeout_s=4 * HOUR,
)
ROLLBACK_OF_A_STEP = Program(
    main(s.Try("t1", (s.Timeout("w2", (s.Work("k3", 5),), 2),), cleanup=(s.Call("c4"),)), is_async=True)
)
RETRY_WITH_UPDATES = Program(
    main(s.Answer("q1", (s.Call("c2", behaviour="outage"),)), s.Answer("q3"), s.Sleep(8 * 24)),
    (Request(1, "job", count=2), Request(3, "job"), Request(7 * 24, "total timeout")),
)
RELEASE = s.Try("t1", (s.Call("c2"),), cleanup=(s.Call("c3", hours=3), s.Call("c4", "step")))
PROGRAMS = {
    "cancelled in finally": Program(
        main(s.Saga("s5", (s.Call("c7", undo=s.Undo("u6")), RELEASE))), (Request(1, "cancellation"),)
    ),
    "timed out in the finally of a branch": Program(
        main(s.Parallel("p5", ((RELEASE, s.Call("c6")), (s.Call("c7", hours=2),)), "group"), is_async=True),
        (Request(1, "total timeout"),),
    ),
    "cancelled during restarts": CANCELLED_DURING_RESTARTS,
    "timed out during restarts": TIMED_OUT_DURING_RESTARTS,
    "forced cancellation during an update": FORCED_DURING_AN_UPDATE,
    "published during a backlog": PUBLISHED_DURING_A_BACKLOG,
    "overlapping steps": OVERLAPPING_STEPS,
    "rollback of a step": ROLLBACK_OF_A_STEP,
    "retry with updates": RETRY_WITH_UPDATES,
    "update during an incompatible deploy": Program(
        replace(main(s.Receive("r1"), s.Call("c2"), s.Sleep()), takes_order=True),
        (Request(1, "number", is_update=True),),
        deploy=BadDeploy(1, Change("new required field")),
    ),
    "signal to itself": Program(main(s.Send(1_001), s.Receive("r1"), s.Receive("r2", timeout_hours=1), is_async=True)),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_program_matches_the_oracle_in_every_cache_mode(name: str) -> None:
    with silenced():
        assert find_failure(PROGRAMS[name], predict(PROGRAMS[name])) is None


@pytest.mark.slow
@pytest.mark.parametrize("misconduct", get_args(Misconduct))
def test_hostile_workflows_disturb_no_neighbour(misconduct: Misconduct) -> None:
    healthy = Program(main(s.Answer("q1"), s.Inspect("x2"), s.Call("c3", "step"), is_async=True), (Request(1, "job"),))
    with silenced():
        assert check(replace(healthy, neighbours=(healthy,), hostiles=(Hostile(misconduct, 1),))) == []


def test_coverage_counts_only_the_features_that_took_effect() -> None:
    unreached = s.Try("t3", (), "except Exception", handler=(s.Restart(),))
    requests = Request(1, "job"), Request(5, "cancellation")
    program = Program(main(s.Answer("q1"), s.Publish("v2"), unreached), requests)
    differences, (features,) = run(program, predict(program))
    assert (differences, features) == ([], {"update", "published value"})
    coverage = Coverage()
    coverage.add(features)
    assert set(coverage.runs) - set(coverage.list_missing()) == {("update", "published value")}
    assert "Not covered: restart and update" in coverage.describe()


def read_later_signals_before_a_cancellation(monkeypatch: pytest.MonkeyPatch) -> None:
    def start(replay: Replay) -> None:
        while replay.advance() and not isinstance(replay.entries[replay.cursor - 1].event, Started):
            pass

    monkeypatch.setattr(Replay, "start", start)


def start_steps_before_reporting_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(JournalClient, "has_reported_reads", True)
    monkeypatch.setattr(driver, "DECIDED_KINDS", ())  # The record of a converted signal would report the read too.


def publish_after_the_last_reply(monkeypatch: pytest.MonkeyPatch) -> None:
    report = JournalClient.report

    def report_late(journal: JournalClient, written: int = 0) -> Any:
        status = report(journal, written)
        return status if journal.can_write_all else msgspec.structs.replace(status, published={})

    monkeypatch.setattr(JournalClient, "report", report_late)


def time_steps_from_the_start_of_the_attempt(monkeypatch: pytest.MonkeyPatch) -> None:
    create = StepRun.__init__

    def create_late(step: StepRun, call: Any, workflow: Any, *arguments: Any) -> None:
        create(step, call, workflow, *arguments)
        step.timeout_s -= workflow.elapsed_ms / 1000

    monkeypatch.setattr(StepRun, "__init__", create_late)


def start_no_step_beside_another(monkeypatch: pytest.MonkeyPatch) -> None:
    start = StepScheduler.start
    monkeypatch.setattr(StepScheduler, "start", lambda steps: None if steps.running else start(steps))


def roll_back_while_a_step_stops(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StepScheduler, "must_wait", lambda *_: False)


def share_the_decimal_context(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (body, step_runs):
        monkeypatch.setattr(module, "isolate_variables", lambda source=None: (source or copy_context()).copy())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "program", "kind"),
    [
        (read_later_signals_before_a_cancellation, CANCELLED_DURING_RESTARTS, "update"),
        (read_later_signals_before_a_cancellation, TIMED_OUT_DURING_RESTARTS, "update"),
        (start_steps_before_reporting_reads, FORCED_DURING_AN_UPDATE, "update"),
        (publish_after_the_last_reply, PUBLISHED_DURING_A_BACKLOG, "stale value"),
        (time_steps_from_the_start_of_the_attempt, OVERLAPPING_STEPS, "value"),
        (start_no_step_beside_another, OVERLAPPING_STEPS, "order"),
        (roll_back_while_a_step_stops, ROLLBACK_OF_A_STEP, "order"),
        (share_the_decimal_context, Program(main(s.Sleep()), hostiles=(Hostile("changes its context"),)), "hostile"),
    ],
)
def test_planted_bug_is_found(plant: Plant, program: Program, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    with silenced():
        assert kind in {difference.kind for difference in check(program)}
