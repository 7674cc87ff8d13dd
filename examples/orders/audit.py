"""The audit, which compares the orders with the records of the services and with the cluster's tasks.

Each check yields the problems that it finds. Expectations come from the orders alone, never from the application, and a
check that finds nothing to examine fails. The speed of the machine never fails a check: a check that it has prevented
yields `Unconfirmed`, and timings are only observations.
"""

import math
import re
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator
from dataclasses import dataclass, field
from functools import cached_property
from itertools import accumulate, pairwise
from statistics import median

from examples.orders.partners import ROBOT_ACTIONS, UNDOES, Outcome, Partners, Record, total_payments
from examples.orders.shop import ROBOTS, SIGNATURE_CENTS, Order
from examples.processes import remove_attempt_failures
from quorate.types import TaskInfo

MIN_INTERRUPTED = 5
REPORT_EVERY_S = 2
ACTIONS = {
    "sell": ("bank.charge", "warehouse.reserve", "carrier.ship"),
    "take_back": ("carrier.collect", "warehouse.restock", "bank.refund"),
    "write_off": ("warehouse.write_off",),
}
HANDLERS = {"bank.charge": "orders.charge", "bank.void": "orders.void", "bank.refund": "orders.refund"}
HANDLERS |= dict.fromkeys(ROBOT_ACTIONS, "orders.move") | {"warehouse.reserve": "orders.reserve"}
"""The handler of each action that is a task. The other actions are inline steps."""
BREAKER_TRANSITIONS = {("opened", "half_open"), ("half_open", "opened"), ("half_open", "closed"), ("closed", "opened")}
COMPENSATIONS = {action: compensation for compensation, action in UNDOES.items()}


def plan(order: Order, obstacle: str) -> list[tuple[str, Outcome]]:
    """Return the actions that an order must cause, in order, each with its outcome."""
    actions = [action for action in ACTIONS[order.kind] if order.cents or not action.startswith("bank.")]
    done = actions[: actions.index(obstacle)] if obstacle in actions else actions
    steps: list[tuple[str, Outcome]] = [(action, "applied") for action in done]
    if obstacle in actions:
        steps.extend([(obstacle, "refused"), (COMPENSATIONS[obstacle], "nothing to undo")])
    if obstacle:
        steps.extend((COMPENSATIONS[action], "applied") for action in reversed(done))
    return steps


@dataclass
class Incident:
    """A killed or frozen peer. `running` has the requests whose responses it was waiting for."""

    kind: str
    peer: str
    at_s: float
    running: list[Record]
    ready_s: float = math.inf


@dataclass
class Books:
    """Everything that the audit examines."""

    partners: Partners
    acknowledged: list[tuple[str, str]] = field(default_factory=list)
    """The order number and the task ID of each submission, including duplicates."""
    tasks_by_peer: dict[str, list[TaskInfo]] = field(default_factory=dict)
    incidents: list[Incident] = field(default_factory=list)
    breaker_states: list[str] = field(default_factory=list)
    failover_s: float = math.inf
    totals: dict[str, int] = field(default_factory=dict)
    logs: dict[str, str] = field(default_factory=dict)

    @cached_property
    def tasks(self) -> dict[str, TaskInfo]:
        return {task.id: task for task in next(iter(self.tasks_by_peer.values()))}

    @cached_property
    def expected(self) -> list[tuple[Order, str, Outcome]]:
        orders, obstacles = self.partners.orders, self.partners.obstacles
        return [(order, *step) for number, order in orders.items() for step in plan(order, obstacles[number])]

    @cached_property
    def effects(self) -> dict[str, list[Record]]:
        """The requests that took effect, by order number and in the order of their arrival."""
        effects = defaultdict(list)
        for record in self.partners.records:
            if record.outcome == "applied":
                effects[record.request.order].append(record)
        return effects

    @cached_property
    def attempts(self) -> dict[tuple[str, str], list[Record]]:
        """All requests for each action of each order, by attempt number."""
        attempts = defaultdict(list)
        for record in sorted(self.partners.records, key=lambda each: (each.request.attempt, each.request.fence)):
            attempts[record.request.action, record.request.order].append(record)
        return attempts

    def was_repeated(self, record: Record) -> bool:
        return self.attempts[record.request.action, record.request.order][-1].request.fence > record.request.fence


@dataclass(frozen=True)
class Unconfirmed:
    """The reason why a check has not passed although no result is wrong, such as a fault that missed its moment."""

    reason: str


Findings = Iterator[str | Unconfirmed]
Check = Callable[[Books], Findings]
CHECKS: list[Check] = []


def check(function: Check) -> Check:
    CHECKS.append(function)
    return function


def audit(books: Books, checks: Iterable[Check] = CHECKS) -> tuple[dict[str, list[str]], dict[str, str]]:
    """Return the problems of each check that fails, and the first reason of each other check that has not passed."""
    failures = {}
    unconfirmed = {}
    for each in checks:
        name = each.__name__.replace("_", " ")
        findings = list(each(books))
        if problems := [finding for finding in findings if isinstance(finding, str)]:
            failures[name] = problems
        elif reasons := [finding.reason for finding in findings if isinstance(finding, Unconfirmed)]:
            unconfirmed[name] = reasons[0]
    return failures, unconfirmed


def compare(expected: Iterable[Hashable], found: Iterable[Hashable]) -> Iterator[str]:
    due, actual = Counter(expected), Counter(found)
    if not due:
        yield "there is nothing to examine"
    for item in (actual - due) + (due - actual):
        yield f"{item}: found {actual[item]}, expected {due[item]}"


def compare_effects(books: Books, service: str) -> Iterator[str]:
    expected = [
        (order.number, action, order.cents if service == "bank" else order.quantity, order.country)
        for order, action, outcome in books.expected
        if outcome == "applied" and action.startswith(service)
    ]
    found = (record.request for records in books.effects.values() for record in records)
    return compare(expected, ((r.order, r.action, r.amount, r.country) for r in found if r.action.startswith(service)))


@check
def payments_made_once(books: Books) -> Iterator[str]:
    return compare_effects(books, "bank")


@check
def stock_moved_once(books: Books) -> Iterator[str]:
    return compare_effects(books, "warehouse")


@check
def parcels_sent_once(books: Books) -> Iterator[str]:
    return compare_effects(books, "carrier")


@check
def stock_levels_match(books: Books) -> Iterator[str]:
    due = books.partners.opening_stock.copy()
    for number, order in books.partners.orders.items():
        if not books.partners.obstacles[number]:
            due[order.country] += order.quantity if order.kind == "take_back" else -order.quantity
    return compare(due.items(), books.partners.stock.items())


@check
def sales_are_all_or_nothing(books: Books) -> Iterator[str]:
    outcomes = set()
    for order in (order for order in books.partners.orders.values() if order.kind == "sell"):
        balance = Counter[str]()
        for request in (record.request for record in books.effects[order.number]):
            balance[UNDOES.get(request.action, request.action)] += request.amount * (
                -1 if request.action in UNDOES else 1
            )
        amounts = [balance[action] for action in ACTIONS["sell"]]
        outcomes.add(any(amounts))
        if any(amounts) and amounts != [order.cents, order.quantity, order.quantity]:
            yield f"{order.number} is partially complete: {dict(balance)}"
    if len(outcomes) < 2:
        yield "expected both completed and undone sales"


@check
def steps_ran_in_order(books: Books) -> Iterator[str]:
    for number, order in books.partners.orders.items():
        expected = [action for action, outcome in plan(order, books.partners.obstacles[number]) if outcome == "applied"]
        if (found := [record.request.action for record in books.effects[number]]) != expected:
            yield f"{number}: ran {found}, expected {expected}"
        for before, after in pairwise(books.effects[number]):
            if after.request.action not in UNDOES and after.request.after != before.id:
                yield f"{number}: {after.request.action} received {after.request.after!r}, expected {before.id!r}"


@check
def orders_accepted_once(books: Books) -> Iterator[str]:
    yield from compare(books.partners.orders.keys(), (number for number, _ in set(books.acknowledged)))
    for number, task in books.acknowledged:
        if task not in books.tasks or books.tasks[task].key != number:
            yield f"{number} was acknowledged as {task}, which is lost"


@check
def no_task_lost(books: Books) -> Iterator[str]:
    expected = [
        (number, f"orders.{order.kind}", "failed" if books.partners.obstacles[number] else "succeeded")
        for number, order in books.partners.orders.items()
    ]
    for order, action, outcome in books.expected:
        if action in HANDLERS:
            expected.append((order.number, HANDLERS[action], "failed" if outcome == "refused" else "succeeded"))
    found = [task for task in books.tasks.values() if "order" in task.args]
    return compare(expected, ((task.args["order"]["number"], task.handler, task.state) for task in found))


@check
def peers_agree(books: Books) -> Iterator[str]:
    if len(books.tasks_by_peer) < 2:
        yield "there are no peers to compare"
    for peer, tasks in books.tasks_by_peer.items():
        yield from (f"peer {peer}: {problem}" for problem in compare(books.tasks.keys(), (task.id for task in tasks)))
        yield from (f"peer {peer} differs in task {task.id}" for task in tasks if task != books.tasks.get(task.id))


@check
def workflows_ended_as_expected(books: Books) -> Iterator[str]:
    for task in (task for task in books.tasks.values() if task.key in books.partners.orders):
        order = books.partners.orders[task.args["order"]["number"]]
        if obstacle := books.partners.obstacles[order.number]:
            expected = f"{obstacle} was refused" if obstacle in COMPENSATIONS else "the customer refused the parcel"
            if task.error is None or expected not in task.error.message:
                yield f"{order.number} ended with {task.error}, expected {expected!r}"
        elif [task.result] != [record.id for record in books.effects[order.number][-1:]]:
            yield f"{order.number} returned {task.result!r}, which is not the record of its last step"
        if order.cents >= SIGNATURE_CENTS and task.workflow and task.workflow.unread_signals:
            yield f"{order.number} did not wait for its signature"


@check
def fencing_tokens_increase(books: Books) -> Iterator[str]:
    for key, records in books.attempts.items():
        for before, after in pairwise(record.request for record in records):
            # An inline step has its workflow's token, and counts only its own retries as attempts.
            increases = (after.attempt > before.attempt, after.fence > before.fence)
            if after.fence < before.fence or not (all if key[0] in HANDLERS else any)(increases):
                yield f"{key}: attempts {before.attempt} and {after.attempt} had tokens {before.fence}, {after.fence}"


@check
def results_match_records(books: Books) -> Iterator[str]:
    for key, records in books.attempts.items():
        if key[0] in HANDLERS:
            last, task = records[-1], books.tasks.get(records[-1].request.task)
            found = task and (task.attempt, task.fence, task.result or "")
            if found != (expected := (last.request.attempt, last.request.fence, last.id)):
                yield f"{key}: committed the attempt, token and result {found}, expected {expected}"


@check
def throttle_respected(books: Books) -> Findings:
    """An interrupted attempt does not count, because the cluster gives its robot to another when its session ends."""
    changes: dict[str, list[tuple[float, int]]] = defaultdict(list)
    for record in books.partners.records:
        if record.request.action in ROBOT_ACTIONS and not books.was_repeated(record):
            changes[record.request.country] += [(record.started_s, 1), (record.ended_s, -1)]
    peak = max((max(accumulate(change for _, change in sorted(each))) for each in changes.values()), default=0)
    if peak > ROBOTS:
        yield f"the busiest warehouse used {peak} robots at once, expected at most {ROBOTS}"
    elif peak <= ROBOTS // 2:
        yield Unconfirmed(f"the busiest warehouse needed only {peak} of its {ROBOTS} robots at once")


@check
def circuit_breaker_recovered(books: Books) -> Findings:
    states = books.breaker_states
    if not set(pairwise(states)) <= BREAKER_TRANSITIONS:
        yield f"the breaker went through the states {states}"
    elif "closed" not in states:
        yield Unconfirmed("the breaker did not open and close during the first quarter of the orders")


@check
def scheduled_reports_ran_once(books: Books) -> Iterator[str]:
    tasks = [task for task in books.tasks.values() if task.handler == "orders.report"]
    times = sorted(round(task.occurrence.timestamp()) for task in tasks if task.occurrence)
    yield from compare(range(times[0], times[-1] + 1, REPORT_EVERY_S) if times else (), times)
    filed = [record.request for records in books.effects.values() for record in records]
    found = ((request.order, "succeeded") for request in filed if request.action == "office.report")
    yield from compare(((task.id, task.state) for task in tasks), found)


@check
def sales_totals_match(books: Books) -> Iterator[str]:
    by_orders = Counter[str]()
    for order, action, outcome in books.expected:
        if outcome == "applied" and action.startswith("bank."):
            by_orders.update({action: 1, f"{action} cents": order.cents})
    by_bank = total_payments([record.request for records in books.effects.values() for record in records])
    if not books.totals == by_orders == by_bank:
        yield f"the workflow computed {books.totals}, the orders give {by_orders} and the bank has {by_bank}"


@check
def faults_interrupted_work(books: Books) -> Findings:
    yield from compare(["killed", "frozen"], (incident.kind for incident in books.incidents))
    for incident in books.incidents:
        if (count := sum(map(books.was_repeated, incident.running))) < MIN_INTERRUPTED:
            yield Unconfirmed(f"only {count} steps of the {incident.kind} peer had to run again")


@check
def peers_rejoined(books: Books) -> Findings:
    for each in books.incidents:
        if not any(r.request.peer == each.peer and r.started_s > each.ready_s for r in books.partners.records):
            yield Unconfirmed(f"the {each.kind} peer became ready, but the others ran all remaining steps")


@check
def no_errors_logged(books: Books) -> Findings:
    """Failed attempts are expected. An error is not a wrong result: a worker that starts slowly causes one too."""
    for peer, log in books.logs.items():
        errors = re.findall(r"(?m)^(?:\S+ \[(?:error|critical)|Traceback|\w*Error: ).*", remove_attempt_failures(log))
        yield from (Unconfirmed(f"peer {peer}: {error}") for error in (errors if log else ["the log is empty"]))


def observe(books: Books) -> Iterator[str]:
    """Describe the measurements that depend on the speed of the machine."""
    refused = sum(record.outcome == "outage" for record in books.partners.records)
    yield f"Requests that reached the bank during its outage: {refused:,}"
    yield f"Time until the first write after the kill: {books.failover_s:.1f} s"
    waits_s: dict[bool, list[float]] = {True: [], False: []}
    for (action, number), (first, *_) in books.attempts.items():
        if action in ROBOT_ACTIONS and (task := books.tasks.get(first.request.task)) and task.submitted_at:
            waits_s[books.partners.orders[number].priority > 0].append(first.started_s - task.submitted_at.timestamp())
    if all(waits_s.values()):
        vip_s = median(waits_s[True])
        other_s = median(waits_s[False])
        yield f"Median wait for a robot: {vip_s:.2f} s for VIP orders and {other_s:.2f} s for others"
