"""Detect that this replica has diverged, by comparing state hashes at the same log index.

The *references* of a peer are the voters that run an older build (see `fsm/resources/builds.py`). Each compared hash is
the state hash after an entry, followed by the hash of that entry's output.

Invariants:

- A peer quarantines itself if it differs from its references or from a majority of the voters. Peers of a newer build
  never outvote it. If all voters have reported and no majority agrees, each quarantines itself.
- A peer applies an entry only after a reference has applied it, and compares the hashes before the entry has any
  effect. If the other voters are a majority, it stops waiting for references that are stopped or do not answer, and
  compares when they return.
- While a permanent member is absent, or any member runs another build, the state is hashed after every entry.
  Otherwise it is hashed about once per second, and when a peer's session opens or ends.
"""

from collections import Counter
from math import inf
from typing import Protocol

from quorate.consensus.fsm import ApplyResult
from quorate.consensus.fsm.resources.builds import rank_build
from quorate.consensus.fsm.store.tables import HASH_BYTES
from quorate.consensus.protocol.members import is_temporary, majority_of
from quorate.consensus.protocol.messages import Message, StateHashReport
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.digests import DigestRecorder
from quorate.consensus.replica.quarantine import REPLACE_ADVICE, Quarantine, QuarantineHost
from quorate.consensus.replica.state_hashes import HashExchange
from quorate.consensus.replica.ticker import Ticker

COMPARE_INTERVAL_MS = 1_000


class DivergenceHost(QuarantineHost, Protocol):
    """The part of `Replica` that `DivergenceDetector` uses."""

    ticker: Ticker
    digests: DigestRecorder

    def now(self) -> float: ...
    def send(self, to: PeerId, message: Message) -> bool: ...


class DivergenceDetector:
    def __init__(self, replica: DivergenceHost) -> None:
        self._replica = replica
        self._build = replica.settings.build
        self.exchange = HashExchange(self._build, replica.send)
        self.quarantine = Quarantine(replica, self._set_quarantined)
        self.quarantined = ""
        """The reason why this peer is out of service, or ""."""
        self.needs_every_step = False
        self.other_builds: list[PeerId] = []
        """The connected members that run another build, and may be waiting for this peer's hashes."""
        self._references: list[PeerId] = []
        self._awaited: list[PeerId] = []
        self._is_minority = False
        """Whether every quorum includes a reference, so that waiting for one costs the cluster no availability."""
        self._lagging: dict[PeerId, int] = {}
        """The references that have timed out, each with the index that it must reach to be awaited again."""
        self._waiting = (0, inf)
        """The applied index at which this peer is waiting for a reference, and the time at which it gives up."""
        self._confirmed_index = 0
        self._hashes_every_entry = False
        self._interval = 0
        self._report_at = inf

    def open(self) -> None:
        self._replica.raft.when_members_change(self.update_peers)
        self.quarantine.open()
        self.update_peers()

    def _set_quarantined(self, reason: str) -> None:
        self.quarantined = reason

    # --- the other peers

    def on_connected(self, peer: PeerId) -> None:
        self.exchange.forget(peer)
        self.exchange.announce(peer, is_quarantined=bool(self.quarantined))
        self.update_peers()

    def on_disconnected(self, peer: PeerId) -> None:
        if self._awaited == [peer]:  # An election may follow. Both waits together must not outlast the leases.
            self._start_waiting(self._replica.now())
        self.update_peers()

    def on_snapshot_installed(self) -> None:
        self.quarantine.on_snapshot_installed()
        self.update_peers()

    def update_peers(self) -> None:
        """Decide whom to compare with. Call this when members, connections, sessions or builds change."""
        raft = self._replica.raft
        machine = self._replica.machine
        remote = self.exchange.remote
        for peer in [peer for peer in remote if peer not in raft.config.members and not raft.is_reachable(peer)]:
            self.exchange.forget(peer)
        members = [peer for peer in raft.config.members if peer != raft.me]
        present = [peer for peer in members if peer in remote and raft.is_reachable(peer)]
        self.other_builds = [peer for peer in present if remote[peer].build != self._build]
        self._references = [peer for peer in self.sound_voters() if self._is_older(self._build_of(peer), self._build)]
        self._lagging = {peer: index for peer, index in self._lagging.items() if peer in self._references}
        alive = [peer for peer in self._references if raft.is_reachable(peer) or peer in machine.sessions]
        self._awaited = [peer for peer in alive if peer not in self._lagging]
        self._is_minority = len(raft.voters) - len(self._references) < majority_of(raft.voters)
        permanent = [peer for peer in members if not is_temporary(peer)]  # A temporary peer is never a reference.
        is_absent = any(peer not in present or peer not in machine.sessions for peer in permanent)
        self._hashes_every_entry = is_absent or bool(self.other_builds)
        self.needs_every_step = bool(self.other_builds or self._references or self.quarantine.is_active)
        self._schedule_report()

    def sound_voters(self) -> list[PeerId]:
        """Return the other voters, except those that are known to be quarantined."""
        raft = self._replica.raft
        remote = self.exchange.remote
        return [peer for peer in raft.roster.others if peer not in remote or not remote[peer].is_quarantined]

    def _build_of(self, peer: PeerId) -> str:
        remote = self.exchange.remote.get(peer)
        return self._replica.machine.peer_builds.get(peer, self._build) if remote is None else remote.build

    def _is_older(self, build: str, other: str) -> bool:
        history = self._replica.machine.builds
        return build != other and rank_build(build, history) < rank_build(other, history)

    # --- applying entries

    def can_apply(self) -> bool:
        """Return whether the next entry may be applied, because its hash has arrived or none can be expected."""
        if self.quarantine.is_active:
            return False
        if not self._references:
            return True
        remote = self.exchange.remote
        raft = self._replica.raft
        # A restarted peer must be able to replay its log alone, to serve stale reads and to work in an island.
        awaited = self._references if self._is_minority and not raft.is_replaying else self._awaited
        index = raft.applied_index + 1
        ahead = {peer for peer in awaited if peer in remote and remote[peer].applied >= index}
        if not ahead:
            return not awaited
        if raft.is_replaying or any(remote[peer].hashes.get(index) for peer in ahead):
            return True
        # A reference has no hash for an entry that it has replayed or has received in a snapshot. The entry would
        # take effect unchecked, although another reference can still send its hash.
        return ahead.issuperset(self._awaited) or not raft.log.has_command(index)

    def verify(self, applied: ApplyResult) -> bool:
        """Check the state after an entry. Return False if it has diverged, so that the entry must have no effect."""
        replica = self._replica
        if self.quarantine.pending is not None:
            self.quarantine.check_pending()
            self.update_peers()
        elif applied.changed_peers:
            self.update_peers()
        interval = replica.machine.elapsed // COMPARE_INTERVAL_MS
        is_needed = self._hashes_every_entry and (self.needs_every_step or not replica.raft.is_replaying)
        if is_needed or applied.changed_peers or interval != self._interval:
            self._interval = interval
            self._hash_state()
        if self._report_at == inf:
            self._schedule_report()
        return not self.quarantine.is_active

    def is_unconfirmed(self) -> bool:
        """Return whether to keep the log and the blobs, because a rollback may have to rebuild the state from them."""
        if self.quarantine.is_active or self.quarantine.pending is not None:
            return True
        if not self._references or self._replica.raft.compaction.is_overdue:
            return False
        return self._confirmed_index < self._replica.machine.index

    # --- comparing

    def _hash_state(self) -> None:
        machine = self._replica.machine
        own = self.exchange.own
        output = self._replica.digests.last_output
        if output and machine.index > own.last_index and not self.quarantined and self.quarantine.pending is None:
            own.add(machine.index, machine.state_hash + output, is_upgrading=self._hashes_every_entry)
            self._compare(machine.index)

    def on_report(self, sender: PeerId, report: StateHashReport) -> None:
        known = self.exchange.remote.get(sender)
        has_changed = known is None or known.is_quarantined != report.is_quarantined
        self.exchange.receive(sender, report)
        if report.applied >= self._lagging.get(sender, inf):
            del self._lagging[sender]
            has_changed = True
        if has_changed:
            self.update_peers()
        self._replica.ports.failpoints.hit("divergence.verdict")
        for index, _ in report.hashes:
            self._compare(index)

    def _compare(self, index: int) -> None:
        own = self.exchange.own.get(index)
        raft = self._replica.raft
        if own is None or self.quarantined:
            return
        reported = {peer: remote.hashes.get(index) for peer, remote in self.exchange.remote.items()}
        hashes = {peer: value for peer, value in reported.items() if value and peer in raft.voters}
        references = [peer for peer in self._references if peer in hashes]
        if any(hashes[peer] == own for peer in references):
            self._confirmed_index = max(self._confirmed_index, index)
        elif references:
            peer = references[0]
            problem = f"differs from that of peer {peer}, which runs the older Quorate {self._build_of(peer)}"
            advice = "install that build on this peer again, and keep all data directories"
            self._quarantine(index, hashes[peer], f"{problem}; {advice}")
        elif any(value != own for value in hashes.values()):
            self._count_votes(index, own, hashes)

    def _count_votes(self, index: int, own: bytes, hashes: dict[PeerId, bytes]) -> None:
        raft = self._replica.raft
        votes = Counter(hashes.values())
        votes[own] += raft.me in raft.voters
        winner, count = votes.most_common(1)[0]
        equals = [value for peer, value in hashes.items() if not self._is_older(self._build, self._build_of(peer))]
        if count >= majority_of(raft.config.voters):
            if winner != own and winner in equals:
                self._quarantine(index, winner, f"differs from the majority's; {REPLACE_ADVICE}")
        elif len(equals) == len(raft.roster.others):
            self._quarantine(index, b"", "is disputed, and no majority agrees; keep all data directories")

    def _quarantine(self, index: int, expected_hash: bytes, problem: str) -> None:
        reason = f"at log index {index}, the state of this peer (Quorate {self._build}) {problem}"
        self.quarantine.begin(index, expected_hash[:HASH_BYTES], reason)
        self.update_peers()
        self._report(self._replica.raft.connected_peers())

    # --- timers

    def step(self, now: float) -> None:
        raft = self._replica.raft
        if now >= self._report_at:
            self._report_at = inf
            self._lagging = dict.fromkeys(self._lagging, raft.applied_index)
            self._hash_state()
            self._report(raft.connected_peers())
        elif self.other_builds:
            self._report(self.other_builds)
        if self.quarantine.is_active:
            successors = [peer for peer in self.sound_voters() if raft.is_reachable(peer)]
            self.quarantine.step(successors, self.quarantined)
        elif raft.applied_index < raft.commit_index and not self.can_apply():
            self._start_waiting(now)
        index, until = self._waiting
        if now >= until:
            self._waiting = (0, inf)
            if index == raft.applied_index:
                self._give_up_waiting()

    def _start_waiting(self, now: float) -> None:
        applied = self._replica.raft.applied_index
        if self._waiting[0] != applied:
            self._waiting = (applied, now + self._replica.settings.island_after_s)
            self._replica.ticker.request_tick_at(self._waiting[1])

    def _give_up_waiting(self) -> None:
        raft = self._replica.raft
        is_blocked = raft.applied_index < raft.commit_index and not self.can_apply()
        for peer in self._awaited:
            if is_blocked or not raft.is_reachable(peer):
                self._lagging[peer] = raft.applied_index
        self.update_peers()

    def _schedule_report(self) -> None:
        self._report_at = min(self._report_at, self._replica.now() + COMPARE_INTERVAL_MS / 1000)
        self._replica.ticker.request_tick_at(self._report_at)

    def _report(self, peers: list[PeerId]) -> None:
        raft = self._replica.raft
        members = [peer for peer in peers if peer in raft.config.members]
        applied = raft.applied_index if self.quarantine.pending is None else 0
        self.exchange.report(members, applied, is_quarantined=bool(self.quarantined))

    def wake_at(self) -> float:
        return min(self._report_at, self._waiting[1])
