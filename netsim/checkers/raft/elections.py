"""Check Election Safety and Leader Completeness (Raft paper, figure 3).

A stale leader that has not yet seen a newer term is legal. It need not have the entries committed in later terms.
"""

from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class OneLeader(Checker):
    name = "one_leader"
    trigger = CheckTrigger.ROLE_CHANGE

    def __init__(self, progress: ProgressTracker) -> None:
        self._progress = progress
        self._leaders: dict[int, str] = {}

    def step(self, host: SimHost) -> None:
        current = self._progress.current
        if current.role != "leader":
            return
        first = self._leaders.setdefault(current.term, host.id)
        if first != host.id:
            raise Violation(self.name, f"peers {first} and {host.id} are both leaders in term {current.term}")


class LeaderCompleteness(Checker):
    name = "leader_completeness"
    trigger = CheckTrigger.ROLE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs, commits: CommitTracker) -> None:
        self._progress = progress
        self._logs = logs
        self._commits = commits
        self._checked: set[tuple[int, str]] = set()

    def step(self, host: SimHost) -> None:
        current = self._progress.current
        if current.role != "leader" or (current.term, host.id) in self._checked:
            return
        self._checked.add((current.term, host.id))
        assert current.peer is not None
        log, last_index = self._logs.by_host[host.id], current.peer.raft.last_index
        for index, committed in self._commits.committed.items():
            if committed.in_term <= current.term and not (index <= last_index and log.holds(index, committed.term)):
                raise Violation(
                    self.name,
                    (
                        f"peer {host.id} leads in term {current.term} without log entry {index} of term "
                        f"{committed.term}, which was committed in term {committed.in_term}"
                    ),
                )
