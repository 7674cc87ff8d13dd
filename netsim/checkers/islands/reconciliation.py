"""Check that results uploaded after a partition are reconciled correctly.

Invariants:
- Every successful offline result is accepted or recorded as a conflict, exactly once.
- A conflict with the `compensate` policy is compensated and recorded as such.
- After healing, only conflicts that need intervention remain open.
"""

from collections import Counter

from quorate.consensus.fsm.records.conflicts import ConflictRecord
from quorate.consensus.protocol.commands import OfflineResult, Reconcile, SetResult
from quorate.netsim.checkers.core.ledger import Ledger, LedgerEntry
from quorate.netsim.checkers.core.liveness import LivenessChecker
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State

ResultKey = tuple[str, int]
"""The peer and end timestamp, which together identify an offline result."""


class OfflineResultsAccounted(LivenessChecker):
    name = "offline_results_accounted"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(world)
        ledger.readers.append(self._read)
        self._uploaded: dict[ResultKey, OfflineResult] = {}
        self._accepted: Counter[ResultKey] = Counter()
        """How many times each offline result became the outcome of a task."""
        self._fences: set[int] = set()
        """The fences of successful attempts."""

    def _read(self, entry: LedgerEntry) -> None:
        for command in entry.commands:
            if isinstance(command, Reconcile):
                done = [offline for offline in command.results if any(isinstance(op, SetResult) for op in offline.ops)]
                self._uploaded.update({(offline.peer, offline.ended_stamp): offline for offline in done})
        for event in entry.tasks:
            if event.kind == "succeeded":
                self._fences.add(event.fence)
                runtime = event.record.runtime
                if runtime is not None and runtime.island_stamp:
                    self._accepted[event.record.peer, runtime.island_stamp] += 1

    def _conflicts(self) -> list[ConflictRecord]:
        peer = next((host.peer for host in self._world.live() if host.peer is not None), None)
        return [] if peer is None else peer.machine.reconciliation.conflicts()

    def outstanding(self) -> str:
        for conflict in self._conflicts():
            if conflict.phase not in ("settled", "needs_intervention"):
                return f"conflict {conflict.number} is still {conflict.phase}"
        return ""

    def end(self) -> None:
        super().end()
        conflicts: dict[ResultKey, list[ConflictRecord]] = {}
        for conflict in self._conflicts():
            if conflict.island.state is State.SUCCEEDED:
                conflicts.setdefault((conflict.island.peer, conflict.island.ended_stamp), []).append(conflict)
        for key, offline in self._uploaded.items():
            recorded = conflicts.get(key, [])
            overruled = [conflict for conflict in recorded if conflict.outcome in ("cluster", "compensated")]
            if self._accepted[key] > 1 or len(recorded) > 1 or (self._accepted[key] and overruled):
                raise Violation(
                    self.name,
                    f"the offline result of {offline.peer} for task {offline.task} was counted more than once",
                )
            if not self._accepted[key] and not recorded and offline.fence not in self._fences:
                raise Violation(
                    self.name,
                    (
                        f"the offline result of {offline.peer} for task {offline.task} was uploaded, but "
                        "neither accepted nor recorded as a conflict"
                    ),
                )
            for conflict in recorded:
                self._check(conflict)

    def _check(self, conflict: ConflictRecord) -> None:
        if conflict.rule == "compensate" and conflict.outcome != "compensated" and conflict.phase == "settled":
            raise Violation(
                self.name,
                f"conflict {conflict.number} should have been compensated, but its outcome is {conflict.outcome}",
            )
