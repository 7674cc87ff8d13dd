"""Never more at work in a warehouse than it has robots, by what the handlers wrote down."""

from bisect import bisect_right
from collections import defaultdict

from examples.orders.checks.books import Books, CheckResult, check_result
from examples.orders.workflows import ROBOT_STEPS, ROBOTS


def throttle_respected(books: Books) -> CheckResult:
    """At no moment did more attempts than `ROBOTS` work in one warehouse, over all peers; somewhere all of them did.
    Whoever is killed or frozen lets go of the robot at that moment.
    """
    warehouses = {order.number: order.country for order in books.orders}
    ends = {(one.step, one.number, one.fence): one.at_ns for one in books.ended}
    cuts: dict[int, list[int]] = defaultdict(list)
    for one in sorted(books.interruptions, key=lambda one: one.at_ns):
        cuts[one.pid].append(one.at_ns)
    moments: dict[str, list[tuple[int, int]]] = defaultdict(list)
    wrong = []
    for begun in books.begun:
        if begun.step not in ROBOT_STEPS:
            continue
        end_ns = ends.get((begun.step, begun.number, begun.fence), 0)
        cut_at = bisect_right(cuts[begun.pid], begun.at_ns)
        cut_ns = cuts[begun.pid][cut_at] if cut_at < len(cuts[begun.pid]) else 0
        until_ns = min(filter(None, (end_ns, cut_ns)), default=0)
        if not until_ns:
            wrong.append(f"{begun.number}/{begun.step} with fence {begun.fence} never let go of its robot")
            continue
        moments[warehouses.get(begun.number, "")] += [(begun.at_ns, 1), (until_ns, -1)]
    most = {warehouse: _peak_concurrency(of_one) for warehouse, of_one in moments.items()}
    wrong += [f"{warehouse}: {count} at once, it has {ROBOTS}" for warehouse, count in most.items() if count > ROBOTS]
    if max(most.values(), default=0) < ROBOTS:
        wrong.append(f"at most {max(most.values(), default=0)} robots were at work at once: nothing held anybody back")
    return check_result("robots enough", wrong, f"at most {ROBOTS} at once in each of {len(most):,} warehouses")


def _peak_concurrency(moments: list[tuple[int, int]]) -> int:
    """How many there were at once; who ends at the moment in which another begins makes room for it."""
    now = most = 0
    for _, change in sorted(moments):
        now += change
        most = max(most, now)
    return most
