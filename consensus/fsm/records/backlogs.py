"""The records of the unread signals that wait outside the journal of their workflow, and their in-memory index."""

import msgspec

from quorate.consensus.fsm.records.sorted_index import LargeGroups
from quorate.scheduling.model.journal import Signalled
from quorate.scheduling.model.types import Count, Ms, TaskId


class BacklogSignal(msgspec.Struct, array_like=True, gc=False, forbid_unknown_fields=True):
    backlog: Count
    """See `WorkflowRecord.backlog`."""
    number: Count
    """The signal's `backlog_number`."""
    task: TaskId
    """The run that left the signal unread."""
    at_ms: Ms
    signal: Signalled
    size_bytes: Count
    """The size of the signal's journal entry."""


class BacklogIndex:
    """The numbers of the signals in each backlog, in their order of arrival."""

    def __init__(self) -> None:
        self.numbers: LargeGroups[int, int] = LargeGroups()
        self.without_start: LargeGroups[int, int] = LargeGroups()
        self.by_name: dict[int, LargeGroups[str, int]] = {}

    def adjust(self, waiting: BacklogSignal, change: int) -> None:
        """Add a signal to the indexes of its backlog if `change` is 1, or remove it if `change` is -1."""
        self.numbers.adjust(waiting.backlog, waiting.number, change)
        if not waiting.signal.start:  # It is an ordinary signal, and not a signal with start.
            self.without_start.adjust(waiting.backlog, waiting.number, change)
        by_name = self.by_name.setdefault(waiting.backlog, LargeGroups())
        by_name.adjust(waiting.signal.name, waiting.number, change)
        if not by_name:
            del self.by_name[waiting.backlog]
