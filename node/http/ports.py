"""Types of the callbacks that the node passes to the HTTP server.

Invariant: the server calls the `Wake` callback whenever it may have given the peer work. All such calls in one event
loop iteration result in a single call to `Peer.step()`.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from datetime import datetime
from typing import NamedTuple

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.consensus.protocol.revocations import Certificate
from quorate.node.history.failures import FailureQuery, FailureSummary
from quorate.scheduling.model.task import Task

Wake = Callable[[], None]
RetentionFloor = tuple[int, int]
"""The cutoff for expiring finished tasks, as (completion sequence number, completion time in Unix milliseconds)."""


HistoryList = Callable[[TaskFilter, SeqRange, int, RetentionFloor], Awaitable[Sequence[Task]]]
"""A function that lists finished tasks, given a filter, a sequence number range, a limit and the expiry cutoff."""


SummarizeFailures = Callable[[FailureQuery], Awaitable[FailureSummary]]
"""A function that groups the recently failed tasks in the history."""


class HostStatus(NamedTuple):
    """The number of workers that this peer has lost since it started, and the first expiry among its certificates."""

    worker_restarts: int = 0
    certificate_expires_at: datetime | None = None


IdentifyCertificate = Callable[[Mapping[str, object]], Certificate | None]
"""Parses a verified client certificate. Returns None if it names no peer or client of this cluster."""
