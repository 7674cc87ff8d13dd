"""What parties agree on, for reading.

Law: nothing here changes anything; whoever reads treats the records as read-only.
"""

from collections.abc import Iterator, Mapping
from itertools import islice

from quorate.consensus.fsm.coordination import locks, sessions, wait_queues
from quorate.consensus.fsm.records.barriers import BarrierArrival, BarrierGeneration
from quorate.consensus.fsm.records.locks import Address, ClientSession, LockTicket, Primitive
from quorate.consensus.fsm.records.sorted_index import UniqueSortedIndex
from quorate.consensus.fsm.records.votes import VoteRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands.coordination import Acquire

MAX_CHAR = "\U0010ffff"


class CoordinationQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.sessions: dict[str, ClientSession] = store.client_sessions.records
        self.votes: dict[int, VoteRecord] = store.votes.records

    def expires_at(self, session: ClientSession) -> int:
        """Elapsed ms, unless it is renewed."""
        return sessions.expires_at(self._store, session)

    def primitive(self, address: Address) -> Primitive | None:
        return self._store.primitives.records.get(address)

    def holders(self, address: Address) -> list[LockTicket]:
        """Of a lock, a semaphore, an election; the oldest place first."""
        return wait_queues.holders_of(self._store, address, locks.MAX_TICKETS)

    def waiting(self, address: Address, limit: int) -> list[LockTicket]:
        """The first `limit` that wait there, in the order in which their turns come."""
        line = self._store.lock_index.queues.get(address)
        if line is None or line.waiting is None:
            return []
        return [self._store.tickets.records[number] for _, number in islice(line.waiting, limit)]

    def waiting_count(self, address: Address) -> int:
        line = self._store.lock_index.queues.get(address)
        return 0 if line is None or line.waiting is None else len(line.waiting)

    def tickets_of(self, request: int) -> list[LockTicket]:
        """The places of one request, in the order in which they are taken; [] when it has none (any more)."""
        numbers = self._store.lock_index.by_request.get(request)
        found = [self._store.tickets.records.get(number) for number in numbers or (request,)]
        return [place for place in found if place is not None]

    def waiting_request(self, command: Acquire) -> int:
        """The number of this very request, if it waits; 0: it does not."""
        return locks.waiting_request(self._store, command)

    def is_fully_granted(self, request: int) -> bool:
        """Whether it holds all it asked for."""
        places = self.tickets_of(request)
        return bool(places) and places[-1].fence > 0 and not places[-1].remaining

    def held_by(self, session: str, limit: int) -> list[LockTicket]:
        """What hangs on a session, oldest first."""
        places = self._store.tickets.records
        held = (places.get(number) for number in self._store.lock_index.by_lease.get(session, ()))
        return list(islice((place for place in held if place is not None), limit))

    def addresses(self, kind: str, namespace: str, prefix: str, after: str) -> Iterator[Address]:
        """Those in use whose names begin with `prefix`, behind the name `after`, in order."""
        return _scan_names(self._store.lock_index.addresses, kind, namespace, prefix, after)

    # --- barriers and latches -------------------------------------------------------------------------------------
    def generation(self, number: int) -> BarrierGeneration | None:
        """A round at a barrier or a latch, as long as anybody may ask for it."""
        return self._store.generations.records.get(number)

    def current_generation(self, address: Address) -> BarrierGeneration | None:
        """The one that waits for its parties, or has passed once for all."""
        number = self._store.barrier_index.current.get(address)
        return None if number is None else self._store.generations.records[number]

    def arrivals(self, number: int, limit: int) -> list[BarrierArrival]:
        """The first `limit` parties of a round."""
        members = self._store.barrier_index.members.get(number, {})
        return [self._store.arrivals.records[one] for one in islice(members, limit)]

    def barrier_addresses(self, kind: str, namespace: str, prefix: str, after: str) -> Iterator[Address]:
        """As `addresses`, of barriers or latches."""
        return _scan_names(self._store.barrier_index.addresses, kind, namespace, prefix, after)

    def vote(self, namespace: str, name: str) -> VoteRecord | None:
        number = self._store.vote_index.by_address.get(("vote", namespace, name))
        return None if number is None else self.votes[number]

    def vote_addresses(self, namespace: str, prefix: str, after: str) -> Iterator[Address]:
        """As `addresses`."""
        return _scan_names(self._store.vote_index.addresses, "vote", namespace, prefix, after)

    @property
    def ticket_counts(self) -> Mapping[tuple[str, bool], int]:
        """How many places there are of each (kind, held rather than waiting)."""
        return self._store.lock_index.ticket_counts

    def ticket_count_of(self, session: str) -> int:
        """How much hangs on it, held or waited for; arrivals at barriers aside."""
        return len(self._store.lock_index.by_lease.get(session, ())) - self._store.barrier_index.count_by_lease.get(
            session, 0
        )

    def ahead_of(self, place: LockTicket) -> int:
        """How many that wait there are served before."""
        line = self._store.lock_index.queues.get(place.address)
        return 0 if line is None or line.waiting is None or place.fence else line.waiting.bisect_left(place.rank)

    @property
    def count(self) -> int:
        """Locks and their like there are."""
        return len(self._store.primitives.records)

    @property
    def ticket_count(self) -> int:
        return len(self._store.tickets.records)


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
