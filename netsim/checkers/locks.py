"""Check locks, semaphores, elections, token rings and the sessions of their clients.

The checkers compare what clients observed with the cluster's events. They never inspect a peer's wait queues or
sessions.

Invariants:
- When a client acquires a lock or semaphore, it and all clients that still believe they are holders must fit within the
  holder limit. Each client uses its own clock to decide whether its lease is still valid. A lagging peer may report
  several acquisitions at once, so the checker ignores holders that come later in the log than the acquisition being
  checked.
- An election has at most one leader and a token ring at most one token holder. Each new holder has a higher fencing
  token.
- A request for several locks acquires all of them or none.
"""

from collections import Counter
from typing import TypeGuard

from msgspec import field

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.protocol.commands import IdempotentCommand, OpenClientSession, RenewClientSessions
from quorate.consensus.protocol.events import ClientSessionEvent, Event, LockEvent
from quorate.netsim.checkers.core.checker import Checker, EventChecker, LedgerChecker
from quorate.netsim.checkers.core.client_record import (
    FencedWrite,
    PrimitiveKey,
)
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.checkers.core.ledger import LedgerEntry
from quorate.netsim.world.host import SimHost

EXCLUSIVE_KINDS = frozenset({"election", "ring"})


def _is_grant(event: Event) -> TypeGuard[LockEvent]:
    return isinstance(event, LockEvent) and event.kind == "granted"


class MutualExclusion(Checker):
    trigger = CheckTrigger.COORDINATION_EVENTS

    def step(self, _host: SimHost) -> None:
        grants = [(index, event) for index, _, event in self.event_log.new if _is_grant(event)]
        for n, (index, grant) in enumerate(grants, 1):
            self._check(index, grant, {(later.lease, later.fence) for _, later in grants[n:]})
        for index, _, event in self.event_log.new:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                is_valid = self.record.coordination.sessions.get(event.session)
                if is_valid is not None and is_valid():
                    raise self.violation(
                        f"log entry {index} expired session {event.session} while its client considered it valid"
                    )

    def _check(self, index: int, event: LockEvent, granted_since: set[tuple[str, int]]) -> None:
        acquisitions = self.record.coordination.acquisitions
        granted = acquisitions.get(event.lease)
        if granted is None:
            return
        others = [
            acquisition
            for acquisition in acquisitions.values()
            if acquisition is not granted
            and acquisition.kind == granted.kind
            and event.name in acquisition.names
            and granted_since.isdisjoint((acquisition.session, fence) for fence in acquisition.fences)
            and acquisition.assumes_held()
        ]
        if sum(acquisition.weight for acquisition in others) + granted.weight > granted.limit:
            holders = ", ".join(acquisition.session for acquisition in others)
            raise self.violation(
                f"log entry {index} grants {granted} to session {event.lease}, but it is still in use by {holders}"
            )


class AtomicAcquire(Checker):
    trigger = CheckTrigger.EVENTS

    def step(self, _host: SimHost) -> None:
        for acquisition, fences in self.unread(self.record.coordination.grants):
            if len(fences) != len(acquisition.names) or not all(fences):
                raise self.violation(
                    f"session {acquisition.session} acquired {acquisition}, but did not receive a fencing token for "
                    f"every lock: {fences}"
                )


class OneElected(EventChecker):
    trigger = CheckTrigger.COORDINATION_EVENTS

    _leaders: dict[PrimitiveKey, LockEvent] = {}
    _fences: dict[PrimitiveKey, int] = {}

    def on_event(self, event: Event) -> None:
        if not isinstance(event, LockEvent) or event.primitive not in EXCLUSIVE_KINDS or event.kind == "proclaimed":
            return
        address = event.primitive, event.namespace, event.name
        leader = self._leaders.get(address)
        if event.kind != "granted":
            if leader is not None and leader.number == event.number:
                del self._leaders[address]
            return
        primitive = f"{event.primitive} {event.name!r}"
        if leader is not None:
            raise self.bad_entry(f"grants {primitive} to session {event.lease} while {leader.lease} holds it")
        if event.fence <= self._fences.get(address, 0):
            raise self.bad_entry(
                f"grants {primitive} to session {event.lease} with non-increasing fencing token {event.fence}"
            )
        self._leaders[address] = event
        self._fences[address] = event.fence


class FencedWrites(Checker):
    """Checks mutual exclusion at the resource that a lock protects.

    Invariants:
    - After a holder has written, the resource rejects writes from all earlier holders.
    - The resource never rejects the latest holder.

    The resource only compares fencing tokens, so both invariants depend on the token increasing every time the lock is
    acquired.
    """

    trigger = CheckTrigger.EVENTS

    _grant_numbers: dict[tuple[PrimitiveKey, int], int] = {}
    """The order in which each lock was acquired.

    The key is (lock, request number). The value is 1 for the first request that acquired the lock, 2 for the
    second, and so on.
    """
    _grants: Counter[PrimitiveKey] = field(default_factory=Counter)
    _last: dict[PrimitiveKey, int] = {}
    """For each lock, the latest holder that wrote to the protected resource, numbered in acquisition order."""

    def step(self, _host: SimHost) -> None:
        for _, _, event in self.event_log.new:
            if _is_grant(event):
                address = event.primitive, event.namespace, event.name
                self._grants[address] += 1
                self._grant_numbers[address, event.request] = self._grants[address]
        self.end()

    def _check(self, write: FencedWrite) -> None:
        grant = self._grant_numbers.get((write.address, write.request), 0)
        last = self._last.get(write.address, 0)
        resource = f"the resource protected by {write.address[0]} {write.address[2]!r}"
        if write.accepted and grant < last:
            raise self.violation(f"a write with the stale fencing token {write.fence} was accepted by {resource}")
        if not write.accepted and grant > last:
            raise self.violation(
                f"{resource} rejected a write by the current lock holder, because the holder's fencing token "
                f"{write.fence} is too low"
            )
        if write.accepted:
            self._last[write.address] = grant

    def end(self) -> None:
        for write in self.unread(self.record.coordination.writes):
            self._check(write)


class LossReportedOnce(EventChecker):
    """Checks that when a client session ends, each lock that it held is reported as lost exactly once.

    Invariant: after the cluster has settled, no session that has ended still holds a lock.
    """

    trigger = CheckTrigger.COORDINATION_EVENTS

    _held: dict[int, LockEvent] = {}
    _released: set[int] = set()
    _ended: set[str] = set()

    def on_event(self, event: Event) -> None:
        if isinstance(event, ClientSessionEvent):
            self._on_session_event(event)
        elif isinstance(event, LockEvent) and event.kind != "proclaimed":
            self._on_holder_event(event)

    def _on_session_event(self, event: ClientSessionEvent) -> None:
        if event.kind == "opened":
            self._ended.discard(event.session)
        elif event.session in self._ended:
            raise self.bad_entry(f"reports the end of session {event.session} a second time")
        else:
            self._ended.add(event.session)

    def _on_holder_event(self, event: LockEvent) -> None:
        held_lock = f"{event.primitive} {event.name!r} held by session {event.lease}"
        if event.kind == "granted":
            self._held[event.number] = event
        elif event.number in self._released:
            raise self.bad_entry(f"reports the release of {held_lock} a second time ({event.kind})")
        else:
            self._released.add(event.number)
            self._held.pop(event.number, None)

    def end(self) -> None:
        for event in self._held.values():
            if event.lease in self._ended:
                text = f"{event.primitive} {event.name!r} was not released when session {event.lease} ended"
                raise self.violation(text)


class SessionsSurviveOutage(LedgerChecker):
    """Checks that a period without a leader never causes a session to expire.

    Invariant: no client session expires within one TTL of a new leader's first log entry, unless the log shows that its
    keepalives had stopped. The TTL is measured by the monotonic time that leaders record in log entries.
    """

    _ttls: dict[str, int] = {}
    _silent: set[str] = set()
    """The sessions that were recorded as silent and have not been renewed since."""

    def read(self, entry: LedgerEntry) -> None:
        self._silent.update(entry.silent)
        for event in entry.events:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired" and event.session not in self._silent:
                age_ms = entry.elapsed - entry.renewed
                if age_ms < self._ttls.get(event.session, 0):
                    raise self.bad_entry(
                        f"expires session {event.session} only {age_ms} ms after a new leader took over, although a "
                        "leader change must renew every session for its full TTL"
                    )
        # An entry expires sessions before it applies its commands, so a renewal in the same entry comes too late.
        for logged in entry.commands:
            command = read_command(logged.command) if isinstance(logged, IdempotentCommand) else logged
            if isinstance(command, OpenClientSession):
                self._ttls[command.id] = command.ttl_ms
            elif isinstance(command, RenewClientSessions):
                self._silent.difference_update(command.ids)
