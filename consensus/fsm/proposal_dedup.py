"""Deduplication of proposals, so that an operation that a peer proposes again is applied only once.

Each peer numbers its operations. With each one it sends its `floor`, the lowest operation number for which it still
awaits a result. A peer's `incarnation` rises with each restart, after which its numbers begin again.

Invariant: the result of every operation numbered `floor` or higher is retained, so that a duplicate gets the original
result. All results of one peer in one log entry share a record, which makes the state hash cheaper to update.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from quorate.consensus.fsm.records.core import ProposalResults, ProposerRecord
from quorate.consensus.fsm.store.store import ResultsKey, Store
from quorate.consensus.protocol.commands import Applied, Command, ForgetPeer, Op, reject

WINDOW = 8192
"""How far a peer's operation numbers may run ahead of its oldest unanswered operation."""
MAX_PROPOSERS = 4096

ACKNOWLEDGED = reject("acknowledged")
"""Sentinel for a duplicate of an operation whose result the proposing peer has already acknowledged.

The duplicate is not applied, and no result is reported, because the original result has been discarded.
"""


@dataclass(slots=True)
class ProposerCache:
    """The cached results of the operations that one peer has proposed, used to answer duplicates."""

    record: ProposerRecord
    by_number: dict[int, Applied] = field(default_factory=dict)
    batches: deque[tuple[int, ResultsKey]] = field(default_factory=deque)
    """(highest operation number, key) of each `ProposalResults` record, in log order."""


class ProposalDedup:
    """Applies each proposed operation once and caches its result."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._caches = {peer: ProposerCache(proposer) for peer, proposer in store.proposers.records.items()}
        self._entry_results: dict[str, list[tuple[int, Applied]]] = {}
        """The (operation number, result) pairs of the current log entry, by peer ID."""
        # Rebuild the caches of a restored snapshot in log order. A key is (peer, incarnation, log index).
        for key in sorted(store.proposal_results.records, key=lambda key: key[2]):
            peer, _incarnation, _index = key
            results = store.proposal_results.records[key].results
            highest_number, _ = max(results)
            cache = self._caches[peer]
            cache.by_number.update(results)
            cache.batches.append((highest_number, key))

    def recorded(self, peer: str, incarnation: int, number: int) -> Applied | None:
        """Return an operation's result if it was applied and the result is still retained."""
        cache = self._caches.get(peer)
        if cache is None or cache.record.incarnation != incarnation:
            return None
        return cache.by_number.get(number)

    def apply_once(self, op: Op, command: Command, apply_op: Callable[[Store, Op, Command], Applied]) -> Applied:
        """Apply an operation if it is new, and otherwise return its cached result.

        `apply_op` applies the command. A peer's `floor` is the operation number below which it has received all
        results. A duplicate below the floor returns `ACKNOWLEDGED` once its result has left the cache.

        An operation from an earlier process of the peer, or one that would exceed a limit of the cache, is rejected
        without being applied. The caller must call `flush` after the last operation of the log entry.
        """
        cache = self._caches.get(op.peer)
        session = self._store.sessions.records.get(op.peer)
        latest_incarnation = 0 if cache is None else cache.record.incarnation
        if session is not None and session.incarnation > latest_incarnation:
            latest_incarnation = session.incarnation
        # The results of an earlier process are not kept, so a duplicate of its operation could not be recognized.
        if op.incarnation < latest_incarnation:
            return reject("superseded", incarnation=op.incarnation, peer=op.peer, current=latest_incarnation)
        if cache is None and len(self._caches) >= MAX_PROPOSERS:
            return reject("too_many_proposers", limit=MAX_PROPOSERS)
        if cache is None or cache.record.incarnation != op.incarnation:
            cache = self._register(op)
        if cache.record.floor < op.floor:
            self._raise_floor(cache, op.floor)

        known = cache.by_number.get(op.number)
        if known is not None:
            return known
        if op.number < cache.record.floor:
            return ACKNOWLEDGED
        if op.number >= cache.record.floor + WINDOW:  # This limits the number of results that are retained.
            return reject("window", number=op.number, limit=WINDOW)
        outcome = cache.by_number[op.number] = apply_op(self._store, op, command)
        self._entry_results.setdefault(op.peer, []).append((op.number, outcome))
        if type(command) is ForgetPeer and command.peer not in self._store.sessions.records:
            # A late duplicate would be applied again, but the attempts to which it could refer have all ended.
            self._drop_results(command.peer)
            if self._caches.pop(command.peer, None) is not None:
                self._store.proposers.drop(command.peer)
        return outcome

    def _raise_floor(self, cache: ProposerCache, floor: int) -> None:
        """Store a peer's new `floor`, and delete the results below it, which the peer has received.

        The results of one log entry share a record, which is deleted only when all of them are below the floor.
        """
        self._store.proposers.touch(cache.record.peer)
        cache.record.floor = floor
        # Each item of `batches` is the highest operation number in one record, and the key of that record.
        while cache.batches and cache.batches[0][0] < floor:
            _, key = cache.batches.popleft()
            for number, _ in self._store.proposal_results.drop(key).results:
                del cache.by_number[number]

    def flush(self) -> None:
        """Store the results of the current log entry, in one record per peer.

        `batches` lists each record with its highest operation number, so that `_raise_floor` knows when to delete it.
        """
        for peer, results in self._entry_results.items():
            cache = self._caches[peer]
            key = (peer, cache.record.incarnation, self._store.now.index)
            self._store.proposal_results.put(ProposalResults(*key, results))
            cache.batches.append((max(results)[0], key))
        self._entry_results.clear()

    def _register(self, op: Op) -> ProposerCache:
        """Start an empty result cache for a new or restarted peer, and delete the results of its earlier process."""
        self._drop_results(op.peer)
        cache = self._caches[op.peer] = ProposerCache(ProposerRecord(op.peer, op.incarnation, op.floor))
        self._store.proposers.put(cache.record)
        return cache

    def _drop_results(self, peer: str) -> None:
        # The process may have operations in this log entry too. `flush` must not store their results under a new
        # incarnation, whose operation numbers begin again.
        self._entry_results.pop(peer, None)
        if (old := self._caches.get(peer)) is not None:
            for _, key in old.batches:
                self._store.proposal_results.drop(key)
