"""Types of the callbacks that the node passes to the HTTP server.

Invariant: the server calls `Wake` after every call that may give the peer work. The driver then steps the peer once for
all calls in that event loop iteration.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence

from quorate.consensus.fsm import SeqRange, TaskFilter
from quorate.scheduling.model.task import Task

Wake = Callable[[], None]
RetentionFloor = tuple[int, int]
"""The retention floor of history, as an end sequence number and a wall-clock time in milliseconds."""


HistoryList = Callable[[TaskFilter, SeqRange, int, RetentionFloor], Awaitable[Sequence[Task]]]
"""Queries finished tasks, given a filter, a window, a limit and the retention floor."""


CertificatePrincipal = Callable[[Mapping[str, object]], str | None]
"""Maps a verified client certificate to its principal, or to None if it grants no access."""
