"""Check the safety of membership changes. A voter is identified by its peer ID and its disk ID.

Invariants:
- No two running peers could be elected by disjoint sets of voters. Otherwise both could lead in the same term (Raft
  paper, figure 10; Ongaro's thesis, section 4.1).
- A peer catches up with the log before it becomes a voter.
"""

from typing import NamedTuple

from quorate.consensus.protocol.members import RaftConfig
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, DurableLogs
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

MAX_LAG_S = 3.0
"""A new voter must have every entry that was committed at least this long ago."""

VoterDisk = tuple[str, str]
"""A peer ID and a disk ID."""


class Electorate(NamedTuple):
    """The voters that would vote for a peer, and the number of votes that it needs."""

    peer: str
    supporters: frozenset[VoterDisk]
    needed: int


class DiskTracker:
    """Tracks the ID of the disk in each host."""

    def __init__(self) -> None:
        self._seen: dict[str, tuple[int, str]] = {}
        """The wipe count and the last observed disk ID of each host."""

    def observe(self, host: SimHost) -> None:
        assert host.peer is not None
        self._seen[host.id] = (host.disk.wipes, host.peer.raft.disk_id)

    def has(self, host: SimHost, disk: str) -> bool:
        """Return whether the host's current disk has the given disk ID.

        A wiped disk gets a new ID. Until the checker has observed that ID, this returns False.
        """
        return self._seen.get(host.id) == (host.disk.wipes, disk)


class VotersOverlap(Checker):
    name = "voters_overlap"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, logs: DurableLogs, disks: DiskTracker) -> None:
        self._world = world
        self._logs = logs
        self._disks = disks

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        self._disks.observe(host)
        if not host.peer.raft.config.index:
            return  # This peer has seen no membership change. It is checked together with a peer that has.
        electorate = self._electorate(host)
        for other in self._world.hosts.values():
            if other is not host and other.peer is not None and electorate is not None and _same_cluster(host, other):
                rival = self._electorate(other)
                if rival is not None and _could_both_win(electorate, rival):
                    raise Violation(
                        self.name,
                        (
                            f"two leaders could be elected by disjoint quorums: peer {electorate.peer} by "
                            f"{electorate.needed} of the voters {_format_voters(electorate)}, and peer "
                            f"{rival.peer} by {rival.needed} of the voters {_format_voters(rival)}"
                        ),
                    )

    def _electorate(self, host: SimHost) -> Electorate | None:
        """Return the voters that would vote for this peer, or None if they are too few to elect it."""
        assert host.peer is not None
        raft = host.peer.raft
        voters = raft.config.voters.items()
        last = (raft.last_term, raft.last_index)
        supporters = frozenset(voter for voter in voters if voter[0] == host.id or self._would_grant_vote(voter, last))
        needed = len(voters) // 2 + 1
        return Electorate(host.id, supporters, needed) if voters and len(supporters) >= needed else None

    def _would_grant_vote(self, voter: VoterDisk, last: tuple[int, int]) -> bool:
        peer, disk = voter
        log = self._logs.by_host[peer]
        if not self._disks.has(log.host, disk):
            return False
        index = max(log.last, log.covered)
        term = log.term_at(index)
        return term is not None and (term, index) <= last


def _same_cluster(host: SimHost, other: SimHost) -> bool:
    """Return whether both peers are in the same cluster.

    Disaster recovery (forcing a new cluster) can leave the old and the new cluster running side by side.
    """
    first, second = host.peer, other.peer
    return first is not None and second is not None and first.raft.bootstrap_id == second.raft.bootstrap_id


def _could_both_win(first: Electorate, other: Electorate) -> bool:
    common = len(first.supporters & other.supporters)
    shortfalls = [max(0, electorate.needed - len(electorate.supporters) + common) for electorate in (first, other)]
    return sum(shortfalls) <= common


def _format_voters(electorate: Electorate) -> str:
    return ", ".join(sorted(peer for peer, _ in electorate.supporters))


class VotersCaughtUp(Checker):
    name = "voters_caught_up"
    trigger = CheckTrigger.PERIODIC

    def __init__(self, world: World, logs: DurableLogs, commits: CommitTracker, disks: DiskTracker) -> None:
        self._world = world
        self._logs = logs
        self._commits = commits
        self._committed: list[tuple[float, int]] = [(0.0, FIRST_INDEX)]
        """Samples of (time, highest commit index)."""
        self._known: set[VoterDisk] = set()
        self._configs: dict[str, RaftConfig] = {}
        """The last observed membership configuration of each peer."""
        self._disks = disks

    def step(self, host: SimHost) -> None:
        assert host.peer is not None
        now, highest = self._world.now, self._commits.highest
        if highest > self._committed[-1][1]:
            self._committed.append((now, highest))
        config = host.peer.raft.config
        if config is self._configs.get(host.id):
            return
        self._configs[host.id] = config
        new = set(config.voters.items()) - self._known
        self._known |= new
        if not new or not config.index:
            return
        min_index = max(index for committed_at, index in self._committed if committed_at <= max(0.0, now - MAX_LAG_S))
        for peer, disk in sorted(new):
            log = self._logs.by_host[peer]
            # A disk that has since been wiped cannot be checked.
            if self._disks.has(log.host, disk) and max(log.last, log.covered) < min_index:
                raise Violation(
                    self.name,
                    (
                        f"peer {peer} became a voter before catching up: its log ends at index "
                        f"{log.last}, but log entry {min_index} was committed at least {MAX_LAG_S:g} s "
                        "earlier"
                    ),
                )
