"""Check Quorate's guarantees against the data collected during a chaos test on real processes.

Each check is a pure black-box function that yields one finding per item it examines. The count is reported, so a check
that examined nothing is not mistaken for a pass.
"""

import itertools
import sys
from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import TypeVar

import msgspec

from quorate.netsim.linearizability import SUBMISSIONS, OperationHistory, SearchBudget
from quorate.netsim.linearizability import check as check_linearizability
from quorate.netsim.live.evidence import (
    CANCEL,
    DONE,
    GET,
    ORDER,
    REFUSED,
    REQUEST_CANCEL,
    SIGNAL,
    SUBMIT,
    TERMINAL_STATES,
    Evidence,
    HandlerRun,
    ObservedTask,
    RecordedRequest,
    history_events,
)

MAX_REPORTED_VIOLATIONS = 20
"""Maximum number of violations listed for one check."""
HISTORY_BUDGET_S = 60.0
SAGA_CALLS = ("reserve", "charge", "refund", "release")


class LiveCheckResult(msgspec.Struct, frozen=True):
    """The result of one check.

    `examined` counts the items checked, and is None if the run did not collect the data that the check needs.
    """

    check: str
    guarantee: str
    examined: int | None
    violations: list[str]


EvidenceT = TypeVar("EvidenceT")
Findings = Iterator[str | None]
"""One element per examined item: None if it is valid, otherwise a description of the violation."""


def _acknowledged(evidence: Evidence, action: str) -> list[RecordedRequest]:
    return [request for request in evidence.requests if request.action == action and request.outcome == DONE]


def _reported_tasks(evidence: Evidence) -> list[tuple[str, ObservedTask]]:
    """Return every task of every peer, each with the ID of that peer."""
    return [(peer, task) for peer, tasks in evidence.tasks.items() for task in tasks.values()]


def acknowledged_tasks_are_durable(evidence: Evidence) -> Findings:
    for request in _acknowledged(evidence, SUBMIT):
        missing = [peer for peer, tasks in evidence.tasks.items() if request.task not in tasks]
        yield f"the acknowledged task {request.task} (key {request.key}) is missing on {missing}" if missing else None


def rejected_submissions_have_no_effect(evidence: Evidence) -> Findings:
    outcomes: dict[str, set[str]] = defaultdict(set)
    for request in evidence.requests:
        if request.action == SUBMIT:
            outcomes[request.key].add(request.outcome)
    present = {task.key: (peer, task.id) for peer, task in _reported_tasks(evidence)}
    for key, seen in outcomes.items():
        if seen == {REFUSED}:
            yield f"every submission of key {key} was rejected, but {present[key]} exists" if key in present else None


def one_task_per_idempotency_key(evidence: Evidence) -> Findings:
    """Check that each idempotency key refers to only one task, across all responses and all peers."""
    ids: dict[str | None, set[str]] = defaultdict(set)
    for request in _acknowledged(evidence, SUBMIT):
        ids[request.key].add(request.task)
    for _, task in _reported_tasks(evidence):
        ids[task.key].add(task.id)
    for key, found in ids.items():
        yield f"key {key} belongs to {len(found)} tasks: {sorted(found)}" if key and len(found) > 1 else None


def no_phantom_tasks(evidence: Evidence) -> Findings:
    submitted = {request.key for request in evidence.requests if request.action == SUBMIT}
    for peer, task in _reported_tasks(evidence):
        yield None if task.key in submitted else f"{peer} has task {task.id}, but no client submitted key {task.key}"


def every_accepted_task_ends(evidence: Evidence) -> Findings:
    for peer, task in _reported_tasks(evidence):
        yield None if task.state in TERMINAL_STATES else f"task {task.id} is still {task.state} on {peer} after healing"


def one_result_on_all_peers(evidence: Evidence) -> Findings:
    for task_id, task in {task.id: task for _, task in _reported_tasks(evidence)}.items():
        reported = {peer: tasks.get(task_id) for peer, tasks in evidence.tasks.items()}
        is_equal = all(other == task for other in reported.values())
        yield None if is_equal else f"peers disagree about task {task_id}: {reported}"


def fencing_tokens_increase(evidence: Evidence) -> Findings:
    """Check that a task's fencing tokens increase with each attempt, and that no two handler calls share a token."""
    runs: dict[str, dict[int, set[int]]] = defaultdict(lambda: defaultdict(set))
    calls: dict[tuple[str, int], list[HandlerRun]] = defaultdict(list)
    for effect in evidence.effects or ():
        if effect.label in ("", ORDER):  # A step that is lost with its peer runs again under the same number.
            runs[effect.task][effect.attempt].add(effect.fence)
        calls[effect.task, effect.fence].append(effect)
    for task, attempts in runs.items():
        fences = [sorted(found) for _, found in sorted(attempts.items())]
        flat = [fence for found in fences for fence in found]
        increases = len(flat) == len(fences) and all(earlier < later for earlier, later in itertools.pairwise(flat))
        yield None if increases else f"the fencing tokens of task {task} do not increase: {dict(attempts)}"
    for (task, fence), ran in calls.items():
        where = [f"{effect.peer}/{effect.pid}" for effect in ran]
        yield None if len(ran) == 1 else f"task {task} ran {len(ran)} times with fencing token {fence}: {where}"


def results_belong_to_attempts_that_ran(evidence: Evidence) -> Findings:
    ran = {(effect.task, effect.fence, effect.run) for effect in evidence.effects or ()}
    for peer, task in _reported_tasks(evidence):
        if task.state == "succeeded":
            run = task.result.get("run", "") if isinstance(task.result, dict) else ""
            message = f"{peer}: no run with fencing token {task.fence} produced result {task.result} of task {task.id}"
            yield None if (task.id, task.fence, run) in ran else message


def committed_steps_never_repeat(evidence: Evidence) -> Findings:
    """Check that a run whose result a workflow has seen was the last run of its call."""
    runs = {run.run: run for run in evidence.effects or ()}
    last_fences = {run.task: run.fence for run in sorted(runs.values(), key=lambda run: run.fence)}
    for committed in sorted({outcome for run in runs.values() for outcome in run.seen} & runs.keys()):
        run = runs[committed]
        yield f"call {run.label} ran again after run {committed}" if last_fences[run.task] > run.fence else None


def replays_agree(evidence: Evidence) -> Findings:
    for task, views in _views_of_workflows(evidence).items():
        for view in views:
            is_prefix = view == views[-1][: len(view)]
            yield None if is_prefix else f"one attempt of workflow {task} saw {view}, and another saw {views[-1]}"


def signals_are_delivered_once(evidence: Evidence) -> Findings:
    """Check that a workflow reads its signals once and in order, and reports the other ones as unread."""
    views = _views_of_workflows(evidence)
    keys = defaultdict[tuple[str, bool], set[str]](set)
    for request in evidence.requests:
        if request.action == SIGNAL and request.outcome != REFUSED:
            keys[request.task, request.outcome == DONE].add(request.key)
    for task in _ended_workflows(evidence):
        read = [outcome for outcome in views.get(task.id, [()])[-1] if outcome.startswith(SIGNAL)]
        unread = task.workflow.unread_signals if task.workflow else 0
        acknowledged = keys[task.id, True]
        is_valid = read == [f"{SIGNAL} {number + 1}" for number in range(len(read))]
        is_valid &= len(acknowledged) <= len(read) + unread <= len(acknowledged | keys[task.id, False])
        yield None if is_valid else f"workflow {task.id} read {read} of {sorted(acknowledged)}, with {unread} unread"


def sagas_compensate(evidence: Evidence) -> Findings:
    """Check that a workflow that did not succeed undid its calls in reverse order, and that no other did."""
    started: dict[str, int] = {}
    for run in evidence.effects or ():
        started.setdefault(run.label, run.at_ns)
    for task in _ended_workflows(evidence):
        reserve, charge, refund, release = (started.get(f"{task.id} {call}", 0) for call in SAGA_CALLS)
        is_undone = bool(release or not reserve) and bool(refund or not charge) and refund <= release
        is_valid = not refund and not release if task.state == "succeeded" else is_undone
        yield None if is_valid else f"workflow {task.id} is {task.state}; refund at {refund}, release at {release}"


def _views_of_workflows(evidence: Evidence) -> dict[str, list[tuple[str, ...]]]:
    """Return the outcomes that the attempts of each workflow saw, with the longest list last."""
    views = defaultdict(list)
    for run in sorted(evidence.effects or (), key=lambda run: len(run.seen)):
        if run.label == ORDER:
            views[run.task].append(run.seen)
    return views


def _ended_workflows(evidence: Evidence) -> list[ObservedTask]:
    tasks = {task.id: task for _, task in _reported_tasks(evidence)}
    return [task for task in tasks.values() if task.handler == ORDER and task.state in TERMINAL_STATES]


def cancelled_stays_cancelled(evidence: Evidence) -> Findings:
    for request in _acknowledged(evidence, CANCEL):
        states = {peer: tasks[request.task].state for peer, tasks in evidence.tasks.items() if request.task in tasks}
        wrong = {peer: state for peer, state in states.items() if state != "cancelled"}
        yield f"cancellation of task {request.task} was acknowledged, but its state is {wrong}" if wrong else None


def reads_see_acknowledged_tasks(evidence: Evidence) -> Findings:
    """Check that a request sent after a task was acknowledged finds that task on any peer."""
    acknowledged_at: dict[str, int] = {}
    for request in _acknowledged(evidence, SUBMIT):
        acknowledged_at[request.task] = min(acknowledged_at.get(request.task, request.ended_ns), request.ended_ns)
    for request in evidence.requests:
        if request.action != SUBMIT and acknowledged_at.get(request.task, request.invoked_ns) < request.invoked_ns:
            not_found = request.status == 404
            yield f"{request.via} returned 404 for task {request.task} after it was acknowledged" if not_found else None


def terminal_states_are_final(evidence: Evidence) -> Findings:
    """Check that once a response shows a terminal state, all later responses show the same state."""
    done = [request for request in evidence.requests if request.outcome == DONE and request.state]
    first: dict[str, RecordedRequest] = {}
    for request in sorted(done, key=lambda request: request.ended_ns):
        if request.state in TERMINAL_STATES:
            first.setdefault(request.task, request)
    reports = [(request.invoked_ns, request.via, request.task, request.state) for request in done]
    reports += [(sys.maxsize, peer, task.id, task.state) for peer, task in _reported_tasks(evidence)]
    for asked_ns, peer, task, state in reports:
        if task in first and asked_ns > first[task].ended_ns:
            final = first[task].state
            yield None if state == final else f"task {task} was reported as {final}, but {peer} later reported {state}"


def one_leader_per_term(evidence: Evidence) -> Findings:
    leaders: dict[int, set[str]] = defaultdict(set)
    for sample in evidence.samples:
        if sample.role == "leader":
            leaders[sample.term].add(sample.peer)
    for term, found in leaders.items():
        yield f"term {term} had several leaders: {sorted(found)}" if len(found) > 1 else None


def replicas_agree(evidence: Evidence) -> Findings:
    """Check that state hashes match at equal indexes, and that all peers finish at the same index."""
    hashes: dict[int, dict[str, str]] = defaultdict(dict)
    for sample in (*evidence.samples, *evidence.final):
        hashes[sample.applied_index].setdefault(sample.state_hash, sample.peer)
    for index, found in hashes.items():
        yield f"states differ at index {index}: {found}" if len(found) > 1 else None
    if evidence.final:
        indexes = {sample.peer: sample.applied_index for sample in evidence.final}
        yield f"peers did not converge on one applied index: {indexes}" if len(set(indexes.values())) > 1 else None
    for sample in evidence.final:
        yield f"{sample.peer} is quarantined: {sample.quarantined}" if sample.quarantined else None


def response_statuses_are_expected(evidence: Evidence) -> Findings:
    """Check that no valid request received a 500 or a validation error."""
    expected = {SUBMIT: {201, 503, 429, 504, 0}, GET: {200, 404, 503, 429, 504, 0}}
    expected |= {action: {200, 404, 409, 503, 429, 504, 0} for action in (CANCEL, REQUEST_CANCEL, SIGNAL)}
    for request in evidence.requests:
        is_valid = request.status in expected[request.action]
        yield None if is_valid else f"{request.via} returned {request.status} for {request.action}: {request.error}"


def peers_stay_up(evidence: Evidence) -> Findings:
    """Check that no peer exited unexpectedly, logged a traceback or failed to restart."""
    yield from _incidents(evidence, peers_stay_up)
    yield from (None for _ in evidence.tasks)


def corruption_prevents_startup(evidence: Evidence) -> Findings:
    yield from _incidents(evidence, corruption_prevents_startup)
    yield from (None for _ in range(evidence.fault_counts.get("corrupt_wal", 0)))


def _incidents(evidence: Evidence, check: "Check") -> Findings:
    for item in evidence.incidents:
        if item.check == check.__name__:
            yield f"{item.at:.1f} s, {item.peer}: {item.message}"


def client_history_is_linearizable(evidence: Evidence) -> Findings:
    """Check the history of the clients' requests. A search that runs out of time is a failure."""
    history = OperationHistory(SUBMISSIONS)
    for event in history_events(evidence):
        history.record(event.process, event.type, event.f, event.value, event.key)
    operations = history.operations()
    verdict = check_linearizability(operations, SUBMISSIONS, SearchBudget(seconds=HISTORY_BUDGET_S))
    yield from [None] * len(operations) if verdict.result == "linearizable" else [str(verdict)]


Check = Callable[[Evidence], Findings]

RESPONSE_CHECKS: dict[Check, str] = {
    acknowledged_tasks_are_durable: "durability: every task acknowledged with 201 exists on every peer",
    rejected_submissions_have_no_effect: "explicit outcomes: a rejected submission creates no task",
    one_task_per_idempotency_key: "idempotency: a key maps to one task in every response and on every peer",
    no_phantom_tasks: "explicit outcomes: every task was submitted by a client",
    every_accepted_task_ends: "at-least-once execution: every accepted task finishes after the faults end",
    one_result_on_all_peers: "at-most-once commit: all peers have the same result for each task",
    cancelled_stays_cancelled: "at-most-once commit: an acknowledged cancellation is final",
    reads_see_acknowledged_tasks: "linearizable reads: a read sees every task acknowledged before it",
    terminal_states_are_final: "linearizable reads: a reported terminal state never changes",
    client_history_is_linearizable: "linearizable reads: the client history of each key is linearizable",
    one_leader_per_term: "election safety: each term has at most one leader",
    replicas_agree: "replicas have equal states at equal indexes and converge on one index",
    response_statuses_are_expected: "explicit outcomes: every response has a documented status other than 500",
    peers_stay_up: "no peer exits unexpectedly, and every peer recovers",
    corruption_prevents_startup: "durability: a peer with a corrupt write-ahead log does not start",
}
EFFECT_CHECKS: dict[Check, str] = {
    fencing_tokens_increase: "fencing: tokens increase with each attempt and are never reused",
    results_belong_to_attempts_that_ran: "at-most-once commit: each result comes from the run with its fencing token",
    committed_steps_never_repeat: "durable workflows: a step whose outcome was committed never runs again",
    replays_agree: "durable workflows: every replay sees the same outcomes in the same order",
    signals_are_delivered_once: "durable workflows: a signal is read once and in order, or reported as unread",
    sagas_compensate: "durable workflows: a saga compensates in reverse order, and only if it does not succeed",
}


def run_checks(evidence: Evidence) -> list[LiveCheckResult]:
    """Run every check and return the results in a fixed order."""
    verdicts = [run_check(check, guarantee, evidence) for check, guarantee in RESPONSE_CHECKS.items()]
    for check, guarantee in EFFECT_CHECKS.items():
        skipped = LiveCheckResult(check.__name__, guarantee, None, [])
        verdicts.append(skipped if evidence.effects is None else run_check(check, guarantee, evidence))
    return verdicts


def run_check(check: Callable[[EvidenceT], Findings], guarantee: str, evidence: EvidenceT) -> LiveCheckResult:
    """Run one check and summarize its findings."""
    findings = list(check(evidence))
    violations = [violation for violation in findings if violation is not None]
    reported = violations[:MAX_REPORTED_VIOLATIONS]
    if len(violations) > MAX_REPORTED_VIOLATIONS:
        reported.append(f"... and {len(violations) - MAX_REPORTED_VIOLATIONS} more")
    return LiveCheckResult(check.__name__, guarantee, len(findings), reported)
