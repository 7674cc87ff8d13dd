"""Check that results uploaded after a network partition are reconciled correctly.

Invariants:
- Every successful result that a peer produced without a quorum (an offline result) is counted exactly once: either it
  becomes the task's result, or it is recorded as a conflict. The exception is a task whose namespace has moved to
  another shard.
- A conflict with the `compensate` policy is compensated and recorded as such.
- After all faults have ended, only conflicts that need an operator's intervention remain open.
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
"""Identifies a result that was produced without a quorum, by its peer and the time at which the attempt ended."""


class OfflineResultsAccounted(LivenessChecker):
    name = "offline_results_accounted"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(world)
        ledger.readers.append(self._read)
        self._uploaded: dict[ResultKey, OfflineResult] = {}
        self._accepted: Counter[ResultKey] = Counter()
        """How many times each result from a minority partition became the outcome of a task."""
        self._fences: set[int] = set()
        """The fencing tokens of successful attempts."""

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

    def _moved(self, offline: OfflineResult) -> bool:
        peer = next((host.peer for host in self._world.live() if host.peer is not None), None)
        return peer is not None and offline.new is not None and offline.new.namespace in peer.machine.shards.owners

    def outstanding(self) -> str:
        for conflict in self._conflicts():
            if conflict.phase not in ("settled", "needs_intervention"):
                return f"conflict {conflict.number} between task results is unresolved; its phase is {conflict.phase}"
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
                    (
                        f"the result that peer {offline.peer} produced for task {offline.task} during a "
                        "network partition was merged into the cluster's state more than once"
                    ),
                )
            if (
                not self._accepted[key]
                and not recorded
                and offline.fence not in self._fences
                and not self._moved(offline)
            ):
                raise Violation(
                    self.name,
                    (
                        f"the result that peer {offline.peer} produced for task {offline.task} during a "
                        "network partition was uploaded, but neither accepted nor recorded as a conflict"
                    ),
                )
            for conflict in recorded:
                self._check(conflict)

    def _check(self, conflict: ConflictRecord) -> None:
        if conflict.rule == "compensate" and conflict.outcome != "compensated" and conflict.phase == "settled":
            raise Violation(
                self.name,
                (
                    f"result conflict {conflict.number} has the policy 'compensate', but it ended as "
                    f"{conflict.outcome} instead of being compensated"
                ),
            )
