"""Track the progress of each peer, and check that committed entries are flushed on a majority and never replaced.

This covers the parts of State Machine Safety and Leader Completeness (Raft paper, figure 3) that can be verified from
disk contents. Whether an entry is flushed is read from the simulated disk, not from the peer.
"""

from collections import defaultdict
from functools import partial
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.members import RaftConfig
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, UNCHANGED, DurableLog, DurableLogs
from quorate.netsim.world.host import SimHost


class HostProgress(msgspec.Struct, eq=False):
    """A peer's Raft term and log indexes as of its latest step (one iteration of its event loop).

    Attributes:
        commit_before: Commit index at the previous step of the same process.
        applied_before: Applied index at the previous step of the same process.
        restored: Whether a restart or a snapshot replaced the state machine in this step.
        role_changed: Whether the role or the term changed in this step.
    """

    peer: Peer | None = None
    state: StateMachine | None = None
    boot_id: int = -1
    restarted: bool = False
    restored: bool = False
    role_changed: bool = False
    role: str = ""
    term: int = 0
    commit: int = 0
    commit_before: int = 0
    applied: int = 0
    applied_before: int = 0


class ProgressTracker(Checker):
    """Checks that a peer's term, commit index and applied index never decrease.

    This checker runs first, because the other checkers use the term and indexes that it records.
    """

    name = "monotonic_progress"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self) -> None:
        self._hosts: defaultdict[str, HostProgress] = defaultdict(HostProgress)
        self.current = HostProgress()
        """The term and log indexes of the peer that the checkers are currently examining."""

    def step(self, host: SimHost) -> None:
        progress = self.current = self._hosts[host.id]
        progress.restarted = progress.boot_id != host.boot_id
        if progress.restarted:
            self._reset(progress, host)
        if host.changed:
            self._update(progress, host)
        else:
            progress.role_changed = progress.restored = False
            progress.commit_before, progress.applied_before = progress.commit, progress.applied

    @staticmethod
    def _reset(progress: HostProgress, host: SimHost) -> None:
        """Reset the recorded term and indexes after a restart, because a peer may legitimately recover lower values."""
        progress.boot_id, progress.peer, progress.role = host.boot_id, host.peer, ""
        progress.term = progress.commit = progress.applied = 0

    def _update(self, progress: HostProgress, host: SimHost) -> None:
        role, term, commit, applied, _ = host.observed
        if term < progress.term:
            raise self.violation(f"the term of peer {host.id} decreased from {progress.term} to {term}")
        if commit < progress.commit:
            raise self.violation(f"the commit index of peer {host.id} decreased from {progress.commit} to {commit}")
        if applied < progress.applied:
            raise self.violation(f"the applied index of peer {host.id} decreased from {progress.applied} to {applied}")
        progress.role_changed = (role, term) != (progress.role, progress.term)
        progress.role, progress.term = role, term
        progress.commit_before, progress.commit = progress.commit, commit
        progress.applied_before, progress.applied = progress.applied, applied
        state = host.live_peer.machine
        progress.restored, progress.state = state is not progress.state, state


class CommittedEntry(NamedTuple):
    """A committed entry. `in_term` is the term of the peer that first reported the commit."""

    term: int
    fingerprint: int
    in_term: int


class CommitTracker(Checker):
    """Records the entry committed at each index and checks that it never changes."""

    name = "stable_commits"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs) -> None:
        self._progress = progress
        self._logs = logs
        self.committed: dict[int, CommittedEntry] = {}
        self.highest = FIRST_INDEX
        self._checked_to = dict.fromkeys(logs.by_host, FIRST_INDEX)
        """For each host, the highest committed log index checked so far. Wiping the host's disk resets it."""
        for peer, log in logs.by_host.items():
            log.host.disk.wipe_listeners.append(partial(self._checked_to.__setitem__, peer, FIRST_INDEX))

    def step(self, host: SimHost) -> None:
        progress, me = self._progress.current, host.id
        log, commit = self._logs.by_host[me], progress.commit
        if log.changed_from < UNCHANGED:
            self._check_overwrite(host, log)
        if commit == progress.commit_before:
            return
        checked_to = self._checked_to[me]
        if commit <= checked_to:
            return
        self._checked_to[me] = commit
        self.highest = max(self.highest, commit)
        entries, committed, covered = log.entries, self.committed, log.covered
        for index in range(checked_to + 1, commit + 1):
            entry = entries.get(index)
            if entry is None or index <= covered:
                continue  # `FlushedMajority` checks that a snapshot covers missing entries.
            first = committed.get(index)
            if first is None:
                committed[index] = CommittedEntry(entry[0], entry[1], progress.term)
            elif first[0] != entry[0] or first[1] != entry[1]:
                raise self.violation(
                    f"peer {host.id} committed log entry {index} with term {entry[0]}, but a different entry with term "
                    f"{first.term} was already committed at that index"
                )

    def _check_overwrite(self, host: SimHost, log: DurableLog) -> None:
        """Check that a truncation removed no entry that this peer knew to be committed."""
        lowest, log.changed_from = log.changed_from, UNCHANGED
        for index in range(max(lowest, FIRST_INDEX + 1), self._checked_to[host.id] + 1):
            first = self.committed.get(index)
            if first is not None and not log.holds(index, first.term):
                raise self.violation(f"peer {host.id} truncated committed log entry {index}")


class FlushedMajority(Checker):
    name = "flushed_majority"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs) -> None:
        self._progress = progress
        self._logs = logs.by_host
        self._highest = FIRST_INDEX
        self._configs: dict[str, RaftConfig] = {}
        """The membership configuration of each peer at its previous check."""

    def step(self, host: SimHost) -> None:
        index, config = self._progress.current.commit, host.live_peer.raft.config
        before = self._configs.get(host.id, config)
        self._configs[host.id] = config
        if index <= self._highest:
            return
        self._highest = index
        own_log = self._logs[host.id]
        term = own_log.term_at(index)
        if term is None:
            raise self.violation(f"peer {host.id} reports log entry {index} as committed, but has not flushed it")
        holders = {
            peer for peer, log in self._logs.items() if log.holds(index, term) or log.held_before_wipe(index, term)
        }
        # A leader may commit an entry and change the configuration in the same step.
        if not any(len(voters & holders) > len(voters) / 2 for voters in (config.voters.keys(), before.voters.keys())):
            raise self.violation(
                f"peer {host.id} reports log entry {index} of term {term} as committed, but a majority of the voters "
                f"({', '.join(config.voters)}) has not flushed it; it is flushed on "
                f"{', '.join(sorted(holders)) or 'no disk'}"
            )
