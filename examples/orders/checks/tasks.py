"""What the cluster says of its tasks, against what was ordered and what the handlers wrote down."""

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
    """Every saga and every step of a chain was accepted, and a repeat was told the id of the first."""
    ids: dict[tuple[str, str], set[str]] = defaultdict(set)
    for what, number, told in books.acknowledged:
        ids[what, number].add(told)
    expected = _submitted(books)
    wrong = [f"{number}/{what} never accepted" for what, number in sorted(expected - ids.keys())]
    wrong += [f"{number}/{what} has {len(found)} ids" for (what, number), found in ids.items() if len(found) > 1]
    wrong += [f"{number}/{what} accepted but never ordered" for what, number in sorted(ids.keys() - expected)]
    sagas, repeats = sum(what == SAGA for what, _ in ids), len(books.acknowledged) - len(ids)
    return check_result(
        "accepted once",
        wrong,
        f"{sagas:,} sagas and {len(ids) - sagas:,} tasks of {len(books.orders):,} orders; "
        f"{repeats:,} repeats were told the first id",
    )


def _submitted(books: Books) -> set[tuple[str, str]]:
    sagas = {(SAGA, order.number) for order in books.orders if is_saga(order)}
    return sagas | {
        (str(step), order.number) for order in books.orders if not is_saga(order) for step in steps_of(order)
    }


def nothing_missing(books: Books) -> CheckResult:
    """Every task that has to be there is in every peer's answer and has ended as it had to; no other is there."""
    wrong = [] if books.answers else ["no peer was asked"]
    for peer, tasks in books.answers.items():
        wrong += [f"{words}, says {peer}" for words in _missing(books, tasks)]
    failed = sum(task.state == "failed" for task in books.tasks)
    return check_result(
        "nothing missing",
        wrong,
        f"{len(books.tasks):,} tasks, {failed:,} of them failed as they had to, say {join_names(sorted(books.answers))}",
    )


def _missing(books: Books, tasks: Iterable[TaskRecord]) -> Iterator[str]:
    states: dict[tuple[Step, str], list[str]] = defaultdict(list)
    for task in tasks:
        states[task.step, task.number].append(task.state)
    expected = {
        (step, number): allowed
        for number, course in books.expectations.items()
        for step, allowed in allowed_states(course).items()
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
    for what, number, told in books.acknowledged:
        if told not in known:
            yield f"{number}/{what}: {told} was acknowledged and is lost"


def peers_agree(books: Books) -> CheckResult:
    """Every peer tells the same of every task: state, attempt, fence, result, times."""
    by_peer = {peer: {task.id: task for task in tasks} for peer, tasks in books.answers.items()}
    wrong = [] if len(by_peer) > 1 else [f"{len(by_peer)} peers were asked, nothing to compare"]
    for (one, first), (two, second) in pairwise(by_peer.items()):
        for task_id in sorted(first.keys() | second.keys()):
            mine, other = first.get(task_id), second.get(task_id)
            if mine != other:
                wrong.append(f"task {task_id}: {one} says {_describe(mine)}, {two} says {_describe(other)}")
    return check_result("peers agree", wrong, f"{join_names(sorted(by_peer))} tell the same, field by field")


def _describe(task: TaskRecord | None) -> str:
    if task is None:
        return "nothing"
    return f"{task.state} with fence {task.fence}, result {task.record_id!r}, ended at {task.ended_ms}"


def fences_increase(books: Books) -> CheckResult:
    """Of two attempts of one task the later one has the higher fence, and no two share one."""
    attempts: dict[tuple[Step, str], list[AttemptStart]] = defaultdict(list)
    for begun in books.begun:
        attempts[begun.step, begun.number].append(begun)
    wrong = [] if attempts else ["no attempt was logged"]
    again = 0
    for (step, number), of_task in attempts.items():
        by_attempt = sorted(of_task, key=lambda one: one.attempt)
        again += len(by_attempt) - 1
        for one, two in pairwise(by_attempt):
            if two.attempt == one.attempt or two.fence <= one.fence:
                wrong.append(
                    f"{number}/{step}: attempt {one.attempt} had fence {one.fence}, "
                    f"attempt {two.attempt} has {two.fence}"
                )
    return check_result(
        "fences rise", wrong, f"{len(books.begun):,} attempts, {again:,} of them not the first of their step"
    )


def results_match_records(books: Books) -> CheckResult:
    """Of each task one attempt counts: the last that began. Its result names the receipt, movement or parcel that is
    there.
    """
    last: dict[tuple[Step, str], tuple[int, int]] = {}
    for begun in books.begun:
        name = (begun.step, begun.number)
        last[name] = max((begun.attempt, begun.fence), last.get(name, (0, 0)))
    evidence = evidence_of(books)
    wrong = [] if books.tasks else ["no task to look at"]
    for task in books.tasks:
        name = (task.step, task.number)
        if name in last and last[name] != (task.attempt, task.fence):
            wrong.append(
                f"{task.number}/{task.step}: attempt {task.attempt} with fence {task.fence} counts, "
                f"the last that began was {last[name][0]} with {last[name][1]}"
            )
        if name in evidence and evidence[name].record_id != task.record_id:
            wrong.append(
                f"{task.number}/{task.step} tells {task.record_id!r}, the records {evidence[name].record_id!r}"
            )
    return check_result("results are true", wrong, f"{len(books.tasks):,} results name what is in the records")
