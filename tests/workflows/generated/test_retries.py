"""Generated and named programs keep the promises of a retry, and the checks of those promises find planted bugs."""

from collections.abc import Callable

import pytest

from quorate.scheduling.workflows.rewind import Sagas
from tests.mutation.mutants import retries as bugs
from tests.mutation.patch import Patcher
from tests.workflows.generated import statements as s
from tests.workflows.generated.campaign import check_seeds
from tests.workflows.generated.comparison import check, silenced
from tests.workflows.generated.ledgers import check_sagas
from tests.workflows.generated.program import HOUR, Program, Request, Retry

BATCH = 5
SLOW_SEEDS = 40


def keep_random_values(patch: Patcher) -> None:
    patch.setattr(Sagas, "rewind", lambda _sagas, _raised: None)


def retried(*statements: s.Statement, requests: tuple[Request, ...] = (), delay_s: float = 0) -> Program:
    return Program(s.Workflow("main", True, statements), requests, retries=(Retry(delay_s, tries_calls=True),) * 3)


def outage(label: str, hours: int = 0) -> s.Call:
    return s.Call(label, behaviour="outage", hours=hours)


def saga(name: str, *statements: s.Statement) -> s.Saga:
    """Return a saga that makes one compensated call before the statements."""
    return s.Saga(name, (s.Call(f"first_{name}", undo=s.Undo(f"undo_{name}")), *statements))


def child(name: str, *statements: s.Statement) -> s.Call:
    return s.Call(f"call_{name}", workflow=s.Workflow(name, True, statements))


def group(*branches: s.Block) -> s.Parallel:
    return s.Parallel("branches", branches, "group")


SAGA_AFTER_CALL = retried(s.Call("c1"), saga("s2", outage("c3")))
UNCOMPENSATED_CALL = retried(saga("s1", s.Call("c2"), outage("c3")))
PROGRAMS = {
    "saga after a call": SAGA_AFTER_CALL,
    "uncompensated call": UNCOMPENSATED_CALL,
    "saga beside a branch with timers": retried(
        group(
            (saga("s1", s.Sleep(3), outage("c2"), s.Sleep(1), outage("c3")),),
            (s.Sleep(1), s.Call("c4", "step"), s.Sleep(1), s.Call("c5"), s.Sleep(3), s.Call("c6", hours=4)),
        ),
        delay_s=1.5 * HOUR,
    ),
    "saga that holds the lock of another branch": retried(
        group(
            (saga("s1", s.Locked((s.Call("c2", hours=2),)), outage("c3", 4)),),
            (s.Sleep(1), s.Locked((s.Call("c4", "step"), s.Sleep(1), s.Call("c5"))), s.Receive("r6"), s.Call("c7")),
        ),
        requests=(Request(5, "number"),),
    ),
    "sagas in two branches": retried(
        group((saga("s1", outage("c2", 2)),), (s.Sleep(1), saga("s3", s.Call("c4", hours=3), outage("c5"))))
    ),
    "completed saga beside a failed one": retried(
        group((saga("s1", outage("c2", 3)),), (s.Sleep(1), saga("s3"), saga("s4", s.Sleep(5), outage("c5"))))
    ),
    "child that compensates while its parent is retried": retried(
        group(
            (child("inner", s.Call("c1"), s.Saga("s2", (s.Call("c4", undo=s.Undo("u3", hours=2)), s.Sleep(5)))),),
            (outage("c5", 1), outage("c6", 1)),
        )
    ),
    "child with a cleanup beside a failure": retried(
        group((child("inner", s.Try("t1", (s.Call("c2"), s.Sleep(5)), cleanup=(s.Call("c3"),))),), (outage("c4", 1),))
    ),
    "failed child in a saga": retried(saga("s1", child("inner", s.Call("c2"), outage("c3"), outage("c4")))),
    "signals in a saga and in a cleanup": retried(
        s.Receive("r1"),
        s.Try("t2", (saga("s3", s.Receive("r4"), outage("c5"), s.Receive("r6"), outage("c7")),), cleanup=(s.Sleep(),)),
        requests=(Request(1, "number"), Request(2, "number", count=2)),
    ),
    "update in a saga": retried(
        saga("s1", s.Answer("q2"), s.Answer("q3", (outage("c4"),)), outage("c5")), requests=(Request(1, "job", 2),)
    ),
    "saga that draws beside a branch": retried(
        group((saga("s1", s.Draw("d2"), outage("c3", 2)),), (s.Sleep(1), s.Draw("d4"), s.Call("c5"), s.Sleep(4)))
    ),
    "saga in a timeout": retried(s.Timeout("w1", (saga("s2", s.Sleep(2), outage("c3"), s.Sleep(9)),), 6)),
    "saga at its total timeout": retried(
        s.Call("c1"),
        saga("s2", s.Receive("r3"), outage("c4")),
        requests=(Request(2, "total timeout"), Request(3, "number")),
    ),
}


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "start", [0, *[pytest.param(start, marks=pytest.mark.slow) for start in range(BATCH, SLOW_SEEDS, BATCH)]]
)
def test_retried_programs_keep_the_promises(start: int) -> None:
    reports = check_seeds(range(start, start + BATCH), retries=True).reports
    if reports:
        pytest.fail("\n\n".join(reports), pytrace=False)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    "start", [0, *[pytest.param(start, marks=pytest.mark.slow) for start in range(BATCH, SLOW_SEEDS, BATCH)]]
)
def test_sagas_that_fail_at_every_call_leave_a_correct_ledger(start: int) -> None:
    assert check_sagas(range(start, start + BATCH)).reports == []


@pytest.mark.slow
@pytest.mark.parametrize(
    "plant", [bugs.overlook_uncompensated_calls, bugs.overlook_changed_arguments, keep_random_values]
)
def test_ledger_shows_planted_bug(plant: Callable[[Patcher], None], monkeypatch: pytest.MonkeyPatch) -> None:
    plant(monkeypatch)
    assert any("wrong ledger" in "".join(check_sagas(range(seed, seed + 1)).reports) for seed in range(200))


@pytest.mark.slow
@pytest.mark.parametrize("name", PROGRAMS)
def test_named_program_keeps_the_promises(name: str) -> None:
    with silenced():
        assert check(PROGRAMS[name]) == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("plant", "program", "kind"),
    [
        (bugs.rewind_to_start_of_workflow, SAGA_AFTER_CALL, "repeated effect"),
        (bugs.start_again_without_choice, SAGA_AFTER_CALL, "repeated effect"),
        (bugs.keep_results_of_undone_calls, SAGA_AFTER_CALL, "missing effect"),
        (bugs.retry_call_without_its_workflow, SAGA_AFTER_CALL, "ScriptError"),
    ],
)
def test_planted_bug_is_found(
    plant: Callable[[Patcher], None], program: Program, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with silenced():
        assert kind in {difference.kind for difference in check(program)}
