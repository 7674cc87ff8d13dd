"""Reads are linearizable (promise 5).

Law: a read shows everything that had been acknowledged to anybody when it began: neither the point it was given nor the
state that answers it is before the entry of any such acknowledgement.
"""

from quorate.consensus.protocol.commands import Done
from quorate.netsim.checkers.core.checker import CheckTrigger
from quorate.netsim.checkers.core.client_record import ClientRecord, ObservedRead
from quorate.netsim.checkers.core.event_log import MergedEventLog
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.task import TaskId


class ReadsSeeAcknowledged:
    name = "reads_see_acknowledged"
    trigger = CheckTrigger.EVENTS

    def __init__(self, story: MergedEventLog, record: ClientRecord) -> None:
        self._event_log = story
        self._record = record
        self._read = 0
        self._acknowledged_to = [0]
        """After so many answers: the greatest entry that accepted anything acknowledged."""

    def step(self, machine: SimHost) -> None:  # noqa: ARG002 - the record is of all
        self.end()

    def end(self) -> None:
        """Every read answered since the last look."""
        told, reached = self._record.responses, self._acknowledged_to
        while len(reached) <= len(told):
            outcome = told[len(reached) - 1].outcome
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
                f"a read on {read.peer} was given index {read.index}; entry {must_see} was acknowledged",
            )
        if read.applied < must_see:
            raise Violation(
                self.name,
                f"a read on {read.peer} was answered from a state at {read.applied}; entry {must_see} was acknowledged "
                f"before it began",
            )
