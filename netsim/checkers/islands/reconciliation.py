"""What islands did, as the log has heard it.

Laws:
- Nothing that was done is dropped in silence: each success stands, or is in a conflict on record, once.
- What was done against the cluster's word is undone if its task says how, and its record says so.
- When all has healed no conflict waits but for a person.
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
"""By whom, and when it ended by that clock: no two deeds have the same."""


class OfflineResultsAccounted(LivenessChecker):
    name = "deeds_accounted"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(world)
        ledger.readers.append(self._read)
        self._uploaded: dict[ResultKey, OfflineResult] = {}
        self._accepted: Counter[ResultKey] = Counter()
        """How often each became the end of a task."""
        self._fences: set[int] = set()
        """Under which tasks succeeded."""

    def _read(self, line: LedgerEntry) -> None:
        for command in line.commands:
            if isinstance(command, Reconcile):
                done = [deed for deed in command.results if any(isinstance(op, SetResult) for op in deed.ops)]
                self._uploaded.update({(deed.peer, deed.ended_stamp): deed for deed in done})
        for event in line.tasks:
            if event.kind == "succeeded":
                self._fences.add(event.fence)
                course = event.record.runtime
                if course is not None and course.island_stamp:
                    self._accepted[event.record.peer, course.island_stamp] += 1

    def _conflicts(self) -> list[ConflictRecord]:
        peer = next((machine.peer for machine in self._world.live() if machine.peer is not None), None)
        return [] if peer is None else peer.machine.reconciliation.conflicts()

    def outstanding(self) -> str:
        for conflict in self._conflicts():
            if conflict.phase not in ("settled", "asked"):
                return f"conflict {conflict.number} is still {conflict.phase}"
        return ""

    def end(self) -> None:
        super().end()
        conflicts: dict[ResultKey, list[ConflictRecord]] = {}
        for conflict in self._conflicts():
            if conflict.island.state is State.SUCCEEDED:
                conflicts.setdefault((conflict.island.peer, conflict.island.ended_stamp), []).append(conflict)
        for done, deed in self._uploaded.items():
            on_record = conflicts.get(done, [])
            overruled = [one for one in on_record if one.outcome in ("cluster", "undone")]
            if self._accepted[done] > 1 or len(on_record) > 1 or (self._accepted[done] and overruled):
                raise Violation(self.name, f"what {deed.peer} did for {deed.task} counted more than once")
            if not self._accepted[done] and not on_record and deed.fence not in self._fences:
                raise Violation(self.name, f"what {deed.peer} did for {deed.task} was told, and dropped in silence")
            for conflict in on_record:
                self._check(conflict)

    def _check(self, conflict: ConflictRecord) -> None:
        if conflict.rule == "compensate" and conflict.outcome != "undone" and conflict.phase == "settled":
            raise Violation(self.name, f"conflict {conflict.number} was to be undone, and ended as {conflict.outcome}")
