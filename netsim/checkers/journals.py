"""Check the journals of scripted workflows.

Invariant: a journal only grows until a restart, and has every acknowledged write. It has each call, outcome and signal
once, and no outcome without its call.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from quorate.netsim.checkers.core.checker import Checker
from quorate.netsim.checkers.core.invariant import CheckTrigger
from quorate.netsim.world.host import SimHost
from quorate.scheduling.model.journal import (
    CallCancelled,
    Called,
    Ended,
    JournalEvent,
    Observed,
    Replied,
    Retried,
    Signalled,
    SignalsWithdrawn,
    Started,
)
from quorate.scheduling.model.task import TaskId


def _as_written(event: JournalEvent) -> JournalEvent:
    """Return an event without what the state machine adds to a record or removes from it."""
    if isinstance(event, Replied):
        return replace(event, result=None, update_key="")
    return replace(event, peer="") if isinstance(event, Ended) else event


class JournalsConsistent(Checker):
    trigger = CheckTrigger.STATE_CHANGE

    def step(self, _host: SimHost) -> None:
        for task in self.world.workflows.rewritten:
            raise self.violation(f"an entry in the journal of workflow {task} has changed or disappeared")

    def end(self) -> None:
        log = self.world.workflows
        for task, journal in log.list_journals():
            for problem in _find_problems(journal):
                raise self.violation(f"the journal of workflow {task} {problem}")
        for observed in log.attempts.values():
            events = set(map(_as_written, log.journal_of(observed))) if observed.acknowledged else set()
            for record in (record for write in observed.acknowledged for record in write.records):
                if _as_written(record) not in events:
                    raise self.violation(f"the journal of {observed.attempt.task} lacks the acknowledged {record}")


def _is_reset_by_retry(event: JournalEvent) -> bool:
    return isinstance(event, CallCancelled) or (isinstance(event, Observed) and event.kind == "uncompensated")


def _find_problems(journal: list[JournalEvent]) -> Iterator[str]:
    earlier: set[JournalEvent] = set()
    unfinished: set[TaskId] = set()
    called: set[TaskId] = set()
    for event in journal:
        if isinstance(event, Called | CallCancelled | Signalled | Started | Observed | Replied) and event in earlier:
            yield f"has {event} twice"
        earlier.add(event)
        if isinstance(event, Retried):  # A repeated call can be cancelled again, and a saga can fail again.
            earlier = {each for each in earlier if not _is_reset_by_retry(each)}
        elif isinstance(event, SignalsWithdrawn):  # The next run can pass a signal back once this one is retried.
            earlier -= {journal[position] for position in event.positions}
        elif isinstance(event, Called):
            called.add(event.call)
            unfinished.add(event.call)
        elif isinstance(event, Ended | CallCancelled) and event.call not in called:
            yield f"has {event} without its call"
        elif isinstance(event, Ended) and event.call not in unfinished:
            yield f"has {event} after the end of that call"
        elif isinstance(event, Ended) and event.retry_ms is None:
            unfinished.remove(event.call)
