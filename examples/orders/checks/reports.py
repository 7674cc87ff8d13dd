"""Check that the shop's periodic report was written exactly once for each scheduled time."""

from collections import Counter

from examples.orders.checks.books import Books, CheckResult, check_result


def reported_once(books: Books) -> CheckResult:
    """Check that the report schedule created one task each time it was due, and that each task wrote one report."""
    occurrences = Counter(task.occurrence_ms for task in books.report_tasks)
    problems = [f"{count} tasks for the occurrence at {at_ms}" for at_ms, count in occurrences.items() if count > 1]
    if occurrences:
        due = range(min(occurrences), max(occurrences) + 1, books.report_every_ms)
        problems += [f"no task for the occurrence at {at_ms}" for at_ms in due if at_ms not in occurrences]
        problems += [f"unexpected task for the unscheduled time {at_ms}" for at_ms in occurrences if at_ms not in due]
    else:
        problems.append("no report was due")
    problems += [f"report task {task.id} is {task.state}" for task in books.report_tasks if task.state != "succeeded"]
    filed = Counter(report.task for report in books.reports)
    due_tasks = {task.id for task in books.report_tasks}
    problems += [f"{count} reports of task {task}" for task, count in filed.items() if count > 1]
    problems += [f"no report of task {task}" for task in sorted(due_tasks - filed.keys())]
    problems += [f"a report from the unknown task {task}" for task in sorted(filed.keys() - due_tasks)]
    return check_result(
        "scheduled reports ran once",
        problems,
        f"{len(books.reports):,} reports, one every {books.report_every_ms / 1000:g} s",
    )
