"""Check that locks, semaphores and elections provide mutual exclusion from the clients' point of view.

Invariants:
- When a client acquires a lock or semaphore, it and all clients that still believe they are holders must fit within the
  holder limit. Each client uses its own clock to decide whether its lease is still valid. A lagging peer may report
  several acquisitions at once, so the checker ignores holders that come later in the log than the acquisition being
  checked.
- An election has at most one leader and a token ring at most one token holder. Each new holder has a higher fencing
  token.
- A request for several locks acquires all of them or none.
"""

from typing import TypeGuard

from quorate.consensus.protocol.events import ClientSessionEvent, Event, LockEvent
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.coordination_record import CoordinationRecord, PrimitiveKey
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost

EXCLUSIVE_KINDS = frozenset({"election", "ring"})


def _is_grant(event: Event) -> TypeGuard[LockEvent]:
    return isinstance(event, LockEvent) and event.kind == "granted"


class MutualExclusion(Checker):
    name = "mutual_exclusion"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog, record: CoordinationRecord) -> None:
        self._event_log = event_log
        self._record = record

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        grants = [(index, event) for index, _, event in self._event_log.new if _is_grant(event)]
        for n, (index, grant) in enumerate(grants, 1):
            self._check(index, grant, {(later.lease, later.fence) for _, later in grants[n:]})
        for index, _, event in self._event_log.new:
            if isinstance(event, ClientSessionEvent) and event.kind == "expired":
                is_valid = self._record.sessions.get(event.session)
                if is_valid is not None and is_valid():
                    raise Violation(
                        self.name,
                        (f"log entry {index} expired session {event.session} while its client considered it valid"),
                    )

    def _check(self, index: int, event: LockEvent, granted_since: set[tuple[str, int]]) -> None:
        acquisitions = self._record.acquisitions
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
            raise Violation(
                self.name,
                (f"log entry {index} grants {granted} to session {event.lease}, but it is still in use by {holders}"),
            )


class AtomicAcquire(Checker):
    name = "atomic_acquire"
    trigger = CheckTrigger.EVENTS

    def __init__(self, record: CoordinationRecord) -> None:
        self._grants = record.grants
        self._checked = 0

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        while self._checked < len(self._grants):
            acquisition, fences = self._grants[self._checked]
            self._checked += 1
            if len(fences) != len(acquisition.names) or not all(fences):
                raise Violation(
                    self.name,
                    (
                        f"session {acquisition.session} acquired {acquisition}, but did not receive a fencing "
                        f"token for every lock: {fences}"
                    ),
                )


class OneElected(Checker):
    name = "one_elected"
    trigger = CheckTrigger.COORDINATION_EVENTS

    def __init__(self, event_log: MergedEventLog) -> None:
        self._event_log = event_log
        self._leaders: dict[PrimitiveKey, LockEvent] = {}
        self._fences: dict[PrimitiveKey, int] = {}

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        for index, _, event in self._event_log.new:
            if not isinstance(event, LockEvent) or event.primitive not in EXCLUSIVE_KINDS or event.kind == "proclaimed":
                continue
            address = event.primitive, event.namespace, event.name
            leader = self._leaders.get(address)
            if event.kind != "granted":
                if leader is not None and leader.number == event.number:
                    del self._leaders[address]
                continue
            primitive = f"{event.primitive} {event.name!r}"
            if leader is not None:
                raise Violation(
                    self.name,
                    (f"log entry {index} grants {primitive} to session {event.lease} while {leader.lease} holds it"),
                )
            if event.fence <= self._fences.get(address, 0):
                raise Violation(
                    self.name,
                    (
                        f"log entry {index} grants {primitive} to session {event.lease} with non-increasing "
                        f"fencing token {event.fence}"
                    ),
                )
            self._leaders[address], self._fences[address] = event, event.fence
