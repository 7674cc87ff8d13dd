"""Leaders: one in a term, and none without what is committed.

Laws (Raft, figure 3): Election Safety and Leader Completeness. A leader of an old term that has not heard of a newer
one is legal and need not have what was committed in later terms.
"""

from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.commits import CommitTracker
from quorate.netsim.checkers.core.durable_log import DurableLogs
from quorate.netsim.checkers.core.progress import ProgressTracker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost


class OneLeader:
    name = "one_leader"
    trigger = CheckTrigger.ROLE_CHANGE

    def __init__(self, progress: ProgressTracker) -> None:
        self._progress = progress
        self._leaders: dict[int, str] = {}

    def step(self, machine: SimHost) -> None:
        now = self._progress.current
        if now.role != "leader":
            return
        first = self._leaders.setdefault(now.term, machine.id)
        if first != machine.id:
            raise Violation(self.name, f"{first} and {machine.id} both lead in term {now.term}")

    def end(self) -> None:
        """Every step has been judged."""


class LeaderCompleteness:
    name = "leader_completeness"
    trigger = CheckTrigger.ROLE_CHANGE

    def __init__(self, progress: ProgressTracker, logs: DurableLogs, commits: CommitTracker) -> None:
        self._progress = progress
        self._logs = logs
        self._commits = commits
        self._checked: set[tuple[int, str]] = set()

    def step(self, machine: SimHost) -> None:
        now = self._progress.current
        if now.role != "leader" or (now.term, machine.id) in self._checked:
            return
        self._checked.add((now.term, machine.id))
        assert now.peer is not None
        log, reaches = self._logs.by_host[machine.id], now.peer.raft.last_index
        for index, committed in self._commits.committed.items():
            if committed.in_term <= now.term and not (index <= reaches and log.holds(index, committed.term)):
                raise Violation(
                    self.name,
                    f"{machine.id} leads in term {now.term} without entry {index} of term {committed.term}, which was "
                    f"committed in term {committed.in_term}",
                )

    def end(self) -> None:
        """Every new leader has been judged."""
