"""Who votes: never two sets that could both decide, and nobody who has not learned first.

Laws:
- Whoever runs could be elected with the votes of those whose disks hold no more than it does. Two that could be so
  without a common voter could lead in one term, each with its own truth (Raft, figure 10; Ongaro's thesis, 4.1).
- A voter is a peer with a disk, here as there.
"""

from typing import NamedTuple

from quorate.consensus.protocol.members import RaftConfig
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLogs
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

MAX_LAG_S = 3.0
"""A new voter holds what was committed so long ago."""

VoterDisk = tuple[str, str]
"""(peer, disk)."""


class Electorate(NamedTuple):
    """Those by whose votes one peer could be elected, and how many of them it needs."""

    peer: str
    supporters: frozenset[VoterDisk]
    needed: int


class DiskTracker:
    """Which disk is in each machine, as `VotersOverlap` has last seen it."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[int, str]] = {}
        """By peer: how often its disk was wiped, and the id of the last one."""

    def observe(self, machine: SimHost) -> None:
        assert machine.peer is not None
        self._seen[machine.id] = (machine.disk.wipes, machine.peer.raft.disk_id)

    def has(self, machine: SimHost, disk: str) -> bool:
        """False also if nobody has looked since it was wiped."""
        return self._seen.get(machine.id) == (machine.disk.wipes, disk)


class VotersOverlap:
    name = "voters_overlap"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, logs: DurableLogs, disks: DiskTracker) -> None:
        self._world = world
        self._logs = logs
        self._disks = disks

    def step(self, machine: SimHost) -> None:
        assert machine.peer is not None
        self._disks.observe(machine)
        if not machine.peer.raft.config.index:
            return  # who knows the founding only is compared when one with another configuration steps
        camp = self._electorate(machine)
        for other in self._world.hosts.values():
            if other is not machine and other.peer is not None and camp is not None and _same_cluster(machine, other):
                against = self._electorate(other)
                if against is not None and _could_both_win(camp, against):
                    raise Violation(
                        self.name,
                        f"{camp.peer} could be elected by {camp.needed} of {_format_voters(camp)}, and {against.peer} by "
                        f"{against.needed} of {_format_voters(against)}, without a common voter",
                    )

    def _electorate(self, machine: SimHost) -> Electorate | None:
        """None: it cannot be elected as things stand."""
        assert machine.peer is not None
        raft = machine.peer.raft
        voters = raft.config.voters.items()
        last = (raft.last_term, raft.last_index)
        willing = frozenset(voter for voter in voters if voter[0] == machine.id or self._would_grant_vote(voter, last))
        needed = len(voters) // 2 + 1
        return Electorate(machine.id, willing, needed) if voters and len(willing) >= needed else None

    def _would_grant_vote(self, voter: VoterDisk, last: tuple[int, int]) -> bool:
        peer, disk = voter
        log = self._logs.by_host[peer]
        if not self._disks.has(log.machine, disk):
            return False
        index = max(log.last, log.covered)
        term = log.term_at(index)
        return term is not None and (term, index) <= last

    def end(self) -> None:
        """Every configuration has been judged."""


def _same_cluster(machine: SimHost, other: SimHost) -> bool:
    """Cluster: after a recovery there may be two, which never talk to each other."""
    one, another = machine.peer, other.peer
    return one is not None and another is not None and one.raft.bootstrap_id == another.raft.bootstrap_id


def _could_both_win(one: Electorate, other: Electorate) -> bool:
    common = len(one.supporters & other.supporters)
    lacks = [max(0, camp.needed - len(camp.supporters) + common) for camp in (one, other)]
    return sum(lacks) <= common


def _format_voters(camp: Electorate) -> str:
    return ", ".join(sorted(peer for peer, _ in camp.supporters))


class VotersCaughtUp:
    name = "learned_first"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, logs: DurableLogs, commits: CommitTracker, disks: DiskTracker) -> None:
        self._world = world
        self._logs = logs
        self._commits = commits
        self._committed: list[tuple[float, int]] = [(0.0, FIRST_INDEX)]
        """Since when so much was committed, as looked at."""
        self._known: set[VoterDisk] = set()
        self._configs: dict[str, RaftConfig] = {}
        """Of each peer, when last looked at."""
        self._disks = disks

    def step(self, machine: SimHost) -> None:
        assert machine.peer is not None
        now, highest = self._world.now, self._commits.highest
        if highest > self._committed[-1][1]:
            self._committed.append((now, highest))
        config = machine.peer.raft.config
        if config is self._configs.get(machine.id):
            return
        self._configs[machine.id] = config
        new = set(config.voters.items()) - self._known
        self._known |= new
        if not new or not config.index:
            return
        least = max(index for at, index in self._committed if at <= max(0.0, now - MAX_LAG_S))
        for peer, disk in sorted(new):
            log = self._logs.by_host[peer]
            # A disk that has been lost since can no longer be asked what it held.
            if self._disks.has(log.machine, disk) and max(log.last, log.covered) < least:
                raise Violation(
                    self.name,
                    f"{peer} was made a voter with a log up to entry {log.last}, {least} were committed "
                    f"{MAX_LAG_S:g} s before",
                )

    def end(self) -> None:
        """Every new voter has been judged."""
