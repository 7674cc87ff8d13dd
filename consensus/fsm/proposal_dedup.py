"""Each operation of a client is applied once, and its outcome told as often as it is asked.

Law: the outcomes of the numbers from a client's floor on are kept; the floor is its lowest unanswered number, as each
of its operations says. What one entry told one client is one record (it is hashed, kept and dropped as one), so the
table costs little per operation.
"""

from collections import deque
from collections.abc import Callable

from quorate.consensus.fsm.records.core import PeerSession, ProposalResults, ProposerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Op, Refused

WINDOW = 8192
"""Numbers a client may use from its floor on."""
MAX_PROPOSERS = 4096

ACKNOWLEDGED = Refused("answered", "the client has had its answer")
"""Of a number below the floor: nothing is applied, and nothing told, because what became of it is not known any
more."""

ResultsKey = tuple[str, int, int]


class ProposerCache:
    """A client and what it was told; derived from its `Client` and its `Told` records."""

    __slots__ = ("batches", "by_number", "pending", "record")

    def __init__(self, client: ProposerRecord) -> None:
        self.record = client
        self.by_number: dict[int, Applied] = {}
        self.batches: deque[tuple[int, ResultsKey]] = deque()
        """(greatest number, key) of each record, in the order of the log."""
        self.pending: list[tuple[int, Applied]] = []
        """What the current entry tells it, by number."""


class ProposalDedup:
    """The table of clients."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._caches = {peer: ProposerCache(client) for peer, client in store.proposers.records.items()}
        self._dirty: dict[str, ProposerCache] = {}
        """By the current entry."""
        for key in sorted(store.proposal_results.records, key=lambda key: key[2]):
            answers = store.proposal_results.records[key].results
            sender = self._caches[key[0]]
            sender.by_number.update(answers)
            sender.batches.append((_max_number(answers), key))

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """The outcome of an operation, if it was applied and is still kept."""
        sender = self._caches.get(peer)
        if sender is None or sender.record.incarnation != incarnation:
            return None
        return sender.by_number.get(number)

    def apply_once(self, op: Op, carry_out: Callable[[Op], Applied]) -> Applied:
        """The outcome of an operation, which is carried out if it is new."""
        peer, incarnation, number = op.peer, op.incarnation, op.number
        sender = self._caches.get(peer)
        session = self._store.sessions.records.get(peer)
        if (
            sender is None
            or sender.record.incarnation != incarnation
            or (session is not None and session.incarnation > incarnation)
        ):
            begun = self._register(op, sender, session)
            if isinstance(begun, Refused):
                return begun
            sender = begun
        client = sender.record
        if client.floor < op.floor:
            self._raise_floor(sender, op.floor)
        known = sender.by_number.get(number)
        if known is not None:
            return known
        if number < client.floor:
            return ACKNOWLEDGED
        if number >= client.floor + WINDOW:
            return Refused("window", f"number {number} is {WINDOW} or more above the lowest unanswered one")
        outcome = sender.by_number[number] = carry_out(op)
        sender.pending.append((number, outcome))
        self._dirty[peer] = sender
        return outcome

    def flush(self) -> None:
        """What was told, at the end of an entry."""
        store = self._store
        for peer, sender in self._dirty.items():
            answers, sender.pending = sender.pending, []
            key = (peer, sender.record.incarnation, store.now.index)
            store.proposal_results.put(key, ProposalResults(*key, answers))
            sender.batches.append((_max_number(answers), key))
        self._dirty.clear()

    def _register(self, op: Op, sender: ProposerCache | None, session: PeerSession | None) -> ProposerCache | Refused:
        """A new life of a peer, or a late word of an old one. What an old one was told interests nobody any more."""
        store = self._store
        newest = max(sender.record.incarnation if sender else 0, session.incarnation if session else 0)
        if op.incarnation < newest:
            return Refused("superseded", f"peer {op.peer} lives on as incarnation {newest}, this is {op.incarnation}")
        if sender is None and len(store.proposers.records) >= MAX_PROPOSERS:
            return Refused("too_many_clients", f"there are {MAX_PROPOSERS} clients already")
        if sender is not None:
            self._dirty.pop(op.peer, None)
            for _, key in sender.batches:
                store.proposal_results.drop(key)
        client = ProposerRecord(op.peer, op.incarnation, op.floor)
        store.proposers.put(op.peer, client)
        begun = self._caches[op.peer] = ProposerCache(client)
        return begun

    def _raise_floor(self, sender: ProposerCache, floor: int) -> None:
        self._store.proposers.touch(sender.record.peer)
        sender.record.floor = floor
        groups, by_number, told = sender.batches, sender.by_number, self._store.proposal_results
        while groups and groups[0][0] < floor:
            _, key = groups.popleft()
            for number, _ in told.drop(key).results:
                del by_number[number]


def _max_number(answers: list[tuple[int, Applied]]) -> int:
    """Numbers differ, so outcomes are never compared."""
    return max(answers)[0]
