"""Tests that each check of a chaos run accepts correct records and detects deliberately corrupted ones."""

from collections.abc import Callable, Mapping

import msgspec
import pytest
from msgspec import structs

from quorate.netsim.live import checks as guarantees
from quorate.netsim.live.evidence import (
    Evidence,
    HandlerRun,
    Incident,
    ObservedTask,
    RecordedRequest,
)
from tests.netsim.live.sample_evidence import (
    PEERS,
    call_run,
    effect,
    recorded_request,
    status_sample,
    task,
    valid_evidence,
    workflow,
    workflow_run,
)

LINEARIZABLE = guarantees.client_history_is_linearizable.__name__
Tamper = Callable[[Evidence], Evidence]


def failed_checks(evidence: Evidence) -> set[str]:
    verdicts = guarantees.run_checks(evidence)
    return {verdict.check for verdict in verdicts if verdict.violations}


def with_tasks(
    evidence: Evidence, changes: Mapping[str, ObservedTask | None], peers: tuple[str, ...] = PEERS
) -> Evidence:
    """Return the sample records with the given tasks replaced on the given peers. A value of None removes a task."""
    tasks = {peer: dict(peer_tasks) for peer, peer_tasks in evidence.tasks.items()}
    for peer in peers:
        for name, replacement in changes.items():
            if replacement is None:
                del tasks[peer][name]
            else:
                tasks[peer][name] = replacement
    return structs.replace(evidence, tasks=tasks)


def with_requests(evidence: Evidence, *more: RecordedRequest) -> Evidence:
    return structs.replace(evidence, requests=[*evidence.requests, *more])


def with_samples(evidence: Evidence, *more: object) -> Evidence:
    return structs.replace(evidence, samples=[*evidence.samples, *more])


def with_runs(evidence: Evidence, *more: HandlerRun) -> Evidence:
    return structs.replace(evidence, effects=[*(evidence.effects or ()), *more])


def incident(check: str) -> Tamper:
    return lambda evidence: structs.replace(evidence, incidents=[Incident(1.0, "b", check, "test incident")])


TAMPERED: list[tuple[str, Tamper, set[str]]] = [
    (
        "an acknowledged task is gone everywhere",
        lambda e: with_tasks(e, {"t1": None}),
        {"acknowledged_tasks_are_durable"},
    ),
    (
        "an acknowledged task is gone on one peer",
        lambda e: with_tasks(e, {"t2": None}, ("c",)),
        {"acknowledged_tasks_are_durable", "one_result_on_all_peers"},
    ),
    (
        "a rejected task exists",
        lambda e: with_tasks(e, {"t4": task(4, "failed")}),
        {"rejected_submissions_have_no_effect", LINEARIZABLE},
    ),
    (
        "a key has two tasks",
        lambda e: with_tasks(e, {"t9": structs.replace(task(9, "failed"), key="k1")}),
        {"one_task_per_idempotency_key", LINEARIZABLE},
    ),
    (
        "a repeated submission returns a different task",
        lambda e: with_requests(e, recorded_request(4, "submit", "k1", 90, task="t2", state="ready")),
        {"one_task_per_idempotency_key", LINEARIZABLE},
    ),
    (
        "a task that no client submitted",
        lambda e: with_tasks(e, {"t9": task(9, "failed")}),
        {"no_phantom_tasks", LINEARIZABLE},
    ),
    (
        "a task does not end",
        lambda e: with_tasks(e, {"t2": task(2, "ready", 2, 4)}),
        {"every_accepted_task_ends"},
    ),
    (
        "one peer reports a different result",
        lambda e: with_tasks(e, {"t2": task(2, "failed", 2, 4)}, ("b",)),
        {"one_result_on_all_peers", LINEARIZABLE},
    ),
    (
        "a cancelled task succeeds",
        lambda e: structs.replace(with_tasks(e, {"t3": task(3)}), effects=[*(e.effects or ()), effect(3)]),
        {"cancelled_stays_cancelled", "terminal_states_are_final", LINEARIZABLE},
    ),
    (
        "a read misses an acknowledged task",
        lambda e: with_requests(e, recorded_request(5, "get", "k1", 90, "refused", status=404, task="t1")),
        {"reads_see_acknowledged_tasks", LINEARIZABLE},
    ),
    (
        "a finished task is later reported as running",
        lambda e: with_requests(e, recorded_request(5, "get", "k1", 90, task="t1", state="running", fence=1)),
        {"terminal_states_are_final", LINEARIZABLE},
    ),
    (
        "a second leader of a term",
        lambda e: with_samples(e, status_sample("b", 2.5, "leader")),
        {"one_leader_per_term"},
    ),
    (
        "different states at the same index",
        lambda e: with_samples(e, status_sample("b", 2.5, state="x")),
        {"replicas_agree"},
    ),
    (
        "a peer never catches up",
        lambda e: structs.replace(e, final=[*e.final[:2], status_sample("c", 3.0, index=11, state="h11")]),
        {"replicas_agree"},
    ),
    (
        "a quarantined peer",
        lambda e: structs.replace(e, final=[structs.replace(item, quarantined="differs") for item in e.final]),
        {"replicas_agree"},
    ),
    (
        "a 500",
        lambda e: with_requests(e, recorded_request(5, "get", "k1", 90, "unknown", status=500)),
        {"response_statuses_are_expected"},
    ),
    ("a peer exits unexpectedly", incident("peers_stay_up"), {"peers_stay_up"}),
    ("a peer starts with a corrupt WAL", incident("corruption_prevents_startup"), {"corruption_prevents_startup"}),
    (
        "a result has no recorded handler run",
        lambda e: structs.replace(e, effects=(e.effects or [])[1:]),
        {"results_belong_to_attempts_that_ran"},
    ),
    (
        "a result of an attempt under another fence",
        lambda e: with_tasks(e, {"t2": structs.replace(task(2, attempt=2, fence=4), fence=5)}),
        {"results_belong_to_attempts_that_ran"},
    ),
    (
        "decreasing fencing tokens",
        lambda e: structs.replace(e, effects=[effect(1), effect(2, 1, 5), *(e.effects or [])[2:]]),
        {"fencing_tokens_increase"},
    ),
    (
        "one attempt with two fencing tokens",
        lambda e: structs.replace(e, effects=[*(e.effects or ()), effect(1, 1, 2)]),
        {"fencing_tokens_increase"},
    ),
    (
        "two runs with one fencing token",
        lambda e: structs.replace(e, effects=[*(e.effects or ()), structs.replace(effect(1), pid=18)]),
        {"fencing_tokens_increase"},
    ),
    ("a committed step runs again", lambda e: with_runs(e, call_run("reserve", 8)), {"committed_steps_never_repeat"}),
    ("a replay sees another outcome", lambda e: with_runs(e, workflow_run(9, "timeout")), {"replays_agree"}),
    (
        "a signal is read twice",
        lambda e: with_runs(
            with_tasks(e, {"w": workflow(unread_signals=0)}), workflow_run(9, "reserve-7", "signal 1", "signal 1")
        ),
        {"signals_are_delivered_once"},
    ),
    ("a signal is lost", lambda e: with_tasks(e, {"w": workflow(unread_signals=0)}), {"signals_are_delivered_once"}),
    ("a call is not compensated", lambda e: with_runs(e, call_run("charge", 7)), {"sagas_compensate"}),
    (
        "compensations run in the order of the calls",
        lambda e: with_runs(e, call_run("refund", 9)),
        {"sagas_compensate"},
    ),
]


def test_every_check_runs_and_passes_on_records_of_correct_chaos_run() -> None:
    verdicts = guarantees.run_checks(valid_evidence())
    assert {verdict.check: verdict.violations for verdict in verdicts if verdict.violations} == {}
    assert all(verdict.examined for verdict in verdicts)


@pytest.mark.parametrize(
    ("tamper", "expected_checks"), [item[1:] for item in TAMPERED], ids=[item[0] for item in TAMPERED]
)
def test_corrupted_run_records_fail_exactly_the_expected_checks(tamper: Tamper, expected_checks: set[str]) -> None:
    assert failed_checks(tamper(valid_evidence())) == expected_checks


def test_every_check_is_tested_with_corrupted_run_records() -> None:
    every = {check.__name__ for check in (*guarantees.RESPONSE_CHECKS, *guarantees.EFFECT_CHECKS)}
    assert set().union(*(expected_checks for _, _, expected_checks in TAMPERED)) == every


def test_checks_of_handler_execution_logs_are_skipped_when_no_logs_were_collected() -> None:
    verdicts = {
        verdict.check: verdict for verdict in guarantees.run_checks(structs.replace(valid_evidence(), effects=None))
    }
    assert verdicts["fencing_tokens_increase"].examined is None
    assert verdicts["results_belong_to_attempts_that_ran"].examined is None


def test_long_violation_list_is_truncated_with_count() -> None:
    requests = [recorded_request(n, "submit", f"k{n}", 100 + n, task=f"t{n}") for n in range(10, 60)]
    (verdict,) = [item for item in guarantees.run_checks(with_requests(valid_evidence(), *requests)) if item.violations]
    assert verdict.check == "acknowledged_tasks_are_durable"
    assert len(verdict.violations) == guarantees.MAX_REPORTED_VIOLATIONS + 1
    assert verdict.violations[-1] == "... and 30 more"


def test_run_records_round_trip_through_json() -> None:
    assert msgspec.json.decode(msgspec.json.encode(valid_evidence()), type=Evidence) == valid_evidence()
