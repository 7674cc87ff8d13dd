"""What is committed: flushed on a majority of disks, and never another entry at that index.

Laws:
- State Machine Safety and Leader Completeness (Raft, figure 3) as far as disks can show them.
- Whether an entry is flushed is read from the disk, not asked of the peer.
"""

from functools import partial
from typing import NamedTuple

from quorate.consensus.protocol.members import RaftConfig
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.durable_log import FIRST_INDEX, UNCHANGED, DurableLog, DurableLogs
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class CommittedEntry(NamedTuple):
    """`in_term`: of the peer that first said so."""

    term: int
    fingerprint: int
    in_term: int


class CommitTracker:
    """Keeps what each index was committed as; says nothing about disks of others."""

    name = "committed_for_good"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs) -> None:
        self._progress = progress
        self._logs = logs
        self.committed: dict[int, CommittedEntry] = {}
        self.highest = FIRST_INDEX
        self._checked_to = dict.fromkeys(logs.by_host, FIRST_INDEX)
        """By machine; with its disk that is forgotten."""
        for peer, log in logs.by_host.items():
            log.machine.disk.wipe_listeners.append(partial(self._checked_to.__setitem__, peer, FIRST_INDEX))

    def step(self, machine: SimHost) -> None:
        now, me = self._progress.current, machine.id
        log, commit = self._logs.by_host[me], now.commit
        if log.changed_from < UNCHANGED:
            self._check_overwrite(machine, log)
        if commit == now.commit_before:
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
                continue  # whether a snapshot covers what is not there is asked by `FlushedMajority`
            first = committed.get(index)
            if first is None:
                committed[index] = CommittedEntry(entry[0], entry[1], now.term)
            elif first[0] != entry[0] or first[1] != entry[1]:
                raise Violation(
                    self.name,
                    f"{machine.id} has committed another entry {index}, of term {entry[0]}, than was committed before, "
                    f"of term {first.term}",
                )

    def _check_overwrite(self, machine: SimHost, log: DurableLog) -> None:
        """What this peer knew to be committed is still what it was."""
        lowest, log.changed_from = log.changed_from, UNCHANGED
        for index in range(max(lowest, FIRST_INDEX + 1), self._checked_to[machine.id] + 1):
            first = self.committed.get(index)
            if first is not None and not log.holds(index, first.term):
                raise Violation(self.name, f"{machine.id} has cut entry {index}, which it knew to be committed")

    def end(self) -> None:
        """Every commit has been judged."""


class FlushedMajority:
    name = "flushed_majority"
    trigger = CheckTrigger.STATE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs) -> None:
        self._progress = progress
        self._logs = logs.by_host
        self._highest = FIRST_INDEX
        self._configs: dict[str, RaftConfig] = {}
        """As each peer had it when it said so last."""

    def step(self, machine: SimHost) -> None:
        assert machine.peer is not None
        index, config = self._progress.current.commit, machine.peer.raft.config
        before = self._configs.get(machine.id, config)
        self._configs[machine.id] = config
        if index <= self._highest:
            return
        self._highest = index
        own = self._logs[machine.id]
        term = own.term_at(index)
        if term is None:
            raise Violation(self.name, f"{machine.id} says entry {index} is committed and has not flushed it itself")
        holders = {
            peer for peer, log in self._logs.items() if log.holds(index, term) or log.held_before_wipe(index, term)
        }
        # What a leader commits and what it changes next may fall into one step.
        if not any(len(voters & holders) > len(voters) / 2 for voters in (config.voters.keys(), before.voters.keys())):
            raise Violation(
                self.name,
                f"{machine.id} says entry {index} of term {term} is committed; it is flushed on "
                f"{', '.join(sorted(holders)) or 'no disk'}, and {', '.join(config.voters)} vote",
            )

    def end(self) -> None:
        """Every commit has been judged."""
