"""Circuit breakers: of a handler that fails everywhere, of a peer on which everything fails.

Laws:
- Closed: ends are counted in a window (`scheduling.breaker`). Too many failures: open, and nothing is granted. After
  its time: half-open, and only so many probes at once are granted. All of them succeed: closed. One fails: open again.
- What was granted before it opened decides nothing any more, however it ends.
- A peer opens only while others succeed: what fails everywhere is the handler's fault, not the peer's.
- Counting begins with a failure and ends when the window has passed, so what never fails costs nothing. Ends on peers
  are counted on all of them as long as there was a failure on one.
"""

from quorate.consensus.fsm.records.breakers import Breaker, BreakerKind, BreakerState
from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, ResetBreaker
from quorate.consensus.protocol.events import BreakerEvent
from quorate.scheduling.model.breaker import BreakerRule, WindowTotals, record_outcomes, should_trip, window_totals
from quorate.scheduling.model.task import Task

CIRCUIT_OPEN = "circuit_open"
ALL_PEERS = ("peers", "")
"""Stands while ends on peers are counted."""
HEALTHY_RATE_DIVISOR = 2
"""A peer is at fault while the others' share of failures is less than the rule's, divided by this."""

SUCCEEDED, FAILED = WindowTotals(1, 0), WindowTotals(0, 1)


# --- what attempts tell ------------------------------------------------------------------------------------------


def record_success(store: Store, task: Task) -> None:
    """The running attempt of `task` has succeeded; before it is taken from its peer."""
    _record_outcome(store, task, SUCCEEDED)


def record_failure(store: Store, task: Task) -> None:
    """It has failed, for whatever its handler or its peer did."""
    _record_outcome(store, task, FAILED)


def start_probe(store: Store, task: Task) -> None:
    """It was granted just now, while something is tripped: a probe, where a breaker is half-open."""
    for breaker in _tripped_for(store, task):
        if breaker.state == "half_open":
            store.breakers.touch(breaker.key)
            breaker.probe_fences.append(task.fence)


def end_probe(store: Store, task: Task) -> None:
    """The running attempt of `task` ends, however, while something is tripped: if it was a probe, another one may
    go."""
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


def _record_outcome(store: Store, task: Task, ended: WindowTotals) -> None:
    rule, records, handler = store.bounds.peer_breaker, store.breakers.records, task.current_handler
    if ended.failed or ("handler", handler) in records:
        _update_breaker(store, "handler", handler, task.fence, ended)
    if rule is not None and ended.failed:
        together = _get_or_create(store, "peers", "", rule)
        store.breakers.touch(together.key)
        _set_due(store, together, store.now.elapsed + rule.window_ms)
    if ALL_PEERS in records or ("peer", task.peer) in records:
        _update_breaker(store, "peer", task.peer, task.fence, ended)


def _update_breaker(store: Store, kind: BreakerKind, name: str, fence: int, ended: WindowTotals) -> None:
    rule = rule_of(store, kind, name)
    if rule is None:
        breaker = store.breakers.records.get((kind, name))
        if breaker is not None:
            _delete(store, breaker)
        return
    breaker = _get_or_create(store, kind, name, rule)
    if breaker.state == "closed":
        _count(store, breaker, ended)
        if ended.failed and _should_open(store, breaker):
            _open(store, breaker)
    elif breaker.state == "half_open" and fence in breaker.probe_fences:
        _record_probe(store, breaker, ended)


def _record_probe(store: Store, breaker: Breaker, ended: WindowTotals) -> None:
    if ended.failed:
        _open(store, breaker)
        return
    store.breakers.touch(breaker.key)
    breaker.probes_passed += 1
    if breaker.probes_passed >= breaker.rule.probes:
        _close(store, breaker, "closed")


def rule_of(store: Store, kind: str, name: str) -> BreakerRule | None:
    """None: there is no such breaker."""
    if kind != "handler":
        return store.bounds.peer_breaker
    handler = store.handlers.records.get(name)
    declared = handler.declared if handler is not None else None
    if declared is not None and declared.breaker is not None:
        return declared.breaker
    return store.bounds.handler_breaker


def _get_or_create(store: Store, kind: BreakerKind, name: str, rule: BreakerRule) -> Breaker:
    """The record; a new one if there is none, or another rule holds by now."""
    breaker = store.breakers.records.get((kind, name))
    if breaker is not None and breaker.rule == rule:
        return breaker
    if breaker is not None:
        _delete(store, breaker)
    breaker = Breaker(kind, name, rule, since=store.now.stamp)
    store.breakers.put(breaker.key, breaker)
    return breaker


def _count(store: Store, breaker: Breaker, ended: WindowTotals) -> None:
    store.breakers.touch(breaker.key)
    elapsed = store.now.elapsed
    record_outcomes(breaker.slots, breaker.rule, elapsed, ended.succeeded, ended.failed)
    together = store.breakers.records.get(ALL_PEERS) if breaker.kind == "peer" else None
    if together is None:
        if ended.failed or breaker.kind == "peer":
            _set_due(store, breaker, elapsed + breaker.rule.window_ms)
    elif breaker.due != together.due:
        _set_due(store, breaker, together.due)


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
    """What ended lately on the other peers. One that is at fault itself has a clean slate, and is no measure."""
    found = [store.breakers.records.get(("peer", peer)) for peer in store.sessions.records if peer != breaker.name]
    ended = [window_totals(one.slots, one.rule, store.now.elapsed) for one in found if one is not None]
    return WindowTotals(sum([one.succeeded for one in ended]), sum([one.failed for one in ended]))


# --- from state to state -----------------------------------------------------------------------------------------


def _open(store: Store, breaker: Breaker) -> None:
    _set_state(store, breaker, "open", store.now.elapsed + breaker.rule.open_ms)
    breaker.opened += 1
    _emit(store, breaker, "opened")


def advance_one_breaker(store: Store) -> bool:
    """One unit of derived work: the breaker whose time has come lets probes through, or is at rest again."""
    breaking = store.breaker_index.timers.head
    if not breaking or breaking[0][0] > store.now.elapsed:
        return False
    _, kind, name = breaking[0]
    breaker = store.breakers.records[kind, name]
    if breaker.state == "open":
        _set_state(store, breaker, "half_open", 0)
        _emit(store, breaker, "half_open")
    else:
        _delete(store, breaker)
    return True


def _close(store: Store, breaker: Breaker, told: str) -> None:
    """With a clean slate."""
    store.breakers.touch(breaker.key)
    breaker.state = "closed"
    _emit(store, breaker, told)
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
    """By a person: closed at once, with a clean slate."""
    breaker = store.breakers.records.get((command.kind, command.name))
    if breaker is not None:
        _close(store, breaker, "reset")
        return Done()
    if rule_of(store, command.kind, command.name) is None:
        return Refused("not_found", f"there is no breaker of {command.kind} {quoted(command.name)}", "name")
    return Done()


# --- the gate ----------------------------------------------------------------------------------------------------


def blocking_reason(store: Store, task: Task, session: PeerSession | None) -> str:
    """`circuit_open` for a task whose handler's breaker lets nothing through, or that peer's."""
    tripped = store.breaker_index.tripped
    if not tripped:
        return ""
    if _blocks_claims(tripped.get(("handler", task.current_handler))):
        return CIRCUIT_OPEN
    if session is not None and _blocks_claims(tripped.get(("peer", session.peer))):
        return CIRCUIT_OPEN
    return ""


def _blocks_claims(breaker: Breaker | None) -> bool:
    if breaker is None:
        return False
    return breaker.state == "open" or len(breaker.probe_fences) + breaker.probes_passed >= breaker.rule.probes
