"""The recurring report: one for each occasion, whatever happened meanwhile."""

from collections import Counter

from examples.orders.checks.books import Books, CheckResult, check_result


def reported_once(books: Books) -> CheckResult:
    """Each occasion from the first to the last has one task, and each task filed one report."""
    occasions = Counter(task.occurrence_ms for task in books.report_tasks)
    wrong = [f"{count} tasks for the occasion {at_ms}" for at_ms, count in occasions.items() if count > 1]
    if occasions:
        due = range(min(occasions), max(occasions) + 1, books.report_every_ms)
        wrong += [f"no task for the occasion {at_ms}" for at_ms in due if at_ms not in occasions]
        wrong += [f"a task for {at_ms}, which is no occasion" for at_ms in occasions if at_ms not in due]
    else:
        wrong.append("no report was due")
    wrong += [f"report task {task.id} is {task.state}" for task in books.report_tasks if task.state != "succeeded"]
    filed = Counter(report.task for report in books.reports)
    due_tasks = {task.id for task in books.report_tasks}
    wrong += [f"{count} reports of task {task}" for task, count in filed.items() if count > 1]
    wrong += [f"no report of task {task}" for task in sorted(due_tasks - filed.keys())]
    wrong += [f"a report of task {task}, which nobody knows" for task in sorted(filed.keys() - due_tasks)]
    return check_result(
        "reported once", wrong, f"{len(books.reports):,} reports, one every {books.report_every_ms / 1000:g} s"
    )
