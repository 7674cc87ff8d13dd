"""The objects that the components of one Raft instance share, including the sender of Raft messages."""

from collections.abc import Callable

import msgspec

from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.messages import RaftMessage
from quorate.consensus.protocol.ports import Clock, Disk, PeerId
from quorate.consensus.raft.core.contacts import Contacts
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftCounters, RaftState
from quorate.consensus.raft.core.voters import VoterEligibility


class RaftWire:
    """Drops messages for disconnected peers. Raft retries whatever it still needs."""

    def __init__(self, send: Callable[[PeerId, RaftMessage], object]) -> None:
        self.connected: set[PeerId] = set()
        self._send = send

    def send(self, to: PeerId, message: RaftMessage) -> None:
        if to in self.connected:
            self._send(to, message)


class RaftContext(msgspec.Struct, frozen=True):
    cluster: str
    settings: RaftSettings
    clock: Clock
    disk: Disk
    log: RaftLog
    engine: Engine
    state: RaftState
    gate: FlushGate
    wire: RaftWire
    roster: Roster
    contacts: Contacts
    voters: VoterEligibility
    forks: ForkDetector
    counters: RaftCounters
    failpoints: Failpoints
