"""Check that circuit breakers stopped requests during the gateway outage and resumed them afterwards."""

from examples.orders.checks.books import Books, CheckResult, Outage, check_result
from examples.orders.gateway.faults import Fault
from examples.orders.gateway.ledger import LedgerLine, LedgerOutcome

SECOND_NS = 1_000_000_000
TRIPPED_WITHIN_NS = 2 * SECOND_NS
PROBES_PER_S = 3
"""The requests per second allowed during an outage.

Three handlers call the gateway, and the circuit breaker of each lets one probe request through per second.
"""


def breaker_worked(books: Books) -> CheckResult:
    """Check that the payment breaker opened, became half-open and closed, and that payments resumed."""
    problems = [] if books.outages else ["the gateway was never down"]
    for outage in books.outages:
        problems += [
            f"the breaker was never seen {state}" for state in ("open", "half_open") if state not in outage.seen
        ]
        if not outage.seen or outage.seen[-1] != "closed":
            problems.append("the breaker was not seen closed again")
        if not any(line.at_ns > outage.ends_ns and line.outcome is LedgerOutcome.MOVED for line in books.ledger):
            problems.append("no money moved after the outage")
    tries = sum(outage.seen.count("half_open") for outage in books.outages)
    return check_result("circuit breaker recovered", problems, f"opened, probed the gateway {tries} times, then closed")


def gateway_protected(books: Books) -> CheckResult:
    """Check that the circuit breakers stopped traffic to the payment gateway during its outage.

    The breakers have two seconds to open. After that, the gateway may receive only their periodic probe requests.
    """
    problems = [] if books.outages else ["the gateway was never down"]
    before = probes = 0
    for outage in books.outages:
        rejected = [line for line in books.ledger if _is_during(line, outage)]
        if not rejected:
            problems.append("the gateway received no requests during the outage")
        late = sum(line.at_ns >= outage.started_ns + TRIPPED_WITHIN_NS for line in rejected)
        before, probes = before + len(rejected) - late, probes + late
        left_s = -(-(outage.ends_ns - outage.started_ns - TRIPPED_WITHIN_NS) // SECOND_NS)
        allowed = PROBES_PER_S * (left_s + 1)
        if late > allowed:
            problems.append(f"{late} requests after the outage's first two seconds, expected at most {allowed} probes")
    return check_result(
        "gateway protected", problems, f"{before:,} requests until the breakers opened, then {probes:,} probes"
    )


def _is_during(line: LedgerLine, outage: Outage) -> bool:
    return line.fault is Fault.OUTAGE and outage.started_ns <= line.at_ns <= outage.ends_ns
