"""Check the cluster's task records against the orders and the handlers' logs."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import pairwise

from examples.orders.checks.books import Books, CheckResult, TaskRecord, check_result, join_names
from examples.orders.checks.evidence import evidence_of
from examples.orders.demo.submission import SAGA
from examples.orders.expectations import allowed_states
from examples.orders.order import Step, steps_of
from examples.orders.shop.attempts import AttemptStart
from examples.orders.workflows import is_saga


def accepted_once(books: Books) -> CheckResult:
    """Check that the cluster accepted every order, and that a resubmission returned the original task or saga ID."""
    ids: dict[tuple[str, str], set[str]] = defaultdict(set)
    for kind, number, accepted_id in books.acknowledged:
        ids[kind, number].add(accepted_id)
    expected = _submitted(books)
    problems = [f"{number}/{kind} never accepted" for kind, number in sorted(expected - ids.keys())]
    problems += [f"{number}/{kind} has {len(found)} ids" for (kind, number), found in ids.items() if len(found) > 1]
    problems += [f"{number}/{kind} accepted but never ordered" for kind, number in sorted(ids.keys() - expected)]
    sagas, repeats = sum(kind == SAGA for kind, _ in ids), len(books.acknowledged) - len(ids)
    return check_result(
        "orders accepted once",
        problems,
        (
            f"{len(books.orders):,} orders ({sagas:,} sagas); {repeats:,} duplicate sagas and tasks got their "
            "original ID"
        ),
    )


def _submitted(books: Books) -> set[tuple[str, str]]:
    sagas = {(SAGA, order.number) for order in books.orders if is_saga(order)}
    return sagas | {
        (str(step), order.number) for order in books.orders if not is_saga(order) for step in steps_of(order)
    }


def nothing_missing(books: Books) -> CheckResult:
    """Check that every peer reports exactly the expected tasks, in their expected final states."""
    problems = [] if books.tasks_by_peer else ["no peer was queried"]
    for peer, tasks in books.tasks_by_peer.items():
        problems += [f"peer {peer}: {problem}" for problem in _missing(books, tasks)]
    failed = sum(task.state == "failed" for task in books.tasks)
    return check_result(
        "no task lost",
        problems,
        f"{len(books.tasks):,} tasks on every peer, including {failed:,} planned failures",
    )


def _missing(books: Books, tasks: Iterable[TaskRecord]) -> Iterator[str]:
    states: dict[tuple[Step, str], list[str]] = defaultdict(list)
    for task in tasks:
        states[task.step, task.number].append(task.state)
    expected = {
        (step, number): allowed
        for number, expectation in books.expectations.items()
        for step, allowed in allowed_states(expectation).items()
    }
    for (step, number), allowed in expected.items():
        if (step, number) not in states and "" not in allowed:
            yield f"{number}/{step} is missing"
    for (step, number), found in states.items():
        if (step, number) not in expected:
            yield f"{number}/{step} was never ordered"
        elif len(found) > 1 or found[0] not in expected[step, number]:
            yield f"{number}/{step} is {', '.join(found)}"
    known = {task.id for task in tasks} | {task.group for task in tasks}
    for kind, number, accepted_id in books.acknowledged:
        if accepted_id not in known:
            yield f"{number}/{kind}: {accepted_id} was acknowledged and is lost"


def peers_agree(books: Books) -> CheckResult:
    """Check that all peers report the same state, attempt, fencing token, result and times for every task."""
    by_peer = {peer: {task.id: task for task in tasks} for peer, tasks in books.tasks_by_peer.items()}
    problems = [] if len(by_peer) > 1 else [f"{len(by_peer)} peers were queried, nothing to compare"]
    for (left, first), (right, second) in pairwise(by_peer.items()):
        for task_id in sorted(first.keys() | second.keys()):
            left_task, right_task = first.get(task_id), second.get(task_id)
            if left_task != right_task:
                problems.append(
                    f"task {task_id}: {left} reports {_describe(left_task)}, {right} reports {_describe(right_task)}"
                )
    return check_result("peers agree", problems, f"peers {join_names(sorted(by_peer))} report identical tasks")


def _describe(task: TaskRecord | None) -> str:
    if task is None:
        return "nothing"
    return f"{task.state} with fence {task.fence}, result {task.record_id!r}, ended at {task.ended_ms}"


def fences_increase(books: Books) -> CheckResult:
    """Check that fencing tokens strictly increase across the attempts of each task."""
    attempts: dict[tuple[Step, str], list[AttemptStart]] = defaultdict(list)
    for start in books.attempt_starts:
        attempts[start.step, start.number].append(start)
    problems = [] if attempts else ["no attempt was logged"]
    retries = 0
    for (step, number), of_task in attempts.items():
        by_attempt = sorted(of_task, key=lambda start: start.attempt)
        retries += len(by_attempt) - 1
        for left, right in pairwise(by_attempt):
            if right.attempt == left.attempt or right.fence <= left.fence:
                problems.append(
                    f"{number}/{step}: attempt {left.attempt} had fence {left.fence}, "
                    f"attempt {right.attempt} has {right.fence}"
                )
    return check_result(
        "fencing tokens increase", problems, f"{len(books.attempt_starts):,} attempts, including {retries:,} retries"
    )


def results_match_records(books: Books) -> CheckResult:
    """Check that each task's result comes from its last attempt and names the right receipt, movement or parcel."""
    last: dict[tuple[Step, str], tuple[int, int]] = {}
    for start in books.attempt_starts:
        name = (start.step, start.number)
        last[name] = max((start.attempt, start.fence), last.get(name, (0, 0)))
    evidence = evidence_of(books)
    problems = [] if books.tasks else ["no tasks were found"]
    for task in books.tasks:
        name = (task.step, task.number)
        if name in last and last[name] != (task.attempt, task.fence):
            problems.append(
                f"{task.number}/{task.step}: attempt {task.attempt} (fence {task.fence}) was committed, "
                f"but the last attempt was {last[name][0]} (fence {last[name][1]})"
            )
        if name in evidence and evidence[name].record_id != task.record_id:
            problems.append(
                f"{task.number}/{task.step} returned {task.record_id!r}, expected {evidence[name].record_id!r}"
            )
    return check_result("results match records", problems, f"{len(books.tasks):,} tasks compared")
