"""The requests with which one attempt reads and writes its journal, without blocking.

Invariants:
- One request is in flight at a time. Entries that the peer pushes meanwhile are loaded when it has been answered.
- A write is repeated with the same number until its outcome is known.
"""

import itertools
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec

from quorate.consensus.protocol.commands import Refused, StageTasks
from quorate.consensus.protocol.commands.workflows import AppendJournal
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.node.handlers.context import Context
from quorate.node.handlers.rpc import OperationTimeoutError, to_error
from quorate.node.workers.workflows.children import BATCH_BYTES
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.journal import JournalPage, Record, WorkflowStatus
from quorate.scheduling.model.task import NewTask
from quorate.scheduling.workflows.replay import Replay

BATCH_RECORDS = 256
RESEND_MS = 50

OnAnswer = Callable[[Refused | None], None]
"""Receives the rejection of a write, or None if it was committed."""


@dataclass(eq=False)
class Request:
    message: ReadJournal | AppendJournal
    on_answer: OnAnswer = lambda _rejection: None
    outbox_length: int = 0
    """How many records of the outbox the write contains."""
    created_ms: int = 0
    """This worker's estimate of the cluster's time when the write was created."""
    send_at_ms: int | None = 0
    """The time in the attempt at which to send the message, or None while its response is outstanding."""
    is_resend: bool = False
    may_be_applied: bool = False
    """Whether an earlier copy had an unknown outcome."""


class JournalClient:
    """Keeps a replay up to date with the journal, and appends to it."""

    def __init__(self, replay: Replay, context: Context) -> None:
        self.page = context.assignment.journal or JournalPage((), 0, 0)
        """The latest state of the journal that the peer has reported."""
        self.request: Request | None = None
        self.failure = ""
        """Why the attempt can no longer use the journal."""
        self.writes = 0
        self.reported = WorkflowStatus(0)
        self.written_at_ms = 0
        self._replay = replay
        self._context = context
        self._pages = deque([self.page])
        self._lag_ms = 0
        """How far the timestamp of the last write was behind this worker's estimate of the cluster's time."""

    @property
    def now_ms(self) -> int:
        """The timestamp that a write would receive now."""
        return self._context.cluster_time_ms() - self._lag_ms

    @property
    def fits_outbox(self) -> bool:
        """Whether one write can take the whole outbox."""
        return _count_batch(self._replay.outbox) == len(self._replay.outbox)

    def receive(self, page: JournalPage) -> None:
        self._pages.append(page)
        if page.length >= self.page.length:
            self.page = page

    def catch_up(self) -> bool:
        """Load the entries that have arrived. If some are missing, request them and return False."""
        entries = self._replay.entries
        while self._pages:
            page = self._pages.popleft()
            if page.start <= len(entries):
                self._replay.load(page.entries[len(entries) - page.start :])
        if len(entries) < self.page.length:
            self.request = Request(ReadJournal(self._context.task, len(entries)))
        return self.request is None

    def write(
        self,
        status: WorkflowStatus,
        on_answer: OnAnswer,
        records: Sequence[Record] = (),
        tasks: Sequence[NewTask] = (),
        effects: Sequence[Effect] = (),
    ) -> None:
        """Write as much of the outbox as fits, followed by `records`. After a rejection, the outbox is unchanged."""
        self.writes += 1
        outbox, attempt = self._replay.outbox, self._context.assignment
        batch = list(itertools.islice(outbox, _count_batch(outbox)))
        stage = StageTasks(tuple(tasks)) if tasks else None
        message = AppendJournal(
            attempt.task, attempt.fence, self.writes, status, (*batch, *records), stage, tuple(effects)
        )
        self.request = Request(message, on_answer, len(batch), self._context.cluster_time_ms())

    def on_response(self, response: RpcResponse) -> None:
        request = self.request
        assert request is not None
        if isinstance(response, JournalPage):
            self.request = None
            self.receive(response)
            self._on_committed(request, response)
            return
        error = to_error(response)
        if isinstance(error, OperationTimeoutError):
            request.may_be_applied |= error.reason == "unknown"
            request.send_at_ms, request.is_resend = self._context.elapsed_ms + RESEND_MS, True
            return
        self.request = None
        if request.may_be_applied or error.reason == "stale_fence" or isinstance(request.message, ReadJournal):
            self.failure = error.reason
        else:
            request.on_answer(Refused(error.reason, str(error)))

    def _on_committed(self, request: Request, page: JournalPage) -> None:
        if not isinstance(message := request.message, AppendJournal):
            return
        for _ in range(request.outbox_length):
            self._replay.outbox.popleft()
        self.reported, self.written_at_ms = message.status, self._context.elapsed_ms
        if message.records and page.entries:
            self._lag_ms = max(0, request.created_ms - page.entries[-1].at_ms)
        request.on_answer(None)


def _count_batch(records: Sequence[Record]) -> int:
    """Return how many of the records fit into one write."""
    sizes = itertools.accumulate(len(msgspec.msgpack.encode(each)) for each in itertools.islice(records, BATCH_RECORDS))
    return min(len(records), max(1, sum(1 for _ in itertools.takewhile(lambda size: size <= BATCH_BYTES, sizes))))
