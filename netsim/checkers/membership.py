"""Check configurations, changes of the voters, and revocations.

Invariants:
- No two running peers could be elected by disjoint sets of voters. Otherwise both could lead in the same term (Raft
  paper, figure 10; Ongaro's thesis, section 4.1).
- A peer catches up with the log before it becomes a voter.
"""

from collections import defaultdict
from typing import NamedTuple

from msgspec import field

from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.raft import Raft
from quorate.consensus.raft.core.log import CONFIG, decode_config
from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost


class ConfigurationInForce(Checker):
    """Checks that each peer follows the right configuration (Ongaro's thesis, section 4.1).

    Invariants:
    - The configuration in force is the last one in the peer's log, also after a truncation, a snapshot or a restart.
    - The configuration that a peer regards as committed is committed.
    - A leader appends a configuration only after the previous one and an entry of its own term are committed.
    """

    trigger = CheckTrigger.STEP

    _appended: dict[tuple[int, int], RaftConfig] = {}
    """The configuration entries that have been in any log, by index and term."""
    _checked: dict[str, object] = {}

    def step(self, host: SimHost) -> None:
        raft = host.live_peer.raft
        log = raft.log
        config = raft.config
        state = (host.boot_id, log.base_index, raft.last_index, log.last_term, config, raft.contacts.committed)
        if self._checked.get(host.id) == state:
            return
        self._checked[host.id] = state
        entries = log.read(log.base_index + 1, raft.last_index)
        logged = [self._decode(raft, *entry) for entry in entries if entry[0][:1] == CONFIG]
        expected = logged[-1] if logged else self._committed_at(log.base_index)
        if (config != expected if expected else config.index) or raft.voters != config.voters:
            raise self.violation(
                f"peer {host.id} uses the voters {', '.join(raft.voters)} and the configuration from log entry "
                f"{config.index}, but the last one in its log is in entry {expected.index if expected else 0}"
            )
        trusted = raft.contacts.committed
        if trusted.index > raft.committed and trusted != self._committed_at(trusted.index):
            text = f"peer {host.id} regards the uncommitted configuration from log entry {trusted.index} as committed"
            raise self.violation(text)

    def _decode(self, raft: Raft, command: bytes, index: int, term: int) -> RaftConfig:
        if (index, term) not in self._appended:
            self._appended[index, term] = decode_config(command, index)
            settled = max(raft.first_of_term, raft.log.config_at(index - 1).index)
            if raft.leading and raft.term == term and raft.committed < settled:
                text = f"leader {raft.me} changes the configuration in log entry {index} before entry {settled} commits"
                raise self.violation(text)
        return self._appended[index, term]

    def _committed_at(self, upto: int) -> RaftConfig | None:
        """Return the last committed configuration up to a log index, or None if that is the initial one."""
        for index, term in sorted(self._appended, reverse=True):
            committed = self.commits.committed.get(index)
            if index <= upto and committed is not None and committed.term == term:
                return self._appended[index, term]
        return None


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
        self._seen[host.id] = (host.disk.wipes, host.live_peer.raft.disk_id)

    def has(self, host: SimHost, disk: str) -> bool:
        """Return whether the host's current disk has the given disk ID.

        A wiped disk gets a new ID. Until the checker has observed that ID, this returns False.
        """
        return self._seen.get(host.id) == (host.disk.wipes, disk)


class VotersOverlap(Checker):
    trigger = CheckTrigger.PERIODIC

    _disks: DiskTracker = field(default_factory=DiskTracker)

    def step(self, host: SimHost) -> None:
        self._disks.observe(host)
        if not host.live_peer.raft.config.index:
            return  # This peer has seen no membership change. It is checked together with a peer that has.
        electorate = self._electorate(host)
        for other in self.world.hosts.values():
            if other is not host and other.peer is not None and electorate is not None and _same_cluster(host, other):
                rival = self._electorate(other)
                if rival is not None and _could_both_win(electorate, rival):
                    raise self.violation(
                        f"two leaders could be elected by disjoint quorums: peer {electorate.peer} by "
                        f"{electorate.needed} of the voters {_format_voters(electorate)}, and peer {rival.peer} by "
                        f"{rival.needed} of the voters {_format_voters(rival)}"
                    )

    def _electorate(self, host: SimHost) -> Electorate | None:
        """Return the voters that would vote for this peer, or None if they are too few to elect it."""
        raft = host.live_peer.raft
        voters = raft.config.voters.items()
        if raft.config.voters.get(host.id, raft.disk_id) != raft.disk_id:
            return None  # A wiped peer first learns the founding configuration, in which its old disk is the voter.
        last = (raft.log.last_term, raft.last_index)
        supporters = frozenset(voter for voter in voters if voter[0] == host.id or self._would_grant_vote(voter, last))
        needed = len(voters) // 2 + 1
        return Electorate(host.id, supporters, needed) if voters and len(supporters) >= needed else None

    def _would_grant_vote(self, voter: VoterDisk, last: tuple[int, int]) -> bool:
        peer, disk = voter
        log = self.logs[peer]
        if not self._disks.has(log.host, disk):
            return False
        index = max(log.last, log.covered)
        term = log.term_at(index)
        return term is not None and (term, index) <= last


def _same_cluster(host: SimHost, other: SimHost) -> bool:
    """Return whether both peers are in the same cluster.

    Disaster recovery (forcing a new cluster) can leave the old and the new cluster running side by side.
    """
    return host.live_peer.raft.bootstrap_id == other.live_peer.raft.bootstrap_id


def _could_both_win(first: Electorate, other: Electorate) -> bool:
    common = len(first.supporters & other.supporters)
    shortfalls = [max(0, electorate.needed - len(electorate.supporters) + common) for electorate in (first, other)]
    return sum(shortfalls) <= common


def _format_voters(electorate: Electorate) -> str:
    return ", ".join(sorted(peer for peer, _ in electorate.supporters))


class VotersCaughtUp(Checker):
    trigger = CheckTrigger.PERIODIC

    _committed: list[tuple[float, int]] = field(default_factory=lambda: [(0.0, FIRST_INDEX)])
    """Samples of (time, highest commit index)."""
    _known: set[VoterDisk] = set()
    _configs: dict[str, RaftConfig] = {}
    """The last observed membership configuration of each peer."""
    _disks: DiskTracker = field(default_factory=DiskTracker)

    def step(self, host: SimHost) -> None:
        self._disks.observe(host)
        now = self.world.now
        highest = self.commits.highest
        if highest > self._committed[-1][1]:
            self._committed.append((now, highest))
        config = host.live_peer.raft.config
        if config is self._configs.get(host.id):
            return
        self._configs[host.id] = config
        new = set(config.voters.items()) - self._known
        self._known |= new
        if not new or not config.index:
            return
        min_index = max(index for committed_at, index in self._committed if committed_at <= max(0.0, now - MAX_LAG_S))
        for peer, disk in sorted(new):
            log = self.logs[peer]
            # A disk that has since been wiped cannot be checked.
            if self._disks.has(log.host, disk) and max(log.last, log.covered) < min_index:
                raise self.violation(
                    f"peer {peer} became a voter before catching up: its log ends at index {log.last}, but log entry "
                    f"{min_index} was committed at least {MAX_LAG_S:g} s earlier"
                )


class RevocationsHold(Checker):
    """Checks that revocations and removals are permanent, and that impostors achieve nothing.

    Invariants:

    - A committed configuration contains every earlier revocation, and revokes every removed permanent peer.
      Only a tombstone that is at least as recent as a revocation can replace it.
    - An entry is never replaced by an older one, so a delayed entry from another shard undoes nothing.
    - No peer accepts a handshake or a frame that the `impostor` fault forged.
    """

    trigger = CheckTrigger.STATE_CHANGE

    _committed: defaultdict[str, dict[int, RaftConfig]] = field(default_factory=lambda: defaultdict(dict))
    """The committed configurations by bootstrap ID and log index. A restored cluster may lack later ones."""

    def step(self, host: SimHost) -> None:
        self._check_intrusions()
        raft = host.live_peer.raft
        config = raft.config
        known = self._committed[raft.bootstrap_id]
        if config.index > raft.commit_index or config.index in known:
            return
        for other in known.values():
            self._compare(*((other, config) if other.index < config.index else (config, other)))
        known[config.index] = config

    def _compare(self, earlier: RaftConfig, later: RaftConfig) -> None:
        removed = {f"peer:{peer}" for peer in earlier.permanent.keys() - later.members.keys()}
        before = _versions(earlier)
        after = _versions(later)
        if missing := (before.keys() | removed) - after.keys():
            raise self.violation(f"the configuration at log index {later.index} does not revoke {min(missing)}")
        if older := [key for key, version in before.items() if after[key] < version]:
            raise self.violation(f"the configuration at log index {later.index} has an outdated {min(older)}")

    def _check_intrusions(self) -> None:
        if self.world.intrusions:
            raise self.violation(self.world.intrusions[0])

    def end(self) -> None:
        self._check_intrusions()
        for bootstrap_id, index, revocation in self.world.acknowledged_revocations:
            for config in self._committed[bootstrap_id].values():
                if config.index >= index and revocation not in config.revocations:
                    raise self.violation(f"{revocation} was acknowledged, but is missing at log index {config.index}")


def _versions(config: RaftConfig) -> dict[str, tuple[int, int]]:
    """Return the times of each credential's revocation and deletion. The second is 0 while it is revoked."""
    return {f"{entry.kind}:{entry.subject}": (entry.at_ms, entry.deleted_ms) for entry in config.revocations.values()}
