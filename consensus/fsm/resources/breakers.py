"""Circuit breakers for handlers that fail on every peer and for peers on which every handler fails.

Invariants:
- A closed breaker counts outcomes in a sliding window and opens after too many failures. An open breaker blocks all
  claims until it becomes half-open and admits a limited number of probes. It closes if all probes succeed and reopens
  if one fails.
- Attempts that started before the breaker opened no longer affect it.
- A peer's breaker opens only while other peers succeed. Failures on all peers are attributed to the handler.
- Counting starts at the first failure and stops when the window has passed, so healthy workloads cost nothing. After a
  failure on any peer, outcomes are counted on all peers.
"""

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import Breaker, BreakerKind, BreakerState
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Rejection, ResetBreaker
from quorate.consensus.protocol.events import BreakerEvent
from quorate.scheduling.model.breaker import BreakerRule, WindowTotals, record_outcomes, should_trip, window_totals
from quorate.scheduling.model.task import Task

CIRCUIT_OPEN = "circuit_open"
ALL_PEERS = ("peers", "")
"""Key of a marker record that exists for a while after any attempt fails.

While it exists, every peer's successes and failures are counted, so that a failing peer can be compared with the rest.
"""
HEALTHY_RATE_DIVISOR = 2
"""A peer's circuit breaker opens only if the other peers are healthy.

They count as healthy if their combined failure rate is below the breaker's threshold divided by this number.
"""

SUCCEEDED = WindowTotals(1, 0)
FAILED = WindowTotals(0, 1)


def start_probe(store: Store, task: Task) -> None:
    """Register a new attempt as a trial (probe) if the circuit breaker of its handler or peer is half-open."""
    for breaker in _tripped_for(store, task):
        if breaker.state == "half_open":
            with store.breakers.edit(breaker):
                breaker.probe_fences.append(task.fence)


def end_probe(store: Store, task: Task) -> None:
    """Remove a finishing attempt from the running probes of its handler's and its peer's breakers, if it is one."""
    for breaker in _tripped_for(store, task):
        if task.fence in breaker.probe_fences:
            with store.breakers.edit(breaker):
                breaker.probe_fences.remove(task.fence)


def is_probe(store: Store, task: Task) -> bool:
    """Return whether a running attempt is a trial (probe) of a half-open circuit breaker."""
    return bool(store.breaker_index.tripped) and any(
        task.fence in breaker.probe_fences for breaker in _tripped_for(store, task)
    )


def _tripped_for(store: Store, task: Task) -> list[Breaker]:
    tripped = store.breaker_index.tripped
    return [tripped[key] for key in (("handler", task.current_handler), ("peer", task.peer)) if key in tripped]


def record_attempt(store: Store, task: Task, totals: WindowTotals) -> None:
    """Count an attempt in the circuit breakers of its handler and its peer.

    `totals` is the attempt's outcome, either `SUCCEEDED` or `FAILED`. Call this before `task.peer` is cleared.
    """
    peer_rule = store.bounds.peer_breaker
    records = store.breakers.records
    handler = task.current_handler
    # A breaker has no record until an attempt fails, so that healthy handlers cost nothing.
    if totals.failed or ("handler", handler) in records:
        _update_breaker(store, "handler", handler, task.fence, totals)
    # For one window after any failure, the outcomes of all peers are counted, so that the peers can be compared. The
    # `ALL_PEERS` record marks that period, and each failure extends it.
    if peer_rule is not None and totals.failed:
        marker = _get_or_create(store, "peers", "", peer_rule)
        _set_due(store, marker, store.now.elapsed + peer_rule.window_ms)
    if ALL_PEERS in records or ("peer", task.peer) in records:
        _update_breaker(store, "peer", task.peer, task.fence, totals)


def _update_breaker(store: Store, kind: BreakerKind, name: str, fence: int, totals: WindowTotals) -> None:
    """Count the outcome of the attempt with the token `fence` in one breaker, and open or close it.

    While a breaker is open or half-open, only the outcomes of its probes count. It is closed by deleting its record.
    """
    rule = rule_of(store, kind, name)
    if rule is None:
        # The breaker has been removed from the configuration.
        if (kind, name) in store.breakers.records:
            store.breakers.drop((kind, name))
        return
    breaker = _get_or_create(store, kind, name, rule)
    store.breakers.touch(breaker.key)
    was_probe = breaker.state == "half_open" and fence in breaker.probe_fences
    if breaker.state == "closed":
        _count(store, breaker, totals)
    # One failed probe reopens a half-open breaker. A closed breaker opens only if its window has too many failures.
    if totals.failed and (was_probe or (breaker.state == "closed" and _should_open(store, breaker))):
        _set_state(store, breaker, "open", store.now.elapsed + rule.open_ms)
        breaker.opened += 1
        _emit(store, breaker, "opened")
    elif was_probe:
        with store.breakers.edit(breaker):
            breaker.probes_passed += 1
        if breaker.probes_passed >= rule.probes:
            _emit(store, store.breakers.drop(breaker.key), "closed")


def rule_of(store: Store, kind: str, name: str) -> BreakerRule | None:
    """Return the rule of a breaker, or None if no such breaker is configured."""
    if kind != "handler":
        return store.bounds.peer_breaker
    declared = store.declaration_of(name)
    if declared and declared.breaker:
        return declared.breaker
    return store.bounds.handler_breaker


def _get_or_create(store: Store, kind: BreakerKind, name: str, rule: BreakerRule) -> Breaker:
    """Return a circuit breaker's record. Create a fresh one if it is missing or its thresholds differ from `rule`."""
    breaker = store.breakers.records.get((kind, name))
    if breaker is None or breaker.rule != rule:
        breaker = Breaker(kind, name, rule, since=store.now.stamp)
        store.breakers.put(breaker)
    return breaker


def _count(store: Store, breaker: Breaker, totals: WindowTotals) -> None:
    """Add an outcome to the window of a closed breaker, and set the time at which its record is deleted.

    A handler's breaker is kept for one window after its last failure. A peer's breaker is compared with those of the
    other peers, so they should cover the same period. It therefore takes the current deletion time of the `ALL_PEERS`
    marker, a record that is kept for one window after the last failure on any peer.
    """
    elapsed = store.now.elapsed
    record_outcomes(breaker.slots, breaker.rule, elapsed, totals.succeeded, totals.failed)
    marker = store.breakers.records.get(ALL_PEERS) if breaker.kind == "peer" else None
    if marker is None:
        # A record needs a deletion time even after a success if it is new, as after a change of its rule.
        if totals.failed or breaker.kind == "peer" or not breaker.due:
            _set_due(store, breaker, elapsed + breaker.rule.window_ms)
    elif breaker.due != marker.due:
        _set_due(store, breaker, marker.due)


def _should_open(store: Store, breaker: Breaker) -> bool:
    """Return whether a closed breaker has seen too many failures.

    A peer's breaker opens only if the other peers are healthy, which means that they have enough successes and a low
    failure rate. Otherwise, the failures are attributed to the handlers rather than to the peer.
    """
    elapsed = store.now.elapsed
    rule = breaker.rule
    is_failing = should_trip(rule, window_totals(breaker.slots, rule, elapsed))
    if not is_failing or breaker.kind != "peer":
        return is_failing
    others = [store.breakers.records.get(("peer", peer)) for peer in store.sessions.records if peer != breaker.name]
    totals = [window_totals(other.slots, other.rule, elapsed) for other in others if other is not None]
    succeeded = sum([other.succeeded for other in totals])
    failed = sum([other.failed for other in totals])
    has_enough_successes = succeeded >= rule.failures  # The minimum number of failures serves as this minimum too.
    # The failure rate of the other peers must be below `rule.percent / HEALTHY_RATE_DIVISOR`, without a division.
    has_low_failure_rate = failed * 100 * HEALTHY_RATE_DIVISOR < rule.percent * (succeeded + failed)
    return has_enough_successes and has_low_failure_rate


def on_timer(store: Store, breaker: Breaker) -> None:
    """Make an open breaker half-open, or delete a closed one, which has had no recent failures."""
    if breaker.state == "open":
        _set_state(store, breaker, "half_open", due=0)  # A half-open breaker has no timer.
        _emit(store, breaker, "half_open")
    else:
        store.breakers.drop(breaker.key)


def _set_state(store: Store, breaker: Breaker, state: BreakerState, due: int) -> None:
    """Open a breaker or make it half-open. Its sliding window (`slots`) and its probes start afresh.

    `due` is the monotonic time at which an open breaker becomes half-open. It is 0 for a half-open breaker.
    """
    with store.breakers.edit(breaker):
        breaker.state = state
        breaker.since = store.now.stamp
        breaker.slots = []
        breaker.probe_fences = []
        breaker.probes_passed = 0
    _set_due(store, breaker, due)


def _set_due(store: Store, breaker: Breaker, due: int) -> None:
    with store.breakers.edit(breaker):
        breaker.due = due
    store.timers.expect(due)


def _emit(store: Store, breaker: Breaker, kind: str) -> None:
    store.output.events.append(BreakerEvent(kind, breaker.kind, breaker.name, store.now.stamp))


def reset(store: Store, command: ResetBreaker) -> None:
    """Close a breaker immediately and clear its counters, at an operator's request.

    A configured breaker without a record is already closed, so only an unconfigured one is rejected.
    """
    if (command.kind, command.name) in store.breakers.records:
        _emit(store, store.breakers.drop((command.kind, command.name)), "reset")
    elif rule_of(store, command.kind, command.name) is None:
        raise Rejection("not_found.breaker", field="name", kind=command.kind, name=command.name)


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return `circuit_open` if the handler's or the peer's circuit breaker keeps the task from starting, or else ""."""
    is_blocked = store.breaker_index.tripped and (
        blocks(store, "handler", task.current_handler) or (session is not None and blocks(store, "peer", session.peer))
    )
    return CIRCUIT_OPEN if is_blocked else ""


def blocks(store: Store, kind: BreakerKind, name: str) -> bool:
    """Return whether the circuit breaker of a handler or peer keeps its tasks from starting."""
    breaker = store.breaker_index.tripped.get((kind, name))
    if breaker is None:
        return False
    # A half-open breaker admits no more attempts than it still needs as probes.
    return breaker.state == "open" or len(breaker.probe_fences) + breaker.probes_passed >= breaker.rule.probes
