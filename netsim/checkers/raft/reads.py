"""Check that reads are linearizable.

Invariant: a read sees every write that was acknowledged before the read began. Both the read index and the applied
index of the serving replica are at least the index of that write.
"""

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers.core.checker import Checker, CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRead
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId


class ReadsSeeAcknowledged(Checker):
    name = "reads_see_acknowledged"
    trigger = CheckTrigger.EVENTS

    def __init__(self, event_log: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = event_log
        self._record = record
        self._read = 0
        self._acknowledged_to = [0]
        """A running maximum: element n is the highest log index among the first n responses sent to clients."""

    def step(self, host: SimHost) -> None:  # noqa: ARG002 - the check is cluster-wide
        self.end()

    def end(self) -> None:
        """Check the linearizable reads that have completed since this checker last ran."""
        responses, reached = self._record.responses, self._acknowledged_to
        while len(reached) <= len(responses):
            outcome = responses[len(reached) - 1].outcome
            done = outcome.value if isinstance(outcome, Done) else ()
            reached.append(max([reached[-1], *(self._event_log.accepted.get(TaskId(task), 0) for task in done)]))
        reads = self._record.reads
        while self._read < len(reads):
            self._check(reads[self._read])
            self._read += 1

    def _check(self, read: ObservedRead) -> None:
        must_see = self._acknowledged_to[read.responses_before]
        if read.index < must_see:
            raise Violation(
                self.name,
                (
                    f"a read on peer {read.peer} used read index {read.index}, but log entry {must_see} was "
                    "already acknowledged"
                ),
            )
        if read.applied < must_see:
            raise Violation(
                self.name,
                (
                    f"a read on peer {read.peer} was served at applied index {read.applied}, but log "
                    f"entry {must_see} was already acknowledged"
                ),
            )
