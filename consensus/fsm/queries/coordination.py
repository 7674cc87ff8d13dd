"""Queries for locks, barriers, votes and client sessions. Callers must not modify the returned records."""

from collections.abc import Iterator, Mapping
from itertools import islice

from quorate.consensus.fsm.coordination import locks, sessions, wait_queues
from quorate.consensus.fsm.records.coordination import (
    Address,
    BarrierArrival,
    BarrierGeneration,
    ClientSession,
    LockTicket,
    Primitive,
    VoteRecord,
)
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands.coordination import Acquire

MAX_CHAR = "\U0010ffff"


class CoordinationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.sessions: dict[str, ClientSession] = store.client_sessions.records
        self.votes: dict[int, VoteRecord] = store.votes.records

    def renewable_session(self, name: str) -> ClientSession | None:
        """Return a session if a keepalive may renew it."""
        return sessions.renewable(self._store, name)

    def granted_at(self, session: ClientSession) -> int:
        """Return the cluster monotonic time (ms) at which opening a session or a new leader last gave it a full TTL."""
        return max(session.opened_elapsed, self._store.now.clients_renewed)

    def is_silent(self, name: str) -> bool:
        """Return whether a session can be renewed only through the log."""
        session = self.renewable_session(name)
        return session is not None and session.silent_at is not None

    def revoked_from(self, session: str) -> list[LockTicket]:
        """Return the records of the locks that an operator has revoked and that the session has yet to release."""
        return [self._store.tickets.records[number] for number in self._store.lock_index.revoked.get(session, ())]

    def primitive(self, address: Address) -> Primitive | None:
        return self._store.primitives.records.get(address)

    def holders(self, address: Address) -> list[LockTicket]:
        """Return the holders of a lock, semaphore or election, oldest request first."""
        return wait_queues.holders_of(self._store, address, locks.MAX_TICKETS)

    def waiting(self, address: Address, limit: int) -> list[LockTicket]:
        """Return up to `limit` waiters in queue order."""
        queue = self._store.lock_index.queues.get(address)
        if queue is None or queue.waiting is None:
            return []
        return [self._store.tickets.records[number] for _, number in islice(queue.waiting, limit)]

    def waiting_count(self, address: Address) -> int:
        queue = self._store.lock_index.queues.get(address)
        return 0 if queue is None or queue.waiting is None else len(queue.waiting)

    def tickets_of(self, request: int) -> list[LockTicket]:
        """Return the records of the locks that a request still holds or waits for, in acquisition order."""
        numbers = self._store.lock_index.by_request.get(request)
        found = [self._store.tickets.records.get(number) for number in numbers or (request,)]
        return [ticket for ticket in found if ticket is not None]

    def waiting_request(self, command: Acquire) -> int:
        """If `command` retries a lock request that is still waiting, return that request's number, or else 0."""
        return locks.waiting_request(self._store, command)

    def is_fully_granted(self, request: int) -> bool:
        """Return whether a request holds all of its locks."""
        tickets = self.tickets_of(request)
        return bool(tickets) and tickets[-1].fence > 0 and not tickets[-1].remaining

    def held_by(self, session: str, limit: int) -> list[LockTicket]:
        """Return up to `limit` records of the locks that a session holds or waits for, oldest first."""
        tickets = self._store.tickets.records
        held = (tickets.get(number) for number in self._store.lock_index.by_lease.get(session, ()))
        return list(islice((ticket for ticket in held if ticket is not None), limit))

    def addresses(self, kind: str, namespace: str | None, prefix: str, after: tuple[str, str]) -> Iterator[Address]:
        """Iterate in name order over the locks, semaphores or elections (`kind`) that have holders or waiters.

        Only names that start with `prefix` and sort after the namespace and name `after` are included. If `namespace`
        is None, all namespaces are included.
        """
        return _scan_namespaces(self._store.lock_index.addresses, kind, namespace, prefix, after)

    def generation(self, number: int) -> BarrierGeneration | None:
        """Return one generation (round) of a barrier by its number, or None if it has been deleted."""
        return self._store.generations.records.get(number)

    def current_generation(self, address: Address) -> BarrierGeneration | None:
        """Return the generation (round) of a barrier that new arrivals join.

        For a one-shot barrier, this generation may already have released its parties.
        """
        number = self._store.barrier_index.current.get(address)
        return None if number is None else self._store.generations.records[number]

    def arrivals(self, number: int, limit: int) -> list[BarrierArrival]:
        """Return the first `limit` participants that arrived in the barrier generation (round) `number`."""
        members = self._store.barrier_index.members.get(number, {})
        return [self._store.arrivals.records[arrival] for arrival in islice(members, limit)]

    def barrier_addresses(
        self, kind: str, namespace: str | None, prefix: str, after: tuple[str, str]
    ) -> Iterator[Address]:
        """Iterate in name order over the barriers. The arguments are those of `addresses`."""
        return _scan_namespaces(self._store.barrier_index.addresses, kind, namespace, prefix, after)

    def vote(self, namespace: str, name: str) -> VoteRecord | None:
        number = self._store.vote_index.by_address.get(("vote", namespace, name))
        return None if number is None else self.votes[number]

    def vote_addresses(self, namespace: str, prefix: str, after: str) -> Iterator[Address]:
        """Iterate in name order over the votes whose names start with `prefix` and sort after `after`."""
        return _scan_names(self._store.vote_index.addresses, "vote", namespace, prefix, after)

    @property
    def ticket_counts(self) -> Mapping[tuple[str, bool], int]:
        """Number of holders and waiters, keyed by (kind of lock, True for holders or False for waiters)."""
        return self._store.lock_index.ticket_counts

    def ticket_count_of(self, session: str) -> int:
        """Return the number of locks that a session holds or waits for, excluding barrier arrivals."""
        return len(self._store.lock_index.by_lease.get(session, ())) - self._store.barrier_index.count_by_lease.get(
            session, 0
        )

    def ahead_of(self, ticket: LockTicket) -> int:
        """Return the number of waiters ahead of this one in the lock's wait queue."""
        queue = self._store.lock_index.queues.get(ticket.address)
        return 0 if queue is None or queue.waiting is None or ticket.fence else queue.waiting.bisect_left(ticket.rank)

    @property
    def count(self) -> int:
        """Number of locks, semaphores, elections and token rings in the state."""
        return len(self._store.primitives.records)

    @property
    def ticket_count(self) -> int:
        return len(self._store.tickets.records)


def _scan_namespaces(
    addresses: UniqueSortedIndex[Address], kind: str, namespace: str | None, prefix: str, after: tuple[str, str]
) -> Iterator[Address]:
    current, name = after
    yield from _scan_names(addresses, kind, current if namespace is None else namespace, prefix, name)
    while namespace is None:
        # This bound sorts after every address in the current namespace and before those in the next.
        following = next(iter(addresses.irange((kind, current + "\0", ""), (kind, MAX_CHAR, ""), (True, True))), None)
        if following is None:
            return
        current = following[1]
        yield from _scan_names(addresses, kind, current, prefix, "")


def _scan_names(
    addresses: UniqueSortedIndex[Address], kind: str, namespace: str, prefix: str, after: str
) -> Iterator[Address]:
    start = max(prefix, after)
    for address in addresses.irange(
        (kind, namespace, start), (kind, namespace, MAX_CHAR), (start != after or not after, True)
    ):
        if not address[2].startswith(prefix):
            return
        yield address
