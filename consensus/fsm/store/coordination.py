"""The tables of leases, and of what a lease can own: locks, barrier arrivals and key-value entries.

A lease is the ID of a client session, or `<task>.<fence>` for an attempt.
"""

from collections.abc import Mapping

from quorate.consensus.fsm.records.coordination import (
    BarrierArrival,
    BarrierGeneration,
    BarrierIndex,
    ClientSession,
    LockIndex,
    LockTicket,
    Primitive,
    PrimitiveKey,
    VoteRecord,
)
from quorate.consensus.fsm.records.core import StoppingAttempt
from quorate.consensus.fsm.records.kv import KvRecord, ValueKey
from quorate.consensus.fsm.records.sorted_index import Groups, LargeGroups, SortedIndex, SortedSet
from quorate.consensus.fsm.store.tables import StateTable
from quorate.consensus.protocol.commands import Rejection
from quorate.scheduling.model.task import State, Task, TaskId


class Leases:
    """The client sessions, and what each session or attempt owns.

    Invariant: whatever an ended lease still owns is listed as orphaned, until housekeeping has removed it.
    """

    def __init__(self, tasks: Mapping[TaskId, Task], stopping: Mapping[TaskId, StoppingAttempt]) -> None:
        self._tasks = tasks
        self._stopping = stopping
        self.client_sessions = StateTable[str, ClientSession](ClientSession, "id")
        self.requests: Groups[str, int] = Groups()
        """The numbers of the lock tickets and barrier arrivals of each lease."""
        self.keys: Groups[str, ValueKey] = Groups()
        """The key-value entries of each lease."""
        self.orphaned_requests: SortedSet[int] = SortedSet()
        """The lock tickets and barrier arrivals that housekeeping must remove, because their lease has ended."""
        self.orphaned_keys: SortedSet[ValueKey] = SortedSet()
        """The key-value entries that housekeeping must remove, because their lease has ended."""

    def is_alive(self, lease: str) -> bool:
        """Return whether a lease is that of a live session or of a running attempt."""
        task_id, dot, fence = lease.partition(".")
        # The lease of an attempt is `<task>.<fence>`, and a session ID has no dot.
        if dot:
            task = self._tasks.get(TaskId(task_id))
            return task is not None and task.state is State.RUNNING and str(task.fence) == fence
        session = self.client_sessions.records.get(lease)
        return session is not None and session.state == "live"

    def check_alive(self, lease: str, recovered_index: int) -> None:
        """Reject a request for a lease that has ended, or for a session that predates the latest recovery.

        Such a session cannot be renewed, so its client would lose a new lock within moments.
        """
        session = self.client_sessions.records.get(lease)
        if not self.is_alive(lease) or (session is not None and session.opened_index < recovered_index):
            raise Rejection("no_session.client", field="session", session=lease)

    def owns_anything(self, lease: str) -> bool:
        return lease in self.requests or lease in self.keys

    def orphan(self, lease: str) -> None:
        """Queue the locks, barrier arrivals and key-value entries of an ended lease for removal."""
        for number in self.requests.get(lease, ()):
            self.orphan_request(number)
        for key in self.keys.get(lease, ()):
            self.orphaned_keys.include(key, True)

    def orphan_request(self, number: int) -> None:
        """Queue one lock ticket or barrier arrival for removal."""
        self.orphaned_requests.include(number, True)

    def drop_session_if_drained(self, lease: str) -> None:
        """Delete a closed or expired client session once it owns nothing."""
        session = self.client_sessions.records.get(lease)
        if session is not None and session.state != "live" and not self.owns_anything(lease):
            self.client_sessions.drop(lease)

    def adjust_request(self, record: LockTicket | BarrierArrival, change: int) -> None:
        self.requests.adjust(record.lease, record.number, change)
        # The lease may have ended earlier in this log entry, or before the snapshot that is being restored.
        self.orphaned_requests.include(record.number, change > 0 and self._has_ended(record.lease))

    def adjust_value(self, value: KvRecord, change: int) -> None:
        self.keys.adjust(value.session, value.address, change)
        self.orphaned_keys.include(value.address, change > 0 and self._has_ended(value.session))

    def _has_ended(self, lease: str) -> bool:
        """Return whether the locks and keys of a lease must be released.

        This differs from `not is_alive` for a cancelled or timed-out attempt whose handler is still stopping. Such an
        attempt can acquire nothing more, but keeps what it has until the handler ends.
        """
        if self.is_alive(lease):
            return False
        task_id, _, fence = lease.partition(".")
        attempt = self._stopping.get(TaskId(task_id))
        return attempt is None or str(attempt.fence) != fence


class LockTables:
    """The locks, semaphores, elections and token rings, with their holders and waiters.

    Invariant: the primitive of each ticket exists, and the ticket is listed under its lease.
    """

    def __init__(self, leases: Leases) -> None:
        self._leases = leases
        self.live_bytes = 0
        """The part of `Store.live_bytes` that the data of the tickets takes."""
        self.index = LockIndex()
        self.primitives = StateTable[PrimitiveKey, Primitive](Primitive, "address", index=self.index.adjust_primitive)
        """One record for each lock, semaphore, election or token ring that is in use, by kind, namespace and name."""
        self.tickets = StateTable[int, LockTicket](LockTicket, "number", index=self._index_ticket)
        """One record for each holder or waiter of a primitive, by ticket number."""

    def _index_ticket(self, ticket: LockTicket, change: int) -> None:
        self.live_bytes += change * len(ticket.data)
        self.index.adjust_ticket(ticket, self.primitives.records[ticket.address].limit, change)
        self._leases.adjust_request(ticket, change)


class BarrierTables:
    """The generations of barriers with their arrivals, and the votes.

    Invariant: the generation of each arrival exists, and an arrival that has a lease is listed under it.
    """

    def __init__(self, leases: Leases) -> None:
        self._leases = leases
        self.live_bytes = 0
        """The part of `Store.live_bytes` that the votes take."""
        self.index = BarrierIndex()
        self.generations = StateTable[int, BarrierGeneration](
            BarrierGeneration, "number", index=self.index.adjust_generation
        )
        self.arrivals = StateTable[int, BarrierArrival](BarrierArrival, "number", index=self._index_arrival)
        self.votes = StateTable[int, VoteRecord](VoteRecord, "number", index=self._index_vote)

    def _index_arrival(self, arrival: BarrierArrival, change: int) -> None:
        self.index.adjust_arrival(arrival, change)
        if arrival.lease:
            self._leases.adjust_request(arrival, change)

    def _index_vote(self, vote: VoteRecord, change: int) -> None:
        self.live_bytes += change * vote.size
        self.index.adjust_current(vote, change)
        self.index.vote_timers.adjust((vote.until, vote.number), change)


class ValueTable(StateTable[ValueKey, KvRecord]):
    """The key-value entries, with their sorted keys, expiry times and total size."""

    def __init__(self, leases: Leases) -> None:
        super().__init__(KvRecord, "namespace", "key", index=self._index_value)
        self._leases = leases
        self.size_bytes = 0
        self.keys: LargeGroups[str, str] = LargeGroups()
        """The keys of each namespace."""
        self.expiring: SortedIndex[tuple[int, ValueKey]] = SortedIndex()
        """(expiry time, key) of each entry that has a TTL."""

    def _index_value(self, value: KvRecord, change: int) -> None:
        """Add an entry to the indexes if `change` is 1, or remove it if `change` is -1."""
        self.size_bytes += change * value.size
        self.keys.adjust(value.namespace, value.key, change)
        if value.until:
            self.expiring.adjust((value.until, value.address), change)
        if value.session:
            self._leases.adjust_value(value, change)
