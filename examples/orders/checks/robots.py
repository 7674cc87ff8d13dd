"""Check that no warehouse ran more stock-moving tasks at a time than it has robots to move the goods."""

from bisect import bisect_right
from collections import defaultdict

from examples.orders.checks.books import Books, CheckResult, check_result
from examples.orders.workflows import ROBOT_STEPS, ROBOTS


def throttle_respected(books: Books) -> CheckResult:
    """Check that no warehouse ran more than `ROBOTS` tasks at a time, and that at least one reached that limit.

    When the demo kills or freezes a peer, the cluster gives that peer's tasks to other peers. An attempt therefore
    counts as running only until its peer is killed or frozen.

    The demo records the time of such a fault just before it sends the signal, so the peer can still start an attempt
    after the recorded time. To avoid counting that attempt, the check skips any attempt that started after a fault on
    its peer and whose task was later run again.
    """
    warehouses = {order.number: order.country for order in books.orders}
    ends = {(record.step, record.number, record.fence): record.at_ns for record in books.ended}
    interruptions: dict[int, list[int]] = defaultdict(list)
    for record in sorted(books.interruptions, key=lambda record: record.at_ns):
        interruptions[record.pid].append(record.at_ns)
    last_fences = {(task.step, task.number): task.fence for task in books.tasks}
    changes: dict[str, list[tuple[int, int]]] = defaultdict(list)
    problems = []
    for start in books.attempt_starts:
        if start.step not in ROBOT_STEPS:
            continue
        end_ns = ends.get((start.step, start.number, start.fence), 0)
        index = bisect_right(interruptions[start.pid], start.at_ns)
        if index > 0 and start.fence < last_fences.get((start.step, start.number), 0):
            continue
        interrupted_ns = interruptions[start.pid][index] if index < len(interruptions[start.pid]) else 0
        until_ns = min(filter(None, (end_ns, interrupted_ns)), default=0)
        if not until_ns:
            problems.append(f"{start.number}/{start.step} with fence {start.fence} never finished")
            continue
        changes[warehouses.get(start.number, "")] += [(start.at_ns, 1), (until_ns, -1)]
    peak = {warehouse: _peak_concurrency(deltas) for warehouse, deltas in changes.items()}
    problems += [
        f"{warehouse}: {count} concurrent tasks, limit {ROBOTS}" for warehouse, count in peak.items() if count > ROBOTS
    ]
    if max(peak.values(), default=0) < ROBOTS:
        problems.append(f"the limit was never reached: peak concurrency was {max(peak.values(), default=0)}")
    return check_result(
        "throttle respected", problems, f"at most {ROBOTS} concurrent tasks in each of {len(peak):,} warehouses"
    )


def _peak_concurrency(changes: list[tuple[int, int]]) -> int:
    """Return the highest number of concurrent tasks, given (time, +1) for each start and (time, -1) for each end.

    A task that ends exactly when another starts does not overlap with it.
    """
    now = peak = 0
    for _, change in sorted(changes):
        now += change
        peak = max(peak, now)
    return peak
