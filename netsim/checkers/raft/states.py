"""Check State Machine Safety (Raft paper, figure 3): replicas at the same index have identical state.

`EqualStates` compares state hashes at every observed index. Those hashes are incremental and could be equally wrong on
all peers. `FullStates` therefore recomputes the hash and compares full dumps periodically, after each restart or
snapshot install, and at the end.
"""

from hashlib import blake2b

import msgspec
from xxhash import xxh3_64_intdigest, xxh3_128_intdigest

from quorate.consensus.fsm import StateMachine
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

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


class EqualStates(Checker):
    name = "equal_states"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker) -> None:
        self._progress = progress
        self._hashes: dict[int, tuple[bytes, str]] = {}

    def step(self, host: SimHost) -> None:
        current = self._progress.current
        index = current.applied
        if index == current.applied_before or current.peer is None:
            return
        digest = host.observed_hash
        first = self._hashes.get(index)
        if first is None:
            self._hashes[index] = (digest, host.id)
            if len(self._hashes) > MAX_HASHES:
                del self._hashes[next(iter(self._hashes))]
        elif first[0] != digest:
            raise Violation(
                self.name,
                (
                    f"the state hashes at log index {index} differ: peer {first[1]} has {first[0].hex()} and "
                    f"{host.id} has {digest.hex()}"
                ),
            )


class FullStates(Checker):
    name = "full_states"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, world: World, progress: ProgressTracker) -> None:
        self._world = world
        self._progress = progress
        self._dumps: dict[int, tuple[bytes, str]] = {}
        self._next: dict[str, int] = {}

    def step(self, host: SimHost) -> None:
        current = self._progress.current
        if current.applied == current.applied_before or current.peer is None:
            return
        if current.applied < self._next.get(host.id, 0) and not current.restored:
            return
        self._next[host.id] = current.applied - current.applied % DUMP_EVERY + DUMP_EVERY
        self._check(host.id, current.peer.machine)

    def _check(self, peer: str, state: StateMachine) -> None:
        dump = state.dump()
        digest = blake2b(dump, digest_size=HASH_BYTES).digest()
        first = self._dumps.setdefault(state.index, (digest, peer))
        if first[0] != digest:
            raise Violation(
                self.name, f"the full state dumps of peers {first[1]} and {peer} differ at log index {state.index}"
            )
        computed = hash_of_records(dump)
        if computed != state.state_hash:
            raise Violation(
                self.name,
                (
                    f"peer {peer} reports the state hash {state.state_hash.hex()} at index {state.index}, "
                    f"but its records hash to {computed.hex()}"
                ),
            )

    def end(self) -> None:
        for host in self._world.live():
            assert host.peer is not None
            self._check(host.id, host.peer.machine)
