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
from quorate.consensus.protocol.commands import Applied, Done, ResetBreaker, reject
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

SUCCEEDED, FAILED = WindowTotals(1, 0), WindowTotals(0, 1)


def record_success(store: Store, task: Task) -> None:
    """Count a successful attempt in the circuit breakers. Call this before `task.peer` is cleared."""
    _record_outcome(store, task, SUCCEEDED)


def record_failure(store: Store, task: Task) -> None:
    """Count a failed attempt against its handler and its peer."""
    _record_outcome(store, task, FAILED)


def start_probe(store: Store, task: Task) -> None:
    """Register a new attempt as a trial (probe) if the circuit breaker of its handler or peer is half-open."""
    for breaker in _tripped_for(store, task):
        if breaker.state == "half_open":
            store.breakers.touch(breaker.key)
            breaker.probe_fences.append(task.fence)


def end_probe(store: Store, task: Task) -> None:
    """If a finishing attempt was a trial (probe) of a half-open circuit breaker, remove it from the running trials."""
    for breaker in _tripped_for(store, task):
        if task.fence in breaker.probe_fences:
            store.breakers.touch(breaker.key)
            breaker.probe_fences.remove(task.fence)


def _tripped_for(store: Store, task: Task) -> list[Breaker]:
    found = (
        store.breaker_index.tripped.get(("handler", task.current_handler)),
        store.breaker_index.tripped.get(("peer", task.peer)),
    )
    return [breaker for breaker in found if breaker is not None]


def _record_outcome(store: Store, task: Task, totals: WindowTotals) -> None:
    rule, records, handler = store.bounds.peer_breaker, store.breakers.records, task.current_handler
    if totals.failed or ("handler", handler) in records:
        _update_breaker(store, "handler", handler, task.fence, totals)
    if rule is not None and totals.failed:
        marker = _get_or_create(store, "peers", "", rule)
        store.breakers.touch(marker.key)
        _set_due(store, marker, store.now.elapsed + rule.window_ms)
    if ALL_PEERS in records or ("peer", task.peer) in records:
        _update_breaker(store, "peer", task.peer, task.fence, totals)


def _update_breaker(store: Store, kind: BreakerKind, name: str, fence: int, totals: WindowTotals) -> None:
    rule = rule_of(store, kind, name)
    if rule is None:
        breaker = store.breakers.records.get((kind, name))
        if breaker is not None:
            _delete(store, breaker)
        return
    breaker = _get_or_create(store, kind, name, rule)
    if breaker.state == "closed":
        _count(store, breaker, totals)
        if totals.failed and _should_open(store, breaker):
            _open(store, breaker)
    elif breaker.state == "half_open" and fence in breaker.probe_fences:
        _record_probe(store, breaker, totals)


def _record_probe(store: Store, breaker: Breaker, totals: WindowTotals) -> None:
    if totals.failed:
        _open(store, breaker)
        return
    store.breakers.touch(breaker.key)
    breaker.probes_passed += 1
    if breaker.probes_passed >= breaker.rule.probes:
        _close(store, breaker, "closed")


def rule_of(store: Store, kind: str, name: str) -> BreakerRule | None:
    """Return the rule of a breaker, or None if no such breaker is configured."""
    if kind != "handler":
        return store.bounds.peer_breaker
    handler = store.handlers.records.get(name)
    declared = handler.declared if handler is not None else None
    if declared is not None and declared.breaker is not None:
        return declared.breaker
    return store.bounds.handler_breaker


def _get_or_create(store: Store, kind: BreakerKind, name: str, rule: BreakerRule) -> Breaker:
    """Return a circuit breaker's record. Create a fresh one if it is missing or its thresholds differ from `rule`."""
    breaker = store.breakers.records.get((kind, name))
    if breaker is not None and breaker.rule == rule:
        return breaker
    if breaker is not None:
        _delete(store, breaker)
    breaker = Breaker(kind, name, rule, since=store.now.stamp)
    store.breakers.put(breaker.key, breaker)
    return breaker


def _count(store: Store, breaker: Breaker, totals: WindowTotals) -> None:
    store.breakers.touch(breaker.key)
    elapsed = store.now.elapsed
    record_outcomes(breaker.slots, breaker.rule, elapsed, totals.succeeded, totals.failed)
    marker = store.breakers.records.get(ALL_PEERS) if breaker.kind == "peer" else None
    if marker is None:
        if totals.failed or breaker.kind == "peer":
            _set_due(store, breaker, elapsed + breaker.rule.window_ms)
    elif breaker.due != marker.due:
        _set_due(store, breaker, marker.due)


def _should_open(store: Store, breaker: Breaker) -> bool:
    elapsed, rule = store.now.elapsed, breaker.rule
    own = window_totals(breaker.slots, rule, elapsed)
    if not should_trip(rule, own):
        return False
    if breaker.kind != "peer":
        return True
    succeeded, failed = _count_other_peers(store, breaker)
    return succeeded >= rule.failures and failed * 100 * HEALTHY_RATE_DIVISOR < rule.percent * (succeeded + failed)


def _count_other_peers(store: Store, breaker: Breaker) -> WindowTotals:
    """Sum the recent attempt outcomes on all other peers whose circuit breakers are closed."""
    found = [store.breakers.records.get(("peer", peer)) for peer in store.sessions.records if peer != breaker.name]
    totals = [window_totals(other.slots, other.rule, store.now.elapsed) for other in found if other is not None]
    return WindowTotals(sum([other.succeeded for other in totals]), sum([other.failed for other in totals]))


def _open(store: Store, breaker: Breaker) -> None:
    _set_state(store, breaker, "open", store.now.elapsed + breaker.rule.open_ms)
    breaker.opened += 1
    _emit(store, breaker, "opened")


def advance_one_breaker(store: Store) -> bool:
    """Process one expired circuit breaker timer, or return False if there is none.

    An open breaker becomes half-open. A closed breaker has had no recent failures, so its record is deleted.
    """
    timers = store.breaker_index.timers.head
    if not timers or timers[0][0] > store.now.elapsed:
        return False
    _, kind, name = timers[0]
    breaker = store.breakers.records[kind, name]
    if breaker.state == "open":
        _set_state(store, breaker, "half_open", 0)
        _emit(store, breaker, "half_open")
    else:
        _delete(store, breaker)
    return True


def _close(store: Store, breaker: Breaker, event_kind: str) -> None:
    store.breakers.touch(breaker.key)
    breaker.state = "closed"
    _emit(store, breaker, event_kind)
    _delete(store, breaker)


def _set_state(store: Store, breaker: Breaker, state: BreakerState, due: int) -> None:
    store.breakers.touch(breaker.key)
    breaker.state, breaker.since = state, store.now.stamp
    breaker.slots, breaker.probe_fences, breaker.probes_passed = [], [], 0
    _set_due(store, breaker, due)


def _set_due(store: Store, breaker: Breaker, due: int) -> None:
    store.breaker_index.remove(breaker)
    breaker.due = due
    store.breaker_index.add(breaker)
    store.timers.expect(due)


def _delete(store: Store, breaker: Breaker) -> None:
    store.breaker_index.remove(breaker)
    store.breakers.drop(breaker.key)


def _emit(store: Store, breaker: Breaker, kind: str) -> None:
    store.events.append(BreakerEvent(kind, breaker.kind, breaker.name, store.now.stamp))


def reset(store: Store, command: ResetBreaker) -> Applied:
    """Close a breaker immediately and clear its counters, at an operator's request."""
    breaker = store.breakers.records.get((command.kind, command.name))
    if breaker is not None:
        _close(store, breaker, "reset")
        return Done()
    if rule_of(store, command.kind, command.name) is None:
        return reject("not_found.breaker", field="name", kind=command.kind, name=command.name)
    return Done()


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """Return `circuit_open` if the handler's or the peer's circuit breaker keeps the task from starting, or else ""."""
    tripped = store.breaker_index.tripped
    if not tripped:
        return ""
    if _blocks_claims(tripped.get(("handler", task.current_handler))):
        return CIRCUIT_OPEN
    if session is not None and blocks_peer(store, session.peer):
        return CIRCUIT_OPEN
    return ""


def blocks_peer(store: Store, peer: str) -> bool:
    """Return whether a peer's circuit breaker keeps it from starting any task."""
    return _blocks_claims(store.breaker_index.tripped.get(("peer", peer)))


def _blocks_claims(breaker: Breaker | None) -> bool:
    if breaker is None:
        return False
    return breaker.state == "open" or len(breaker.probe_fences) + breaker.probes_passed >= breaker.rule.probes
