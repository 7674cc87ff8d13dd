"""The part of a Raft node that its components share: the ports, the log, the disk write queue and PySyncObj."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec

from quorate.consensus.protocol.bounds import INCARNATION_PERIOD_MS
from quorate.consensus.protocol.failpoints import NO_FAILPOINTS, Failpoints
from quorate.consensus.protocol.lineage import ClusterRecovery, Lineage
from quorate.consensus.protocol.messages import Message, RaftMessage
from quorate.consensus.protocol.ports import Clock, Disk, DiskOp, Entropy, PeerId
from quorate.consensus.raft.core.contacts import Contacts
from quorate.consensus.raft.core.flush_gate import FlushGate, RaftWire
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.identity import (
    MAX_RUNS,
    DiskIdentity,
    WriterBuild,
    next_incarnation,
    read_identity,
    write_identity,
)
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.raft.core.pysyncobj_adapter import Engine, EngineHost
from quorate.consensus.raft.core.recovery import DataDirContents, read_data_dir
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftState, Roster
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.storage.wal_format import position

MAX_ALLOWANCE_TIMEOUTS = 5
"""The limit of `flush_allowance_s`, in maximum election timeouts."""


@dataclass(kw_only=True, eq=False)
class RaftCore(RaftState):
    """The settings, ports and shared objects of a Raft node. `Raft` describes the arguments."""

    me: PeerId
    listed: tuple[PeerId, ...]
    cluster: str
    settings: RaftSettings
    clock: Clock
    entropy: Entropy
    disk: Disk
    send: Callable[[PeerId, RaftMessage], object]
    failpoints: Failpoints = NO_FAILPOINTS
    address: str = ""

    def _load(self, host: EngineHost, writer: WriterBuild, contents: DataDirContents | None) -> DataDirContents:
        """Read the data directory and build the shared objects. See `Raft.open` for the exceptions."""
        stored = read_identity(self.disk, self.cluster, self.me)
        identity = self._next_identity(stored)
        contents = contents or read_data_dir(self.disk, identity, fresh=stored is None)
        self.failpoints.hit("recover.replay")
        tail = contents.log.tail
        run = (identity.incarnation, position(tail.segments[-1].number, tail.end) if tail.segments else 0)
        identity = msgspec.structs.replace(identity, runs=(*identity.runs, run)[-MAX_RUNS:], writer=writer)
        self.log = log = contents.open_log(identity, self, self.settings.segment_bytes, self.failpoints)
        self.wire = RaftWire(self.send)
        self.roster = roster = Roster(self.me, identity.disk, log.config)
        log.on_config = roster.adopt
        self.eligibility = VoterEligibility(identity, log, roster, self._save_identity)
        self.eligibility.addresses[self.me] = self.address
        self.gate = FlushGate(self.disk, self.clock, log, self.wire, self.failpoints, self.eligibility)
        self.engine = Engine(roster, self.settings, self.clock, self.entropy, log, self, host)
        self.contacts = Contacts(self, roster, self.listed, self.settings.election_max_s, self.clock)
        self.forks = ForkDetector(self, log, roster, self.eligibility)
        return contents

    def _next_identity(self, stored: DiskIdentity | None) -> DiskIdentity:
        if stored is not None:
            return msgspec.structs.replace(stored, incarnation=next_incarnation(stored.incarnation, self.entropy))
        disk = f"{self.entropy.getrandbits(128):032x}"
        return DiskIdentity(self.cluster, self.me, disk, self._first_incarnation())

    def _first_incarnation(self) -> int:
        """Derive the first incarnation (restart counter) of a new data directory from the wall clock and random bits.

        It cannot start at 1, because the cluster remembers the incarnations from before a disk was wiped. The time
        wraps around, because other peers would reject the value from a clock that is decades ahead for as long as the
        directory exists. `Proctor` raises a value that is too low.
        """
        return (self.clock.wall_ms() % INCARNATION_PERIOD_MS) << 6 | self.entropy.getrandbits(6)

    def _save_identity(self, identity: DiskIdentity) -> None:
        self.failpoints.hit("identity.save")
        self.gate.write(write_identity(identity))

    def advance_incarnation(self, incarnation: int, durable: Callable[[], object]) -> None:
        """Persist a higher incarnation, and call `durable` once it is on disk."""
        self.eligibility.update(incarnation=incarnation)
        self.gate.when_durable(durable)

    def record_supersession(self, recovery: ClusterRecovery, durable: Callable[[], object]) -> None:
        """Persist that `recovery` has replaced this cluster, and call `durable` once that is on disk."""
        self.eligibility.update(lineage=Lineage(self.lineage.root, self.lineage.recoveries, recovery))
        self.gate.when_durable(durable)

    def when_members_change(self, listener: Callable[[], object]) -> None:
        """Register a callback for changes to the membership or to the set of peers to connect to."""
        self.roster.listeners.append(listener)
        self.contacts.listeners.append(listener)

    def is_reachable(self, peer: PeerId) -> bool:
        """Return whether `peer` is this peer or is connected."""
        return peer == self.me or peer in self.wire.connected

    def unreachable_members(self) -> tuple[PeerId, ...]:
        """Return the permanent members to which this peer has no connection. Temporary ones may leave at any time."""
        return tuple([peer for peer in self.config.permanent if not self.is_reachable(peer)])

    def connected_peers(self) -> list[PeerId]:
        return sorted(self.wire.connected)

    def write_durably(self, ops: Sequence[DiskOp], done: Callable[[], None]) -> None:
        """Add non-Raft writes to the next flush, and call `done` once they are durable."""
        self.gate.write(ops)
        self.gate.when_durable(done)

    def accepts(self, sender: PeerId, message: Message) -> bool:
        """Return whether to handle a message from a peer that is not in `contacts.trusted`, and count it if not."""
        is_accepted = self.contacts.accepts(sender, message)
        self.counters.unknown_senders += not is_accepted
        return is_accepted

    # --- queries

    @property
    def sustained_flush_ms(self) -> int:
        """The duration of the fastest of the last few flushes, which one slow flush does not affect."""
        return int(min(self.gate.recent_flushes_s) * 1000)

    @property
    def flush_allowance_s(self) -> float:
        """The time that a write needs on a disk like this peer's: the flush in progress, and then its own."""
        return min(2 * self.flush_ms / 1000, MAX_ALLOWANCE_TIMEOUTS * self.settings.election_max_s)

    def unapplied_entries(self) -> list[bytes]:
        """Return the state machine's entries after the applied index, including those not known to be committed."""
        entries = self.log.read(self.applied_index + 1, self.last_index - self.applied_index)
        return [command[1:] for command, _, _ in entries if command[:1] == REGULAR]

    @property
    def removed(self) -> bool:
        """Whether this peer knows that it was removed from the cluster."""
        return self.eligibility.identity.role == "removed"

    @property
    def voters(self) -> dict[PeerId, str]:
        """The disk ID of each voter in the latest configuration."""
        return self.roster.voters

    def address_of(self, peer: PeerId) -> str:
        """Return a peer's address from its handshake or else from the configuration, or "" if it is unknown."""
        member = self.config.members.get(peer)
        return self.eligibility.addresses.get(peer) or (member.address if member is not None else "")

    @property
    def disk_id(self) -> str:
        return self.eligibility.identity.disk

    @property
    def bootstrap_id(self) -> str:
        """The cluster's bootstrap ID, or "" before bootstrap."""
        return self.eligibility.identity.bootstrap_id

    @property
    def lineage(self) -> Lineage:
        return self.eligibility.identity.lineage

    @property
    def bootstrapped(self) -> bool:
        return bool(self.eligibility.identity.bootstrap_id)

    def is_voter(self, peer: PeerId) -> bool:
        """Return whether a peer is a voter and still has the data directory with which it became one."""
        return self.eligibility.voter if peer == self.me else peer in self.eligibility.eligible


class RaftComponent:
    """A part of the Raft node, with shortcuts to the objects that all parts share."""

    def __init__(self, core: RaftCore) -> None:
        self._state = core
        self._settings = core.settings
        self._clock = core.clock
        self._failpoints = core.failpoints
        self._log = core.log
        self._engine = core.engine
        self._gate = core.gate
        self._wire = core.wire
        self._roster = core.roster
        self._voters = core.eligibility
