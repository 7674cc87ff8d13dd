"""Check the safety properties of Raft (figure 3 of the paper), and that peers raise no false alarms.

A stale leader that has not yet seen a newer term is legal. It need not have the entries committed in later terms.

`EqualStates` compares state hashes at every observed index. Those hashes are incremental and could be equally wrong on
all peers. `FullStates` therefore recomputes the hash and compares full dumps periodically, after each restart or
snapshot install, and at the end.
"""

from hashlib import blake2b

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from quorate.consensus.fsm import StateMachine
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLog
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.releases import FaultyPeer


class FlushedMajority(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _highest: int = FIRST_INDEX

    def step(self, host: SimHost) -> None:
        index = self.progress.current.commit
        if index <= self._highest:
            return
        self._highest = index
        own_log = self.logs[host.id]
        term = own_log.term_at(index)
        if term is None:
            raise self.violation(f"peer {host.id} reports log entry {index} as committed, but has not flushed it")
        holders = {
            peer for peer, log in self.logs.items() if log.holds(index, term) or log.held_before_wipe(index, term)
        }
        # A leader may commit an entry, and append a new configuration before it reports that commit. Each change adds
        # or removes one voter, so the majorities of both configurations overlap (Raft thesis, section 4.1).
        config = host.live_peer.raft.config
        before = host.live_peer.raft.log.config_at(index)
        if not any(len(voters & holders) > len(voters) / 2 for voters in (config.voters.keys(), before.voters.keys())):
            raise self.violation(
                f"peer {host.id} reports log entry {index} of term {term} as committed, but a majority of the voters "
                f"({', '.join(config.voters)}) has not flushed it; it is flushed on "
                f"{', '.join(sorted(holders)) or 'no disk'}"
            )


class OneLeader(Checker):
    trigger = CheckTrigger.ROLE_CHANGE

    _leaders: dict[int, str] = {}

    def step(self, host: SimHost) -> None:
        current = self.progress.current
        if current.role != "leader":
            return
        first = self._leaders.setdefault(current.term, host.id)
        if first != host.id:
            raise self.violation(f"peers {first} and {host.id} are both leaders in term {current.term}")


class LeaderCompleteness(Checker):
    trigger = CheckTrigger.ROLE_CHANGE

    _checked: set[tuple[int, str]] = set()

    def step(self, host: SimHost) -> None:
        current = self.progress.current
        if current.role != "leader" or (current.term, host.id) in self._checked:
            return
        self._checked.add((current.term, host.id))
        log = self.logs[host.id]
        last_index = host.live_peer.raft.last_index
        for index, committed in self.commits.committed.items():
            if committed.in_term <= current.term and not (index <= last_index and log.holds(index, committed.term)):
                raise self.violation(
                    f"peer {host.id} leads in term {current.term} without log entry {index} of term {committed.term}, "
                    f"which was committed in term {committed.in_term}"
                )


class LogMatching(Checker):
    """Checks Log Matching (Raft paper, figure 3).

    Invariant: entries with the same index and term have the same content and the same predecessor. This applies to
    every entry ever flushed, including entries that were later truncated.
    """

    _seen: dict[tuple[int, int], tuple[int, int | None, str]] = {}
    """Maps each log entry's (index, term) to its hash, the previous entry's term and the host that stored it."""

    def __post_init__(self) -> None:
        for log in self.logs.values():
            log.listeners.append(self._on_append)

    def _on_append(self, log: DurableLog, index: int, term: int, command: bytes) -> None:
        fingerprint = hash(command)
        before = log.term_at(index - 1)
        first = self._seen.get((index, term))
        if first is None or first[1] is None:
            self._seen[index, term] = (fingerprint, before, log.host.id)
        if first is None:
            return
        if first[0] != fingerprint:
            raise self.violation(
                f"log entry {index} of term {term} has different contents on peers {first[2]} and {log.host.id}"
            )
        if before is not None and first[1] is not None and before != first[1]:
            raise self.violation(
                f"the predecessor of log entry {index} of term {term} has term {first[1]} on {first[2]}, but term "
                f"{before} on {log.host.id}"
            )


DUMP_EVERY = 500
"""Number of log entries between two comparisons of the replicas' complete state."""
MAX_HASHES = 200_000
"""Maximum number of log indexes for which the checker remembers the state hash."""
HASH_BYTES = 16
_tables = msgspec.msgpack.Decoder(list[tuple[str, list[msgspec.Raw]]])


def hash_of_records(dump: bytes) -> bytes:
    """Compute the state hash of a dump: the sum of its record hashes modulo 2**128."""
    total = 0
    for name, records in _tables.decode(dump):
        seed = xxh3_64_intdigest(name.encode())
        total += sum(xxh3_128_intdigest(record, seed) for record in records)
    return (total % (1 << 8 * HASH_BYTES)).to_bytes(HASH_BYTES, "big")


class FaultyReleaseStops(Checker):
    """Checks that a release with a changed rule is quarantined in the step in which the rule first takes effect.

    The simulator does not pass the steps of such a peer to the checkers once it is quarantined. `NoFalseAlarm` checks
    that the other peers stay in service.
    """

    trigger = CheckTrigger.STATE_CHANGE

    def step(self, host: SimHost) -> None:
        peer = host.peer
        if isinstance(peer, FaultyPeer) and peer.diverged_at:
            raise self.violation(f"peer {host.id} is in service after applying log entry {peer.diverged_at} wrongly")


class EqualStates(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _hashes: dict[int, tuple[bytes, str]] = {}

    def step(self, host: SimHost) -> None:
        current = self.progress.current
        index = current.applied
        if index == current.applied_before:
            return
        digest = host.observed_hash
        first = self._hashes.get(index)
        if first is None:
            self._hashes[index] = (digest, host.id)
            if len(self._hashes) > MAX_HASHES:
                del self._hashes[next(iter(self._hashes))]
        elif first[0] != digest:
            raise self.violation(
                f"the state hashes at log index {index} differ: peer {first[1]} has {first[0].hex()} and {host.id} has "
                f"{digest.hex()}"
            )


class FullStates(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    _dumps: dict[int, tuple[bytes, str]] = {}
    _next: dict[str, int] = {}

    def step(self, host: SimHost) -> None:
        current = self.progress.current
        if current.applied == current.applied_before:
            return
        if current.applied < self._next.get(host.id, 0) and not current.restored:
            return
        self._next[host.id] = current.applied - current.applied % DUMP_EVERY + DUMP_EVERY
        self._check(host.id, host.live_peer.machine)

    def _check(self, peer: str, state: StateMachine) -> None:
        dump = state.dump()
        digest = blake2b(dump, digest_size=HASH_BYTES).digest()
        first = self._dumps.setdefault(state.index, (digest, peer))
        if first[0] != digest:
            raise self.violation(
                f"the full state dumps of peers {first[1]} and {peer} differ at log index {state.index}"
            )
        computed = hash_of_records(dump)
        if computed != state.state_hash:
            raise self.violation(
                f"peer {peer} reports the state hash {state.state_hash.hex()} at index {state.index}, but its records "
                f"hash to {computed.hex()}"
            )

    def end(self) -> None:
        for host in self.world.live_replicas():
            self._check(host.id, host.live_peer.machine)


SAFETY_COUNTERS = ("two_leaders", "committed_conflicts")
"""The names of the counters in which a peer reports Raft safety violations. They must stay at zero."""


class NoFalseAlarm(Checker):
    """Checks that peers raise no false safety alarms.

    Invariant: unless another checker has found a violation, no peer quarantines itself because its state has diverged
    or reports a Raft safety violation (two leaders in one term, or a leader that contradicts a committed entry). No
    peer takes a new disk ID unless its disk was reverted.
    """

    trigger = CheckTrigger.PERIODIC

    def step(self, host: SimHost) -> None:
        peer = host.live_peer
        if peer.replica.divergence.quarantined:
            raise self.violation(
                f"peer {host.id} has quarantined itself because it believes that its state differs from the other "
                f"replicas: {peer.replica.divergence.quarantined}"
            )
        if peer.raft.rollback.witness and not host.was_reverted:
            raise self.violation(f"peer {host.id} wrongly believes that its data directory was reverted")
        counters = peer.raft.counters
        for name in SAFETY_COUNTERS:
            if getattr(counters, name):
                raise self.violation(f"peer {host.id} reports a Raft safety violation: its counter {name} is not zero")
