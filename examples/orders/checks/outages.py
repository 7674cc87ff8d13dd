"""The gateway was down for a while: a circuit breaker kept everybody from asking, and let them ask again."""

from examples.orders.checks.books import Books, CheckResult, Outage, check_result
from examples.orders.gateway.faults import Fault
from examples.orders.gateway.ledger import LedgerLine, LedgerOutcome

SECOND_NS = 1_000_000_000
TRIPPED_WITHIN_NS = 2 * SECOND_NS
PROBES_PER_S = 3
"""One of each handler that asks the gateway: `handlers.PAYMENTS`, `handlers.REFUNDS`."""


def breaker_worked(books: Books) -> CheckResult:
    """Of each outage: the breaker of the payments was seen open, half-open and, at the end, closed; payments go on."""
    wrong = [] if books.outages else ["the gateway was never down"]
    for outage in books.outages:
        wrong += [f"the breaker was never seen {state}" for state in ("open", "half_open") if state not in outage.seen]
        if not outage.seen or outage.seen[-1] != "closed":
            wrong.append("the breaker was not seen closed again")
        if not any(line.at_ns > outage.ends_ns and line.outcome is LedgerOutcome.MOVED for line in books.ledger):
            wrong.append("no money moved after the outage")
    tries = sum(outage.seen.count("half_open") for outage in books.outages)
    return check_result(
        "breaker worked", wrong, f"opened, tried {tries} times half-open, and closed when the gateway was back"
    )


def gateway_protected(books: Books) -> CheckResult:
    """By the gateway's ledger: two seconds into an outage nobody came but the probes."""
    wrong = [] if books.outages else ["the gateway was never down"]
    before = probes = 0
    for outage in books.outages:
        turned_away = [line for line in books.ledger if _is_during(line, outage)]
        if not turned_away:
            wrong.append("nobody came during the outage: nothing is shown")
        late = sum(line.at_ns >= outage.began_ns + TRIPPED_WITHIN_NS for line in turned_away)
        before, probes = before + len(turned_away) - late, probes + late
        left_s = -(-(outage.ends_ns - outage.began_ns - TRIPPED_WITHIN_NS) // SECOND_NS)
        allowed = PROBES_PER_S * (left_s + 1)
        if late > allowed:
            wrong.append(f"{late} requests when the outage was two seconds old, expected at most {allowed} probes")
    return check_result(
        "gateway spared", wrong, f"{before:,} requests until the breakers opened, then {probes:,} probes"
    )


def _is_during(line: LedgerLine, outage: Outage) -> bool:
    return line.fault is Fault.OUTAGE and outage.began_ns <= line.at_ns <= outage.ends_ns
