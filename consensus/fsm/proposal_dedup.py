"""Deduplication of proposals, so that an operation that a peer proposes again is applied only once.

Each peer numbers its operations. With each one it sends its `floor`, the lowest operation number for which it still
awaits a result.

Invariant: the result of every operation numbered `floor` or higher is retained, so that a duplicate gets the original
result. All results of one peer in one log entry share a record, which makes the state hash cheaper to update.
"""

from collections import deque
from collections.abc import Callable

from quorate.consensus.fsm.records.core import PeerSession, ProposalResults, ProposerRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Op, Refused, reject

WINDOW = 8192
"""How far a peer's operation numbers may run ahead of its oldest unanswered operation."""
MAX_PROPOSERS = 4096

ACKNOWLEDGED = reject("acknowledged")
"""Sentinel for a duplicate of an operation whose result the proposing peer has already acknowledged.

The duplicate is not applied, and no result is reported, because the original result has been discarded.
"""

ResultsKey = tuple[str, int, int]


class ProposerCache:
    """The cached results of the operations that one peer has proposed, used to answer duplicates."""

    __slots__ = ("batches", "by_number", "pending", "record")

    def __init__(self, proposer: ProposerRecord) -> None:
        self.record = proposer
        self.by_number: dict[int, Applied] = {}
        self.batches: deque[tuple[int, ResultsKey]] = deque()
        """(highest operation number, key) of each `ProposalResults` record, in log order."""
        self.pending: list[tuple[int, Applied]] = []
        """(operation number, result) pairs produced by the current log entry."""


class ProposalDedup:
    """Applies each proposed operation once and caches its result."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._caches = {peer: ProposerCache(proposer) for peer, proposer in store.proposers.records.items()}
        self._dirty: dict[str, ProposerCache] = {}
        """The caches of the peers that had an operation applied in the current log entry, by peer ID."""
        for key in sorted(store.proposal_results.records, key=lambda key: key[2]):
            results = store.proposal_results.records[key].results
            cache = self._caches[key[0]]
            cache.by_number.update(results)
            cache.batches.append((_max_number(results), key))

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """Return an operation's result if it was applied and the result is still retained."""
        cache = self._caches.get(peer)
        if cache is None or cache.record.incarnation != incarnation:
            return None
        return cache.by_number.get(number)

    def apply_once(self, op: Op, apply_op: Callable[[Op], Applied]) -> Applied:
        """Apply an operation if it is new, and otherwise return its cached result."""
        peer, incarnation, number = op.peer, op.incarnation, op.number
        cache = self._caches.get(peer)
        session = self._store.sessions.records.get(peer)
        if (
            cache is None
            or cache.record.incarnation != incarnation
            or (session is not None and session.incarnation > incarnation)
        ):
            registered = self._register(op, cache, session)
            if isinstance(registered, Refused):
                return registered
            cache = registered
        proposer = cache.record
        if proposer.floor < op.floor:
            self._raise_floor(cache, op.floor)
        known = cache.by_number.get(number)
        if known is not None:
            return known
        if number < proposer.floor:
            return ACKNOWLEDGED
        if number >= proposer.floor + WINDOW:
            return reject("window", number=number, limit=WINDOW)
        outcome = cache.by_number[number] = apply_op(op)
        cache.pending.append((number, outcome))
        self._dirty[peer] = cache
        return outcome

    def flush(self) -> None:
        """Store the results produced by the current log entry."""
        store = self._store
        for peer, cache in self._dirty.items():
            results, cache.pending = cache.pending, []
            key = (peer, cache.record.incarnation, store.now.index)
            store.proposal_results.put(key, ProposalResults(*key, results))
            cache.batches.append((_max_number(results), key))
        self._dirty.clear()

    def _register(self, op: Op, cache: ProposerCache | None, session: PeerSession | None) -> ProposerCache | Refused:
        """Start an empty result cache for a peer that is new or has restarted.

        Return a rejection instead if the peer sent `op` before its latest restart.
        """
        store = self._store
        newest = max(cache.record.incarnation if cache else 0, session.incarnation if session else 0)
        if op.incarnation < newest:
            return reject("superseded", incarnation=op.incarnation, peer=op.peer, current=newest)
        if cache is None and len(store.proposers.records) >= MAX_PROPOSERS:
            return reject("too_many_proposers", limit=MAX_PROPOSERS)
        if cache is not None:
            self._dirty.pop(op.peer, None)
            for _, key in cache.batches:
                store.proposal_results.drop(key)
        proposer = ProposerRecord(op.peer, op.incarnation, op.floor)
        store.proposers.put(op.peer, proposer)
        registered = self._caches[op.peer] = ProposerCache(proposer)
        return registered

    def _raise_floor(self, cache: ProposerCache, floor: int) -> None:
        self._store.proposers.touch(cache.record.peer)
        cache.record.floor = floor
        batches, by_number, table = cache.batches, cache.by_number, self._store.proposal_results
        while batches and batches[0][0] < floor:
            _, key = batches.popleft()
            for number, _ in table.drop(key).results:
                del by_number[number]


def _max_number(results: list[tuple[int, Applied]]) -> int:
    """Return the highest operation number in a list of (number, result) pairs."""
    return max(results)[0]
