"""Check Raft's invariants on unmodified PySyncObj peers, using the names of Quorate's checkers.

The run continues after a violation, and the first violation of each invariant is recorded.
"""

from collections import Counter
from typing import Any

from quorate.netsim.world.host import SimHost
from quorate.netsim.world.world import World

Entry = tuple[bytes, int, int]


class RaftInvariants:
    def __init__(self, world: World) -> None:
        self._world = world
        self._leaders: dict[int, tuple[str, int]] = {}
        self._committed: dict[int, tuple[int, bytes, int]] = {}
        """For each committed index: its term, its command and the term in which it was first committed."""
        self._applied: dict[int, int] = {}
        self._seen: dict[tuple[str, int], int] = {}
        self._logs: dict[str, Any] = {}
        """Each host's most recent PySyncObj journal (Raft log) object. It still matches the file after a kill."""
        self.violations: dict[str, str] = {}
        world.watchers.append(self.step)

    def report(self, check: str, text: str) -> None:
        self.violations.setdefault(check, f"{self._world.now:.3f} s: {text}")

    def forget(self, peer: str) -> None:
        """Stop tracking a peer's log after a power loss.

        What survived is unknown until the peer restarts, so the checks assume until then that it has every entry.
        """
        self._logs.pop(peer, None)

    def step(self, host: SimHost) -> None:
        peer: Any = host.peer
        if peer is None or not len(peer.journal):
            return
        self._logs[peer.id] = peer.journal
        if peer.role == "leader":
            self._check_leader(peer, host.boot_id)
        self._check_commits(peer, (peer.id, host.boot_id))

    def _check_leader(self, peer: Any, incarnation: int) -> None:
        first = self._leaders.get(peer.term)
        if first == (peer.id, incarnation):
            return
        if first is not None:
            self.report("one_leader", f"{first[0]} and {peer.id} both lead in term {peer.term}")
        self._leaders[peer.term] = (peer.id, incarnation)
        for index, (term, _, committed_in_term) in self._committed.items():
            if committed_in_term < peer.term and not _holds(peer.journal, index, term):
                self.report("leader_completeness", f"{peer.id} leads in term {peer.term} without entry {index}")
                return

    def _check_commits(self, peer: Any, incarnation: tuple[str, int]) -> None:
        log, seen = peer.journal, self._seen.get(incarnation, 1)
        upto = min(peer.commit_index, log[-1][1])
        for index in range(max(seen + 1, log[0][1]), upto + 1):
            command, _, term = log[index - log[0][1]]
            known = self._committed.get(index)
            if known is None:
                self._committed[index] = (term, command, peer.term)
                self._check_majority(index, term)
            elif known[:2] != (term, command):
                self.report("stable_commits", f"{peer.id} committed a conflicting entry at index {index}")
        self._seen[incarnation] = max(seen, upto)

    def _check_majority(self, index: int, term: int) -> None:
        logs = [self._logs.get(peer) for peer in self._world.ids]
        held = sum(log is None or _holds(log, index, term) for log in logs)
        if held * 2 <= len(logs):
            self.report("majority", f"entry {index} is committed but stored on only {held} of {len(logs)} disks")

    def log_matching(self) -> None:
        logs = sorted((peer, list(log)) for peer, log in self._logs.items() if len(log))
        for position, (one, mine) in enumerate(logs):
            for other, theirs in logs[position + 1 :]:
                first, last = max(mine[0][1], theirs[0][1]), min(mine[-1][1], theirs[-1][1])
                same = False
                for index in range(last, first - 1, -1):
                    a, b = mine[index - mine[0][1]], theirs[index - theirs[0][1]]
                    same = same or a[2] == b[2]
                    if same and a != b:
                        self.report("log_matching", f"{one} and {other} differ at {index} below an equal entry")
                        break

    def applied(self, peer: str, index: int, item: int) -> None:
        first = self._applied.setdefault(index, item)
        if first != item:
            self.report("equal_states", f"{peer} applied {item} at index {index}, another peer {first}")

    def end(self, states: dict[str, list[int]], acknowledged: set[int], rejected: set[int]) -> None:
        longest = max(states.values(), key=len)
        for peer, items in states.items():
            if items != longest:
                self.report("convergence", f"{peer} has {len(items)} of {len(longest)} commands")
        counts = Counter(longest)
        lost = sorted(item for item in acknowledged if not counts[item])
        twice = sorted(item for item, count in counts.items() if count > 1)
        wrong = sorted(item for item in rejected if counts[item])
        if lost:
            self.report("acknowledged_lost", f"{len(lost)} of {len(acknowledged)} acknowledged commands are gone")
        if twice:
            self.report("applied_twice", f"command {twice[0]} was applied {counts[twice[0]]} times")
        if wrong:
            self.report("refused_applied", f"command {wrong[0]} was rejected but applied")


def _holds(log: Any, index: int, term: int) -> bool:
    if not len(log) or index > log[-1][1]:
        return False
    return bool(index < log[0][1] or log[index - log[0][1]][2] == term)
