"""The objects that the components of one Raft instance share."""

import msgspec

from quorate.consensus.protocol.failpoints import Failpoints
from quorate.consensus.protocol.ports import Clock, Disk
from quorate.consensus.raft.core.contacts import Contacts
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.core.roster import Roster
from quorate.consensus.raft.core.settings import RaftSettings
from quorate.consensus.raft.core.state import RaftCounters, RaftState
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.core.wire import RaftWire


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
