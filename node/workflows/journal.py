"""The part of the driver that reads and writes the journal.

Invariants:
- One request is in flight at a time. Entries that the peer pushes meanwhile are loaded when it has been answered.
- A write is repeated with the same number until its outcome is known.
- A reply is written no earlier than the values that the function has published before it.
"""

import itertools
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from quorate.consensus.protocol.commands import Refused, StageTasks
from quorate.consensus.protocol.commands.workflows import AppendJournal, OutgoingSignal
from quorate.consensus.protocol.handler_rpc import ReadJournal, RpcResponse
from quorate.node.handlers.context import Context
from quorate.node.handlers.rpc import OperationTimeoutError, to_error
from quorate.node.invocation.arguments import stall
from quorate.node.workflows.actions import Action, EndAttempt, Send, Wait
from quorate.scheduling.model.effects import Effect
from quorate.scheduling.model.journal import Hold, JournalPage, Record, Suspend, WorkflowStatus
from quorate.scheduling.model.task import NewTask, Returned, TaskError, TaskId
from quorate.scheduling.workflows.replay import Replay

BATCH_RECORDS = 256
BATCH_BYTES = 1024 * 1024
"""A write is full when its tasks, or its other records, exceed this size."""
RESEND_MS = 50
CAPACITY_DELAY_MS = 1_000
DELAYING_REJECTIONS = ("delayed", "stale_config")
"""The rejections that only delay a call, and never fail it. After "stale_config", its tasks must be built again."""

OnAnswer = Callable[[Refused | None], None]
"""Receives the rejection of a write, or None if it was committed."""


@dataclass(eq=False)
class Request:
    """A read or write of the journal, from its creation until its outcome is known."""

    message: ReadJournal | AppendJournal
    on_answer: OnAnswer | None = None
    buffered_count: int = 0
    """How many records of the write buffer the write contains."""
    created_ms: int = 0
    """This worker's estimate of the cluster's time when the write was created."""
    send_at_ms: int | None = 0
    """The time in the attempt at which to send the message, or None while its response is outstanding."""
    is_resend: bool = False
    may_be_applied: bool = False
    """Whether an earlier copy had an unknown outcome."""


@dataclass(eq=False, repr=False)
class JournalClient:
    """Sends the requests of one attempt, and loads the entries of the responses into the replay."""

    _replay: Replay
    _context: Context
    _find_status: Callable[[], WorkflowStatus]
    _find_step_timeout_ms: Callable[[], int]

    def __post_init__(self) -> None:
        self.page = self._context.assignment.journal or JournalPage((), 0, 0)
        """The latest state of the journal that the peer has reported."""
        self.request: Request | None = None
        """The request that is in flight or waits to be sent again."""
        self.must_flush = False
        """Whether the write buffer must be written before the function sees another entry."""
        self.writes = 0
        """The number of the latest write, by which the cluster recognizes a copy that is sent again."""
        self.reported = WorkflowStatus(0)
        """The status in the latest committed write."""
        self.written_at_ms = 0
        """The time in the attempt at which that write was acknowledged."""
        self.timeout_ms = self._context.assignment.timeout_ms
        """How long the attempt may run after its latest write, or 0 if there is no limit."""
        self._write_buffer = self._replay.write_buffer
        self._pages = deque([self.page])
        """The pages that have arrived and have not been loaded."""
        self._failure: EndAttempt | None = None
        """Set when the attempt can no longer use the journal."""
        self._lag_ms = 0
        """How far the timestamp of the last write was behind this worker's estimate of the cluster's time."""
        # The replay must not write the published values again that earlier attempts have committed.
        self._replay.publications.on_committed(self._context.assignment.published_moments or {})

    @property
    def now_ms(self) -> int:
        """The timestamp that a write would receive now."""
        return self._context.cluster_time_ms() - self._lag_ms

    @property
    def can_write_all(self) -> bool:
        """Whether one write can take all buffered records."""
        records = self._write_buffer.records
        return _count_batch(records) == len(records)

    @property
    def has_reported_reads(self) -> bool:
        """Whether the cluster knows of every signal that the function has read."""
        read = self._replay.messages.read_counts
        # The first test covers the reads that earlier attempts have reported. The second is needed after a manual
        # retry, when the cluster keeps the failed run's counts, which may be higher than those of this run.
        return read.total() == self.page.signals_read or read == self.reported.signals_read

    def report(self, written: int = 0) -> WorkflowStatus:
        """Return the status to send with a write or an outcome that commits the first `written` buffered records.

        The status includes the pending published values, unless a record other than a call or a reply stays behind in
        the buffer. Such a record, for example the conversion of a signal, is a decision that a replay could make
        differently after a crash, and clients must not see a value that may depend on it.
        """
        status = self._find_status()
        pending = self._replay.publications.pending
        if pending and not self._write_buffer.has_decisions_after(written):
            return replace(status, published=dict(pending))
        return status

    # --- Actions ---

    def synchronize(self) -> Action | None:
        """Complete the request in flight, and load the whole journal.

        Return the next action that this needs, or None once both are done. If the journal is unusable, end the attempt.
        """
        if self._failure is not None:
            return self._failure
        if self.request is not None:
            return self._follow(self.request)
        entries = self._replay.entries
        while self._pages:
            page = self._pages.popleft()
            if page.problem:  # The peer cannot decode the entries.
                self._failure = EndAttempt(stall("diverged", page.problem))
                return self._failure
            # Pushed pages and responses may overlap, so only the entries that are not loaded yet are taken.
            if page.start <= len(entries):  # A page that would leave a gap is dropped, and read again below.
                self._replay.load(page.entries[len(entries) - page.start :])
        # The `length` of the latest page is that of the whole journal.
        if len(entries) < self.page.length:
            self.request = Request(ReadJournal(self._context.task, len(entries)))
            return self._follow(self.request)
        # The journal has no `Started` entry if the cluster did not know, at the time of the claim, that the handler is
        # a workflow. The first write makes the cluster append that entry.
        return self.write() if self._replay.started is None else None

    def needs_backlog(self, name: str) -> bool:
        """Return whether the backlog has signals of a name, and none that has moved to the journal is still unread."""
        return name in self.page.backlog and not self._replay.messages.has_backlog(name)

    def load_backlog(self, name: str) -> Action | None:
        """Return the action that requests the backlog's next signals of a name, or None if no request is needed.

        The request is a write without records, because the cluster itself moves the signals into the journal.
        """
        if not self.needs_backlog(name):
            return None
        self.writes += 1
        attempt = self._context.assignment
        status = WorkflowStatus(len(self._replay.entries))
        message = AppendJournal(attempt.task, attempt.fence, self.writes, status, (), wanted_signal=name)
        # Every write restarts the attempt's timeout, with the longer of the task's timeout and `step_timeout_ms`.
        # Passing the duration that is in effect preserves any extension that an earlier write obtained for a step.
        self.request = Request(replace(message, step_timeout_ms=self.timeout_ms))
        return self._follow(self.request)

    def write(self, records: Sequence[Record] = ()) -> Action:
        """Write the oldest buffered records. `records` follow them only if that empties the buffer."""
        if records and not self.can_write_all:
            records = ()  # `records` must not overtake the buffer, so the caller has to pass them again later.
        return self._follow(self.prepare(records))

    def write_ignored(self, children: Sequence[TaskId], on_answer: OnAnswer) -> Action:
        """Return the action that reports `children`, whose outcomes the workflow's function will never read.

        Like every write, the request also carries the oldest buffered records.
        """
        request = self.prepare(records=(), on_answer=on_answer)
        assert isinstance(request.message, AppendJournal)
        request.message = replace(request.message, ignored=tuple(children))
        return self._follow(request)

    def prepare(
        self,
        records: Sequence[Record],
        tasks: Sequence[NewTask] = (),
        effects: Sequence[Effect] = (),
        on_answer: OnAnswer | None = None,
        signal: OutgoingSignal | None = None,
    ) -> Request:
        """Create the next request: a write of the oldest buffered records, followed by `records`.

        `synchronize` sends it. Without `on_answer`, a rejection suspends the workflow.
        """
        if self._replay.publications.pending and not self.can_write_all:
            # The buffer needs several writes, and `report` may leave the published values out of the early ones. The
            # sender of an update must see the values that were published before its reply, so the replies go last.
            self._write_buffer.move_replies_last()
        self.writes += 1
        attempt = self._context.assignment
        buffered = self._write_buffer.records
        batch = list(itertools.islice(buffered, _count_batch(buffered)))
        stage = StageTasks(tuple(tasks)) if tasks else None
        message = AppendJournal(
            attempt.task,
            attempt.fence,
            self.writes,
            self.report(len(batch)),
            (*batch, *records),
            stage,
            tuple(effects),
            signal=signal,
            step_timeout_ms=self._find_step_timeout_ms(),
        )
        self.request = Request(message, on_answer, len(batch), self._context.cluster_time_ms())
        return self.request

    def _follow(self, request: Request) -> Action:
        """Return what a request needs next: to be sent, or to wait for its response or its next try."""
        # `send_at_ms` is None while the response is outstanding. A request that was never sent is sent even if the
        # attempt must stop, because it may carry the outcome of a step.
        was_sent = request.is_resend or request.send_at_ms is None
        if was_sent and (reason := self._context.find_stop_reason()):
            return EndAttempt(Returned(reason))
        if request.send_at_ms is None:
            return Wait()
        if request.is_resend:
            delay_ms = request.send_at_ms - self._context.elapsed_ms
            if delay_ms > 0:
                return Wait(delay_ms / 1000)
        request.send_at_ms = None
        return Send(request.message)

    # --- Events ---

    def on_page(self, page: JournalPage) -> None:
        self._pages.append(page)
        if page.length >= self.page.length:  # A pushed page can overtake an older response.
            self.page = page

    def on_response(self, response: RpcResponse) -> None:
        """Complete the request in flight, schedule it to be sent again after a timeout, or handle its rejection."""
        request = self.request
        assert request is not None
        if isinstance(response, JournalPage):
            self.request = None
            self.on_page(response)
            self._on_committed(request, response)
            return
        error = to_error(response)
        if isinstance(error, OperationTimeoutError):
            # The reason "unknown" means that the write may have been applied. Any other is a transient rejection, such
            # as "no_quorum".
            request.may_be_applied |= error.reason == "unknown"
            request.send_at_ms = self._context.elapsed_ms + RESEND_MS
            request.is_resend = True
            return
        self.request = None
        if request.may_be_applied or error.reason == "stale_fence" or isinstance(request.message, ReadJournal):
            # The attempt has been revoked, cannot read its journal, or does not know whether an earlier copy of the
            # write was applied. Only a new attempt can tell what the journal has.
            self._failure = EndAttempt(Returned(error.reason))
        else:
            # The write was certainly not applied. Unless its sender handles rejections, the workflow suspends.
            on_answer = request.on_answer or self.suspend_or_hold
            on_answer(Refused(error.reason, str(error)))

    def suspend_or_hold(self, rejection: Refused) -> None:
        """Suspend the workflow after a rejection that no smaller write would avoid.

        A full journal holds it for an operator. After any other rejection, a new attempt tries again after a short
        delay. The next call of `synchronize` returns the action that ends this attempt.
        """
        hold: Hold = "journal_full" if rejection.reason == "journal_full" else ""
        wake_at_ms = self.now_ms + CAPACITY_DELAY_MS
        self._failure = EndAttempt(Suspend(self.report(), wake_at_ms, rejection.detail[:1_000], hold))

    def _on_committed(self, request: Request, page: JournalPage) -> None:
        """Note what a successful write has stored, and report the success to its `on_answer` callback.

        A write also restarts the attempt's timeout, and shows how far this worker's clock is ahead of the cluster's.
        """
        message = request.message
        if not isinstance(message, AppendJournal) or message.wanted_signal:
            return  # The request has only read entries, or moved signals from the backlog to the journal.
        self._write_buffer.on_written(request.buffered_count)
        if not self._write_buffer.records:  # A flush may need several writes, and ends when the buffer is empty.
            self.must_flush = False
        self._replay.publications.on_committed({name: each.moment for name, each in message.status.published.items()})
        self.reported = message.status
        self.written_at_ms = self._context.elapsed_ms
        if self.timeout_ms:  # An attempt without a timeout does not get one from its steps.
            self.timeout_ms = max(self._context.assignment.timeout_ms, message.step_timeout_ms)
        if message.records and page.entries:
            # The lag is the timestamp that this worker expected minus the one that the cluster assigned. `now_ms`
            # subtracts it, or the driver would keep writing ticks whose timestamps are too early to fire a timer.
            self._lag_ms = max(0, request.created_ms - page.entries[-1].at_ms)
        if request.on_answer is not None:
            request.on_answer(None)


def to_staging_error(rejection: Refused) -> TaskError:
    return TaskError("StagedRefused", f"the cluster rejected the call: {rejection.detail}", rejection.reason)


def _count_batch(records: Sequence[Record]) -> int:
    """Return how many of the records fit into one write. The first one always does."""
    size_bytes = 0
    for count, record in enumerate(records):
        size_bytes += len(msgspec.msgpack.encode(record))
        if count == BATCH_RECORDS or (size_bytes > BATCH_BYTES and count > 0):
            return count
    return len(records)
