"""Queries for locks, barriers, votes and client sessions. Callers must not modify the returned records."""

from collections.abc import Iterator
from functools import partial
from itertools import islice

from quorate.consensus.fsm.coordination import locks, sessions, wait_queues
from quorate.consensus.fsm.coordination.barriers import current_generation
from quorate.consensus.fsm.coordination.votes import find_vote
from quorate.consensus.fsm.records.coordination import (
    BarrierArrival,
    ClientSession,
    LockTicket,
    PrimitiveKey,
)
from quorate.consensus.fsm.store.store import Store


class CoordinationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.sessions = store.leases.client_sessions.records
        self.votes = store.barriers.votes.records
        self.primitives = store.locks.primitives.records
        self.tickets = store.locks.tickets.records
        self.generations = store.barriers.generations.records
        self.ticket_counts = store.locks.index.ticket_counts
        self.renewable_session = partial(sessions.renewable, store)
        self.holders = partial(wait_queues.holders_of, store)
        self.tickets_of = partial(wait_queues.tickets_of, store)
        self.is_fully_granted = partial(wait_queues.is_fully_granted, store)
        self.waiting_request = partial(locks.waiting_request, store)
        self.current_generation = partial(current_generation, store)
        self.vote = partial(find_vote, store)

    def granted_at(self, session: ClientSession) -> int:
        """Return the cluster monotonic time (ms) at which opening a session or a new leader last gave it a full TTL."""
        return max(session.opened_elapsed, self._store.now.clients_renewed)

    def is_silent(self, name: str) -> bool:
        """Return whether a session can be renewed only through the log."""
        session = self.renewable_session(name)
        return session is not None and session.silent_at is not None

    def revoked_from(self, session: str) -> list[LockTicket]:
        """Return the records of the locks that an operator has revoked and that the session has yet to release."""
        return [
            self._store.locks.tickets.records[number] for number in self._store.locks.index.revoked.get(session, ())
        ]

    def waiting(self, address: PrimitiveKey, limit: int) -> list[LockTicket]:
        """Return up to `limit` waiters in queue order."""
        return [self.tickets[number] for _, number in islice(self._store.locks.index.waiters.get(address, ()), limit)]

    def waiting_count(self, address: PrimitiveKey) -> int:
        return len(self._store.locks.index.waiters.get(address, ()))

    def held_by(self, session: str, limit: int) -> list[LockTicket]:
        """Return up to `limit` records of the locks that a session holds or waits for, oldest first."""
        numbers = self._store.leases.requests.get(session, ())
        return list(islice((self.tickets[number] for number in numbers if number in self.tickets), limit))

    def addresses(
        self, kind: str, namespace: str | None, prefix: str, after: tuple[str, str]
    ) -> Iterator[PrimitiveKey]:
        """Iterate in name order over the barriers, the votes, or the locks of one kind that are in use.

        Only names that start with `prefix` and sort after the namespace and name `after` are included. If `namespace`
        is None, all namespaces are included.
        """
        index = self._store.barriers.index if kind in ("barrier", "vote") else self._store.locks.index
        after_namespace, after_name = after
        # Appending a zero character gives the lowest string above another one.
        start = (kind, after_namespace if namespace is None else namespace, max(prefix, after_name + "\0"))
        while (found := next(index.addresses.irange(start, None), None)) is not None:
            found_kind, found_namespace, name = found
            if found_kind != kind or namespace not in (None, found_namespace):
                return
            if name.startswith(prefix):
                yield found
                start = (kind, found_namespace, name + "\0")
            elif name < prefix:
                start = (kind, found_namespace, prefix)
            else:  # This namespace has no further match, so skip to the next one.
                start = (kind, found_namespace + "\0", prefix)

    def arrivals(self, number: int, limit: int) -> list[BarrierArrival]:
        """Return the first `limit` participants that arrived in the barrier generation (round) `number`."""
        members = self._store.barriers.index.members.get(number, [])
        return [self._store.barriers.arrivals.records[arrival] for arrival in members[:limit]]

    def ticket_count_of(self, session: str) -> int:
        """Return the number of locks that a session holds or waits for, excluding barrier arrivals."""
        arrivals = self._store.barriers.index.count_by_lease.get(session, 0)
        return len(self._store.leases.requests.get(session, ())) - arrivals

    def ahead_of(self, ticket: LockTicket) -> int:
        """Return the number of waiters ahead of this one in the lock's wait queue."""
        waiters = self._store.locks.index.waiters.get(ticket.address)
        return 0 if waiters is None or ticket.fence else waiters.bisect_left(ticket.rank)
