"""Generated programs behave on a cluster as the oracle predicts, and the generator finds and shrinks planted bugs."""

import functools
import subprocess
import sys
import uuid
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import msgspec
import pytest

from quorate.node.handlers.context import Context
from quorate.node.workflows.body import Body, ChildHandle
from quorate.node.workflows.loop import OpenSaga
from quorate.scheduling.model.journal import Restart
from quorate.scheduling.model.task import Attempt, AttemptOutcome, Failed
from quorate.testing.workers import LockstepWorkers, WorkflowRun
from tests.mutation.mutants.workflows import compensate_in_order_of_registration
from tests.workflows.generated import statements
from tests.workflows.generated.campaign import check_seeds
from tests.workflows.generated.comparison import check, find_failure, silenced
from tests.workflows.generated.features import FEATURES
from tests.workflows.generated.generator import generate
from tests.workflows.generated.observation import Prediction
from tests.workflows.generated.program import BadDeploy, Crash, Hostile, Program, Upgrade
from tests.workflows.generated.schemas import COMPATIBLE_CHANGES, INCOMPATIBLE_CHANGES
from tests.workflows.generated.shrinker import shrink
from tests.workflows.generated.statements import Statement, walk

BATCH = 5
FAST_SEEDS = 20
SLOW_SEEDS = 600
SEARCHED_SEEDS = 1_000
"""A planted bug must show within this many seeds."""


@pytest.mark.exhaustive
@pytest.mark.sampled
@pytest.mark.parametrize(
    "start",
    [
        *range(0, FAST_SEEDS, BATCH),
        *[pytest.param(start, marks=pytest.mark.slow) for start in range(FAST_SEEDS, SLOW_SEEDS, BATCH)],
    ],
)
def test_programs_match_the_oracle(start: int) -> None:
    reports = check_seeds(range(start, start + BATCH)).reports
    if reports:
        pytest.fail("\n\n".join(reports), pytrace=False)


def test_oracle_does_not_import_quorate() -> None:
    script = "import sys, tests.workflows.generated.generator as g; g.generate(0); sys.exit('quorate' in sys.modules)"
    subprocess.run([sys.executable, "-c", script], check=True, cwd=Path(__file__).parents[3])


@pytest.mark.slow
def test_seeds_of_the_slow_tier_cover_every_feature() -> None:
    features: set[object] = set()
    with silenced():
        for seed in range(SLOW_SEEDS):
            program, prediction = generate(seed)
            features.update(map(type, walk(program)))
            features.update(intervention.kind for intervention in prediction.interventions)
            features.add(prediction.observation.outcome[0])
            features.update(prediction.features)
            features.add(program.deploy and program.deploy.change.kind)
    expected = {*Statement.__subclasses__(), Crash, Upgrade, BadDeploy, *COMPATIBLE_CHANGES, *INCOMPATIBLE_CHANGES}
    expected |= {"repeat", "skip", "retry", "succeeded", "failed", "cancelled", "waiting"}
    expected |= {Hostile, "timed out", *FEATURES} - {"throttle", "crash", "deploy", "neighbour", "hostile neighbour"}
    assert expected - features == set()


def force_replays(program: Program) -> Program:
    return replace(program, forces_replays=True, eviction_probability=0)


def draw_another_uuid_in_each_replay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Context, "uuid", lambda context: uuid.UUID(int=context.fence))


def leave_cancelled_children_running(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ChildHandle, "cancel", lambda *_: True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "plant", [compensate_in_order_of_registration, draw_another_uuid_in_each_replay, leave_cancelled_children_running]
)
def test_planted_bug_is_found_and_shrunk(plant: Callable[[pytest.MonkeyPatch], None]) -> None:
    with silenced():
        with pytest.MonkeyPatch.context() as monkeypatch:
            plant(monkeypatch)
            programs = (force_replays(generate(seed)[0]) for seed in range(SEARCHED_SEEDS))
            results = ((program, check(program)) for program in programs)
            failure = next((result for result in results if result[1]), None)
            assert failure is not None
            program, _ = shrink(*failure)
        assert check(program) == []
    assert sum(isinstance(node, Statement) for node in walk(program)) <= 6, program.describe()


def never_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WorkflowRun, "may_continue", lambda *_: False)


def continue_after_deploy(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(WorkflowRun, "may_continue", lambda run, new, _: new.resumed_fence == run.attempt.fence)


def continue_stale_function(ending: type, monkeypatch: pytest.MonkeyPatch) -> None:
    """Lose every eviction, and continue such a function after an attempt that has had the given kind of outcome."""
    start, report, ended = LockstepWorkers.start, LockstepWorkers.report, set[tuple[int, str]]()

    def report_and_note(pool: LockstepWorkers, attempt: Attempt, outcome: AttemptOutcome) -> None:
        (ended.add if isinstance(outcome, ending) else ended.discard)((id(pool), attempt.task))
        report(pool, attempt, outcome)

    def start_stale(pool: LockstepWorkers, attempt: Attempt) -> None:
        stale = next((run for run in pool.unwinding if run.attempt.task == attempt.task), None)
        if stale is not None and (id(pool), attempt.task) in ended:
            pool.unwinding.remove(stale)
            pool.cache.add(attempt.task, stale, 0, 0)
            attempt = msgspec.structs.replace(attempt, resumed_fence=stale.attempt.fence)
        start(pool, attempt)

    monkeypatch.setattr(WorkflowRun, "evict", lambda run: run._pool.unwinding.append(run))
    monkeypatch.setattr(LockstepWorkers, "report", report_and_note)
    monkeypatch.setattr(LockstepWorkers, "start", start_stale)


def compensate_on_eviction(monkeypatch: pytest.MonkeyPatch) -> None:
    exit_saga = Body.exit_saga

    def compensate_and_exit(body: Body, saga: OpenSaga, error: BaseException | None) -> Any:
        for pending in saga.compensations.values() if body.execution._is_evicted else ():
            if not pending.compensation.handler.is_async and not pending.compensation.takes_result:
                with body.outside_body():
                    pending.compensation.handler.function(**pending.request["args"])
        return exit_saga(body, saga, error)

    monkeypatch.setattr(Body, "exit_saga", compensate_and_exit)


def is_retried(_program: Program, prediction: Prediction) -> bool:
    return any(intervention.kind == "retry" for intervention in prediction.interventions)


def contains(kind: type) -> Callable[[Program, Prediction], bool]:
    return lambda program, _prediction: any(isinstance(node, kind) for node in walk(program))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "is_relevant"),
    [
        pytest.param(never_cache, contains(statements.Sleep), id="no cache"),
        pytest.param(continue_after_deploy, contains(Upgrade), id="deploy"),
        pytest.param(functools.partial(continue_stale_function, Restart), contains(statements.Restart), id="restart"),
        pytest.param(functools.partial(continue_stale_function, Failed), is_retried, id="retry"),
        pytest.param(compensate_on_eviction, contains(statements.Undo), id="compensation"),
    ],
)
def test_planted_bug_in_the_cache_is_found_only_with_the_cache(
    plant: Callable[[pytest.MonkeyPatch], None], is_relevant: Callable[[Program, Prediction], bool]
) -> None:
    with silenced():
        with pytest.MonkeyPatch.context() as monkeypatch:
            plant(monkeypatch)
            cases = (case for case in map(generate, range(SEARCHED_SEEDS)) if is_relevant(*case))
            failure = next(filter(None, (find_failure(*case) for case in cases)), None)
            assert failure is not None
            program, _ = failure
            assert check(force_replays(program)) == []
        assert check(program) == []
