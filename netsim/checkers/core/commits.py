"""Track the progress of each peer, and check that committed entries are never replaced.

This covers the parts of State Machine Safety and Leader Completeness (Raft paper, figure 3) that can be verified from
disk contents. Whether an entry is flushed is read from the simulated disk, not from the peer.
"""

from functools import partial
from typing import NamedTuple

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, UNCHANGED, DurableLog
from quorate.netsim.checkers.core.invariant import CheckTrigger, Invariant
from quorate.netsim.world.host import SimHost


class HostProgress(msgspec.Struct, eq=False):
    """A peer's Raft term and log indexes as of its latest step (one iteration of its event loop).

    Attributes:
        commit_before: Commit index at the previous step of the same process.
        applied_before: Applied index at the previous step of the same process.
        restored: Whether a restart or a snapshot replaced the state machine in this step.
        role_changed: Whether the role or the term changed in this step.
    """

    boot_id: int = -1
    state: StateMachine | None = None
    restarted: bool = False
    restored: bool = False
    role_changed: bool = False
    role: str = ""
    term: int = 0
    commit: int = 0
    commit_before: int = 0
    applied: int = 0
    applied_before: int = 0


class ProgressTracker(Invariant):
    """Checks that a peer's term, commit index and applied index never decrease.

    This checker runs first, because the other checkers use the term and indexes that it records.
    """

    name = "monotonic_progress"
    trigger = CheckTrigger.STATE_CHANGE

    current: HostProgress = msgspec.field(default_factory=HostProgress)
    """The term and log indexes of the peer that the checkers are currently examining."""
    _hosts: dict[str, HostProgress] = {}

    def step(self, host: SimHost) -> None:
        progress = self._hosts.get(host.id)
        restarted = progress is None or progress.boot_id != host.boot_id
        if progress is None or restarted:  # A restarted peer may recover lower values.
            progress = self._hosts[host.id] = HostProgress(host.boot_id)
        self.current = progress
        progress.restarted = restarted
        progress.role_changed = progress.restored = False
        progress.commit_before = progress.commit
        progress.applied_before = progress.applied
        if not host.changed:
            return
        role, term, commit, applied, _ = host.observed
        if term < progress.term:
            raise self.violation(f"the term of peer {host.id} decreased from {progress.term} to {term}")
        if commit < progress.commit:
            raise self.violation(f"the commit index of peer {host.id} decreased from {progress.commit} to {commit}")
        if applied < progress.applied:
            raise self.violation(f"the applied index of peer {host.id} decreased from {progress.applied} to {applied}")
        progress.role_changed = (role, term) != (progress.role, progress.term)
        progress.role = role
        progress.term = term
        progress.commit = commit
        progress.applied = applied
        state = host.live_peer.machine
        progress.restored = state is not progress.state
        progress.state = state


class CommittedEntry(NamedTuple):
    """A committed entry. `in_term` is the term of the peer that first reported the commit."""

    term: int
    fingerprint: int
    in_term: int


class CommitTracker(Invariant):
    """Records the entry committed at each index and checks that it never changes."""

    name = "stable_commits"
    trigger = CheckTrigger.STATE_CHANGE

    progress: ProgressTracker
    logs: dict[str, DurableLog]
    committed: dict[int, CommittedEntry] = {}
    highest: int = FIRST_INDEX
    first_index: int = FIRST_INDEX
    """The last index of the log when the run begins."""
    _checked_to: dict[str, int] = {}
    """For each host, the highest committed log index checked so far. Wiping the host's disk resets it."""

    def __post_init__(self) -> None:
        self.highest = self.first_index
        for peer, log in self.logs.items():
            self._checked_to[peer] = self.first_index
            log.host.disk.wipe_listeners.append(partial(self._checked_to.__setitem__, peer, self.first_index))

    def step(self, host: SimHost) -> None:
        progress = self.progress.current
        me = host.id
        log = self.logs[me]
        commit = progress.commit
        if log.changed_from < UNCHANGED:
            self._check_overwrite(host, log)
        checked_to = self._checked_to.get(me, self.first_index)
        if commit == progress.commit_before or commit <= checked_to:
            return
        self._checked_to[me] = commit
        self.highest = max(self.highest, commit)
        entries = log.entries
        committed = self.committed
        covered = log.covered
        for index in range(checked_to + 1, commit + 1):
            entry = entries.get(index)
            if entry is None or index <= covered:
                continue  # `FlushedMajority` checks that a snapshot covers missing entries.
            first = committed.get(index)
            if first is None:
                committed[index] = CommittedEntry(entry[0], entry[1], progress.term)
            elif (first.term, first.fingerprint) != entry:
                raise self.violation(
                    f"peer {host.id} committed log entry {index} with term {entry[0]}, but a different entry with term "
                    f"{first.term} was already committed at that index"
                )

    def _check_overwrite(self, host: SimHost, log: DurableLog) -> None:
        """Check that a truncation removed no entry that this peer knew to be committed."""
        lowest = log.changed_from
        log.changed_from = UNCHANGED
        for index in range(max(lowest, self.first_index + 1), self._checked_to.get(host.id, self.first_index) + 1):
            first = self.committed.get(index)
            if first is not None and not log.holds(index, first.term):
                raise self.violation(f"peer {host.id} truncated committed log entry {index}")
