"""Check Quorate's guarantees against the data collected during a chaos test on real processes.

Each check is a pure black-box function that yields one finding per item it examines. The count is reported, so a check
that examined nothing is not mistaken for a pass.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from quorate.netsim.linearizability import SUBMISSIONS, OperationHistory, SearchBudget
from quorate.netsim.linearizability import check as check_linearizability
from quorate.netsim.linearizability.model import format_value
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
    history_lines,
)

MAX_REPORTED_VIOLATIONS = 20
"""Maximum number of violations listed for one check."""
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


def acknowledged_tasks_are_durable(evidence: Evidence) -> Findings:
    for request in evidence.requests:
        if request.action == SUBMIT and request.outcome == DONE:
            missing = [peer for peer, tasks in evidence.tasks.items() if request.task not in tasks]
            yield (
                f"task {request.task} (key {request.key}) was acknowledged but is missing on {missing}"
                if missing
                else None
            )


def rejected_submissions_have_no_effect(evidence: Evidence) -> Findings:
    outcomes: dict[str, set[str]] = defaultdict(set)
    for request in evidence.requests:
        if request.action == SUBMIT:
            outcomes[request.key].add(request.outcome)
    present = {task.key: (peer, task.id) for peer, tasks in evidence.tasks.items() for task in tasks.values()}
    for key, seen in outcomes.items():
        if seen == {REFUSED}:
            yield f"every submission of key {key} was rejected, but {present[key]} exists" if key in present else None


def one_task_per_idempotency_key(evidence: Evidence) -> Findings:
    """Check that each idempotency key refers to only one task, across all responses and all peers."""
    ids: dict[str, set[str]] = defaultdict(set)
    for request in evidence.requests:
        if request.action == SUBMIT and request.outcome == DONE:
            ids[request.key].add(request.task)
    for tasks in evidence.tasks.values():
        for task in tasks.values():
            if task.key:
                ids[task.key].add(task.id)
    for key, found in ids.items():
        yield f"key {key} belongs to {len(found)} tasks: {sorted(found)}" if len(found) > 1 else None


def no_phantom_tasks(evidence: Evidence) -> Findings:
    submitted_keys = {request.key for request in evidence.requests if request.action == SUBMIT}
    for peer, tasks in evidence.tasks.items():
        for task in tasks.values():
            yield (
                None
                if task.key in submitted_keys
                else f"{peer} has task {task.id} with key {task.key}, which no client submitted"
            )


def every_accepted_task_ends(evidence: Evidence) -> Findings:
    for peer, tasks in evidence.tasks.items():
        for task in tasks.values():
            yield (
                None
                if task.state in TERMINAL_STATES
                else f"task {task.id} is still {task.state} on {peer} after all faults were healed"
            )


def one_result_on_all_peers(evidence: Evidence) -> Findings:
    by_task: dict[str, dict[str, ObservedTask]] = defaultdict(dict)
    for peer, tasks in evidence.tasks.items():
        for task in tasks.values():
            by_task[task.id][peer] = task
    for task_id, reported in by_task.items():
        missing = sorted(set(evidence.tasks) - set(reported))
        if missing:
            yield f"task {task_id} is on {sorted(reported)} and not on {missing}"
        elif any(item != next(iter(reported.values())) for item in reported.values()):
            yield f"peers disagree about task {task_id}: " + "; ".join(
                f"{peer}: {item}" for peer, item in reported.items()
            )
        else:
            yield None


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
        yield (
            None if increases else f"fencing tokens of task {task} do not increase with each attempt: {dict(attempts)}"
        )
    for (task, fence), ran in calls.items():
        where = [f"{effect.peer}/{effect.pid}" for effect in ran]
        yield None if len(ran) == 1 else f"task {task} ran {len(ran)} times with fencing token {fence}: {where}"


def results_belong_to_attempts_that_ran(evidence: Evidence) -> Findings:
    ran = {(effect.task, effect.fence, effect.run) for effect in evidence.effects or ()}
    for peer, tasks in evidence.tasks.items():
        for task in tasks.values():
            if task.state == "succeeded":
                run = task.result.get("run", "") if isinstance(task.result, dict) else ""
                really_ran = (task.id, task.fence, run) in ran
                message = (
                    f"{peer}: no handler run with fencing token {task.fence} produced result {task.result} of "
                    f"task {task.id}"
                )
                yield None if really_ran else message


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
    views, keys = _views_of_workflows(evidence), defaultdict[tuple[str, bool], set[str]](set)
    for request in evidence.requests:
        if request.action == SIGNAL and request.outcome != REFUSED:
            keys[request.task, request.outcome == DONE].add(request.key)
    for task in _ended_workflows(evidence):
        read = [outcome for outcome in views.get(task.id, [()])[-1] if outcome.startswith(SIGNAL)]
        unread, acknowledged = task.workflow.unread_signals if task.workflow else 0, keys[task.id, True]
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
    tasks = {task.id: task for reported in evidence.tasks.values() for task in reported.values()}
    return [task for task in tasks.values() if task.handler == ORDER and task.state in TERMINAL_STATES]


def cancelled_stays_cancelled(evidence: Evidence) -> Findings:
    for request in evidence.requests:
        if request.action == CANCEL and request.outcome == DONE:
            states = {
                peer: tasks[request.task].state for peer, tasks in evidence.tasks.items() if request.task in tasks
            }
            wrong = {peer: state for peer, state in states.items() if state != "cancelled"}
            yield f"cancellation of task {request.task} was acknowledged, but its state is {wrong}" if wrong else None


def reads_see_acknowledged_tasks(evidence: Evidence) -> Findings:
    """Check that a request sent after a task was acknowledged finds that task on any peer."""
    acknowledged_at: dict[str, int] = {}
    for request in evidence.requests:
        if request.action == SUBMIT and request.outcome == DONE:
            acknowledged_at[request.task] = min(acknowledged_at.get(request.task, request.ended_ns), request.ended_ns)
    for request in evidence.requests:
        if (
            request.action in (GET, CANCEL, REQUEST_CANCEL, SIGNAL)
            and acknowledged_at.get(request.task, request.invoked_ns) < request.invoked_ns
        ):
            not_found = request.status == 404
            yield f"{request.via} returned 404 for task {request.task} after it was acknowledged" if not_found else None


def terminal_states_are_final(evidence: Evidence) -> Findings:
    """Check that once a response shows a terminal state, all later responses show the same state."""
    terminal_states: dict[str, tuple[int, str]] = {}
    reported = [item for item in evidence.requests if item.outcome == DONE and item.state in TERMINAL_STATES]
    for request in sorted(reported, key=lambda item: item.ended_ns):
        terminal_states.setdefault(request.task, (request.ended_ns, request.state))
    for request in evidence.requests:
        ended_ns, state = terminal_states.get(request.task, (0, ""))
        if request.outcome == DONE and request.state and state and request.invoked_ns > ended_ns:
            same = request.state == state
            yield (
                None
                if same
                else f"task {request.task} was reported as {state}, but {request.via} later returned {request.state}"
            )
    for peer, tasks in evidence.tasks.items():
        for task, (_, state) in terminal_states.items():
            if task in tasks:
                same = tasks[task].state == state
                yield None if same else f"task {task} was reported as {state}, but is {tasks[task].state} on {peer}"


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
        yield (
            None
            if is_valid
            else f"{request.via} returned unexpected status {request.status} for {request.action}: {request.error}"
        )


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
        if evidence.effects is None:
            verdicts.append(LiveCheckResult(check.__name__, guarantee, None, []))
        else:
            verdicts.append(run_check(check, guarantee, evidence))
    return verdicts


def run_check(check: Callable[[EvidenceT], Findings], guarantee: str, evidence: EvidenceT) -> LiveCheckResult:
    """Run one check and summarize its findings."""
    findings = list(check(evidence))
    violations = [violation for violation in findings if violation is not None]
    reported = violations[:MAX_REPORTED_VIOLATIONS]
    if len(violations) > MAX_REPORTED_VIOLATIONS:
        reported.append(f"... and {len(violations) - MAX_REPORTED_VIOLATIONS} more")
    return LiveCheckResult(check.__name__, guarantee, len(findings), reported)


HISTORY_BUDGET_S = 60.0
HISTORY_CHECK = "client_history_is_linearizable"
HISTORY_GUARANTEE = "linearizable reads: the client history of each key is linearizable"


def check_history(lines: Iterable[Mapping[str, Any]]) -> LiveCheckResult:
    """Check that the client history from `evidence.history_lines` is linearizable. A timeout is a failure."""
    history = OperationHistory(SUBMISSIONS)
    for line in lines:
        history.record(line["process"], line["type"], line["f"], line["value"], line["key"])
    verdict = check_linearizability(history.operations(), SUBMISSIONS, SearchBudget(seconds=HISTORY_BUDGET_S))
    key, violations = format_value(verdict.key), []
    if verdict.counterexample is not None:
        violations.append(f"key {key}: " + "; ".join(map(str, verdict.counterexample.operations)))
    elif verdict.result != "linearizable":
        violations.append(f"the check of key {key} timed out")
    return LiveCheckResult(HISTORY_CHECK, HISTORY_GUARANTEE, verdict.operations, violations)


def run_common_checks(evidence: Evidence) -> list[LiveCheckResult]:
    """Run the guarantee checks and the linearizability check."""
    return [*run_checks(evidence), check_history(history_lines(evidence))]


class ShardOutage(msgspec.Struct, frozen=True):
    """The loss of a whole shard. Times are monotonic nanoseconds."""

    shard: str
    started_ns: int
    restarted_ns: int
    """The time at which the peers were restarted or resumed."""
    ended_ns: int
    """The time at which the peers were ready again."""


class ShardedEvidence(msgspec.Struct, frozen=True):
    """The peers and the evidence of each shard, by shard name, and the outages of whole shards."""

    peers: Mapping[str, Sequence[str]]
    shards: Mapping[str, Evidence]
    outages: Sequence[ShardOutage]


def requests_are_forwarded(run: ShardedEvidence) -> Findings:
    """Check that every shard served requests that entered through a peer of another shard."""
    for shard, evidence in run.shards.items():
        outcomes = [request.outcome for request in evidence.requests if request.via not in run.peers[shard]]
        yield from [None] * outcomes.count(DONE)
        if outcomes and DONE not in outcomes:
            yield f"none of {len(outcomes)} requests for {shard} succeeded through a peer of another shard"


def shards_fail_independently(run: ShardedEvidence) -> Findings:
    """Check that an outage causes no failed request, no lost attempt and no standstill in any other shard."""
    for outage in run.outages:
        for shard, evidence in run.shards.items():
            if shard != outage.shard:
                for problem in _find_errors(evidence, outage, run.peers[outage.shard]):
                    yield problem and f"{shard}, during the outage of {outage.shard}: {problem}"


def _find_errors(evidence: Evidence, outage: ShardOutage, lost_peers: Sequence[str]) -> Findings:
    for request in evidence.requests:
        if (
            request.via not in lost_peers
            and request.ended_ns > outage.started_ns
            and request.invoked_ns < outage.ended_ns
        ):
            # A 409 is the correct response to a request to change a task that has already finished.
            is_served = request.outcome == DONE or (request.action != SUBMIT and request.status == 409)
            yield None if is_served else f"{request.action} of key {request.key} via {request.via}: {request.error}"
    tasks = {task.id: task for held in evidence.tasks.values() for task in held.values()}
    runs = [run for run in evidence.effects or () if outage.started_ns < run.at_ns < outage.ended_ns and not run.label]
    for run in runs:
        task = tasks.get(run.task)
        # The workload makes some attempts fail and cancels some tasks. Every other attempt must commit its result.
        is_expected = run.outcome == "failed" or (
            task is not None and (task.state == "cancelled" or task.fence == run.fence)
        )
        yield None if is_expected else f"attempt {run.attempt} of task {run.task} on {run.peer} was lost"
    started = {run.task for run in evidence.effects or () if run.at_ns < outage.restarted_ns}
    halfway_ns = (outage.started_ns + outage.restarted_ns) // 2
    for request in evidence.requests:
        task = tasks.get(request.task)
        if request.action == SUBMIT and outage.started_ns < request.ended_ns < halfway_ns and task and task.attempt:
            is_expected = task.id in started or task.state == "cancelled"
            yield None if is_expected else f"task {task.id} did not start until the lost shard was back"


SHARD_CHECKS = {
    requests_are_forwarded: "routing: any peer accepts a request for any shard",
    shards_fail_independently: "isolation: losing a whole shard causes no error in the other shards",
}


def run_shard_checks(run: ShardedEvidence) -> list[LiveCheckResult]:
    """Run the checks that involve more than one shard."""
    return [run_check(check, guarantee, run) for check, guarantee in SHARD_CHECKS.items()]


def merge_results(results: Mapping[str, Sequence[LiveCheckResult]]) -> list[LiveCheckResult]:
    """Combine the shards' results of the same checks into one result per check. Each violation names its shard."""
    return [
        LiveCheckResult(
            parts[0].check,
            parts[0].guarantee,
            sum(part.examined or 0 for part in parts),
            [
                f"{shard}: {text}" if shard else text
                for shard, part in zip(results, parts, strict=True)
                for text in part.violations
            ],
        )
        for parts in zip(*results.values(), strict=True)
    ]
