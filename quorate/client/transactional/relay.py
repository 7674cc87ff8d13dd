"""The relay, which writes transactional submissions and delivers them from a thread of the application's process.

With a simulated cluster or an in-memory database, there is no thread. A row then enters a private table when the
application commits, and the committing thread delivers it.

Invariants:
- With a real cluster and database, writing a row and committing it never wait for the cluster or the thread.
- While the cluster is unavailable, the relay claims no rows, so they are never in doubt.
- A process can fork at any moment. The child starts its own thread when it first needs one.
"""

import atexit
import contextvars
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol

from quorate.client.protocol.messages import namespace_of
from quorate.client.runner import BlockingRunner
from quorate.client.transactional.delivery import Round
from quorate.client.transactional.problems import affects_all_rows, is_transient
from quorate.client.transactional.requests import read_task
from quorate.client.transactional.rows import Row, build_signal_row, build_task_row
from quorate.client.transactional.table import Claim, Database, MemoryDatabase, Result, SubmissionTable
from quorate.connections.callers import is_test_mode_active
from quorate.errors import QuorateError, RequestRejectedError
from quorate.scheduling.model.addresses import format_submission_id
from quorate.scheduling.model.hooks import Hook, apply_submit_middleware

POLL_S = 5.0
"""How often an idle relay looks for the rows of processes that have stopped."""
RECHECK_S = 0.02
"""The first pause after a commit that was reported before it happened. Each further one is four times as long."""
LINGER_S = 1.0
"""How long the relay keeps its database connection after a commit."""
OUTAGE_PAUSE_S = 1.0
PROBE_TIMEOUT_S = 1.0
"""It doubles after each failure, because the cluster may only be slow."""
MAX_PROBE_TIMEOUT_S = 8.0
CLAIM_MS = 10_000
EXIT_WAIT_S = 5.0
CLEANUP_INTERVAL_MS = 3_600_000

IN_RELAY = contextvars.ContextVar("quorate.relay", default=False)
"""Whether the caller is the thread of a relay."""
RELAY_FINDERS: list[Callable[[], "Relay | None"]] = []
"""Each integration adds a function that returns its relay, in which a handle looks for an undelivered row."""

logger = logging.getLogger("quorate")


class Transaction(Protocol):
    """The caller's transaction, or its connection in autocommit mode."""

    def execute(self, statement: str, parameters: Mapping[str, Any], /) -> Result: ...

    def on_commit(self, commit: "Commit", /) -> None:
        """Call `commit` when the transaction commits. Drop every reference to it on a rollback."""


class Commit:
    """A callback that tells the relay that the application has committed `row`. Only the first call has an effect."""

    def __init__(self, row: Row, on_commit: Callable[[bool], None], *, is_in_memory: bool) -> None:
        self.row = row
        self.is_in_memory = is_in_memory
        """Whether calling this object inserts and delivers the row (`_deliver_in_memory`), or only wakes a thread."""
        self.is_done = False
        """Whether the commit has been reported. Until then, `Relay.find_uncommitted` returns the row."""
        self._on_commit = on_commit
        """Starts the delivery. Its argument is true if the commit may not have happened yet."""

    def __call__(self, *, is_early: bool = False) -> None:
        """`is_early` means that the framework has no event after the commit, so the row may not be visible yet."""
        if not self.is_done:
            self.is_done = True
            self._on_commit(is_early)


class Relay:
    """Moves the rows of one database to one cluster. Thread-safe.

    Args:
        database: The database that has the table.
        find_runner: Returns the runner of the cluster's client, which a test may replace at any time.
    """

    def __init__(self, database: Database, find_runner: Callable[[], BlockingRunner]) -> None:
        self.database = database
        self.find_runner = find_runner
        self._table = SubmissionTable(database)
        self._memory_tables = weakref.WeakKeyDictionary[BlockingRunner, SubmissionTable]()
        """The private table that replaces `_table` for a simulated cluster or an in-memory database, by client."""
        self._commits = weakref.WeakValueDictionary[str, Commit]()
        """The `Commit` of each written row, by submission ID. A rollback drops the object, which removes its entry."""
        self._threads: dict[int, _RelayThread] = {}
        """The thread by process ID, so that a forked child starts its own even if no at-fork hook has run."""

    def find_table(self, runner: BlockingRunner) -> SubmissionTable:
        """Return the application's table, or a private one for a simulated cluster or an in-memory database."""
        if not (runner.is_simulated or self.database.is_in_memory()):
            return self._table
        if runner not in self._memory_tables:
            # With `setdefault`, two threads that get here at once end up with the same table.
            self._memory_tables.setdefault(runner, SubmissionTable(MemoryDatabase()))
        return self._memory_tables[runner]

    def find_uncommitted(self, submission_id: str) -> Row | None:
        """Return a row that an open transaction of this process has written."""
        commit = self._commits.get(submission_id)
        return None if commit is None or commit.is_done else commit.row

    # --- Writing ---

    def write_task(
        self,
        transaction: Transaction,
        request: Mapping[str, Any],
        submission_id: str = "",
        middleware: Sequence[Hook] | None = None,
    ) -> tuple[Row, str]:
        """Write a task request as a row of the transaction. Return the row and its idempotency key.

        The submit middleware runs around the write, and can change the request. By default, that is the middleware of
        the client and of the process. A calling handler passes its worker's `middleware`, which then takes the place of
        the process's. The key is the submission ID, unless the request has its own.
        """
        runner = self.find_runner()
        if middleware is None:
            hooks = runner.core.list_middleware()
        else:
            hooks = (*middleware, *(hook for hook in runner.core.middleware if hook not in middleware))
        with apply_submit_middleware(hooks, [request]) as (prepared,):
            submission_id = submission_id or create_id(runner, namespace_of(prepared))
            key = prepared["key"] = prepared.get("key") or submission_id
            row = build_task_row(submission_id, prepared, read_clock_ms(runner))
            start_delivery = self._insert(runner, transaction, row)
        transaction.on_commit(start_delivery)  # In autocommit mode, the callback can run at once.
        return row, key

    def write_signal(
        self, transaction: Transaction, target: str, signal: Mapping[str, Any], key: str, handler: str, stream: str
    ) -> None:
        """Write a signal, given as the result of `build_signal`, as a row of the transaction.

        `target` is the ID or address of the workflow, and `handler` is the handler that it must have, or "" for any.
        An empty idempotency `key` defaults to the submission ID. The row is delivered after the earlier rows of its
        `stream`, which defaults to that of the signals for `target`.
        """
        runner = self.find_runner()
        # The namespace in a submission ID only serves to find the task that the row creates, and a signal creates none.
        submission_id = create_id(runner, "default")
        request = {**signal, "key": key or submission_id}
        row = build_signal_row(submission_id, target, handler, stream, request, read_clock_ms(runner))
        transaction.on_commit(self._insert(runner, transaction, row))

    def _insert(self, runner: BlockingRunner, transaction: Transaction, row: Row) -> Commit:
        """Write a row, and return the callback that starts its delivery when the transaction commits.

        For a simulated cluster or an in-memory database, nothing is written yet. The callback then inserts the row into
        a private table and delivers it.
        """
        table = self.find_table(runner)
        if table is self._table:
            table.insert(row, transaction.execute)
            commit = Commit(row, self._ensure_thread().wake, is_in_memory=False)
        else:
            commit = Commit(row, lambda _: _deliver_in_memory(table, runner, row), is_in_memory=True)
        self._commits[row.id] = commit  # `find_uncommitted` returns the row until the transaction ends.
        return commit

    # --- Delivering ---

    def start(self) -> None:
        """Start this process's relay thread unless it exists, to deliver the rows that other processes have left.

        No thread starts in a test mode, or with a private table, whose rows the committing thread delivers.
        """
        if os.getpid() in self._threads or is_test_mode_active():
            return
        uses_application_table = self.find_table(self.find_runner()) is self._table
        if uses_application_table:
            self._ensure_thread()

    def stop(self) -> None:
        """Wait briefly for the delivery of what this process has committed, and end the thread."""
        if (thread := self._threads.pop(os.getpid(), None)) is not None:
            thread.stop()

    def hurry(self, runner: BlockingRunner) -> None:
        """Deliver the due rows as soon as possible."""
        table = self.find_table(runner)
        if table is self._table:  # The relay's thread delivers the rows of the application's table.
            self._ensure_thread().wake()
            return
        # A private in-memory table has no thread, so the caller runs rounds until one delivers nothing.
        while (finished := run_round(table, runner)) is not None:
            if not finished.tasks:
                break

    def _ensure_thread(self) -> "_RelayThread":
        """Return the thread of this process, and start it if there is none."""
        if (thread := self._threads.get(os.getpid())) is None:
            created = _RelayThread(self._table, self.find_runner)
            thread = self._threads.setdefault(os.getpid(), created)
            if thread is created:  # Otherwise, a concurrent caller was first.
                created.start()
                # A forked child inherits the registration, so remove it first. Exit handlers run in reverse order, so
                # `stop` delivers the last rows before `release_at_exit` closes the client's connections.
                atexit.unregister(self.stop)
                atexit.register(self.stop)
        return thread


def list_relays() -> Iterator[Relay]:
    return filter(None, (find() for find in RELAY_FINDERS))


def create_id(runner: BlockingRunner, namespace: str) -> str:
    return format_submission_id(runner.core.backend.random_token(16), namespace)


def read_clock_ms(runner: BlockingRunner) -> int:
    """Return the Unix time, or the virtual time of a simulated cluster. It is never 0, which a row uses for "never"."""
    return int((runner.core.backend.now() if runner.is_simulated else time.time()) * 1000) + 1


def run_round(
    table: SubmissionTable, runner: BlockingRunner, before_claim: Callable[[], None] = lambda: None
) -> Round | None:
    """Deliver the oldest due rows, and return the finished round, or None if no row is due.

    `before_claim` is called only if there are rows. It can raise an error to leave them unclaimed.
    """
    now_ms = partial(read_clock_ms, runner)
    if not (ids := table.list_due(now_ms())):
        return None
    before_claim()
    at_ms = now_ms()
    claim = Claim(token=os.urandom(8).hex(), at_ms=at_ms, until_ms=at_ms + CLAIM_MS)
    this_round = Round(table, runner.run, claim, now_ms)
    this_round.deliver(ids)
    return this_round


def _deliver_in_memory(table: SubmissionTable, runner: BlockingRunner, row: Row) -> None:
    """Insert a committed row into a private table, and deliver it in the calling thread.

    If the cluster rejects the row, discard it and raise the error, so that a test fails even if it never uses the
    handle. After a transient error, the row stays in the table for a later round.
    """
    # A simulated cluster in inline mode runs tasks at the end of each client call. This block counts as a single call.
    with runner.defer_inline_tasks():
        table.insert(row, table.database.execute)
        while (finished := run_round(table, runner)) is not None:
            error = finished.errors.get(row.id)
            if error is not None and not is_transient(error):
                table.discard(row.id)
                raise error
            if not finished.tasks:  # Nothing was delivered, so another round would fail in the same way.
                break


class _RelayThread:
    """The thread that runs rounds after each commit, and periodically for the rows of other processes."""

    def __init__(self, table: SubmissionTable, find_runner: Callable[[], BlockingRunner]) -> None:
        self._table = table
        self._find_runner = find_runner
        self._thread = threading.Thread(target=self._run, name="quorate-relay", daemon=True)
        self._condition = threading.Condition()
        self._is_woken = False
        """Whether a commit or a waiting handle has asked for a round since the thread last checked."""
        self._is_stopping = False
        self._is_available = False
        """Whether the cluster has answered the check in `_require_cluster`, and nothing has failed since."""
        self._failures = 0
        """The number of consecutive failures of the cluster or the database."""
        self._recheck_s = POLL_S
        """The upper limit of the pause before the next round.

        A framework may report a commit before its row is visible. The limit then drops, and grows back to `POLL_S`.
        """
        self._cleanup_at_ms = 0
        """When the thread next deletes the receipts whose retention has ended, on the `read_clock_ms` clock."""

    def start(self) -> None:
        """Start the thread without the caller's context variables, or log a warning if the process cannot run it."""
        # Without thread support, uWSGI would suspend the thread between requests, possibly while it holds a lock.
        supports_threads = getattr(sys.modules.get("uwsgi"), "has_threads", True)  # Always true outside uWSGI.
        if supports_threads:
            with suppress(RuntimeError):  # Python cannot start a thread, for example because it is shutting down.
                contextvars.Context().run(self._thread.start)
                return
        logger.warning(
            "This process cannot run a thread, so its transactional submissions wait for the relay of a peer or of "
            "another process; with uWSGI, set `enable-threads`"
        )

    def wake(self, is_early: bool = False) -> None:
        """Ask for a round.

        `is_early` means that the commit was reported before it happened, so its row may not be visible yet. The thread
        then looks again after `RECHECK_S`, and a few more times with growing pauses.
        """
        with self._condition:
            self._is_woken = True
            if is_early:
                self._recheck_s = RECHECK_S
            self._condition.notify()

    def stop(self) -> None:
        """Ask the thread to end, and wait briefly while it delivers the latest commits."""
        with self._condition:
            self._is_stopping = True
            # `_recheck_s` is below `POLL_S` only shortly after `wake(is_early=True)`, when a framework has reported a
            # commit before its row was visible. The rounds so far may have missed that row, so ask for one more.
            if self._recheck_s < POLL_S:
                self._is_woken = True
            self._condition.notify()
        if self._thread.is_alive() and not self._failures:  # An outage must not delay the exit.
            self._thread.join(EXIT_WAIT_S)

    def _run(self) -> None:
        """Deliver the due rows whenever the thread is woken or its pause ends, until it is stopped.

        The pause normally lasts until the next row is due, and at most `POLL_S`. After a failure of the cluster, it is
        `OUTAGE_PAUSE_S`, and after one of the database, `POLL_S`.
        """
        IN_RELAY.set(True)
        pause_s = POLL_S
        while True:
            is_round_requested = self._wait(pause_s)
            if self._is_stopping and not is_round_requested:  # A commit just before `stop` still gets its round.
                break
            try:
                has_worked, pause_s = self._deliver_due()
            except Exception as error:  # noqa: BLE001 - each database driver has its own exceptions
                self._report(error)
                pause_s = OUTAGE_PAUSE_S if isinstance(error, QuorateError) else POLL_S
                continue
            if self._failures:
                logger.info("The relay of transactional submissions works again")
                self._failures = 0
            with self._condition:
                # If a commit was reported before its row was visible, `wake` has lowered `_recheck_s` so that the
                # thread soon looks again. That limit grows back to `POLL_S` over the next few pauses.
                pause_s = min(pause_s, self._recheck_s)
                self._recheck_s = min(4 * self._recheck_s, POLL_S)
            if pause_s == POLL_S and not has_worked:  # An idle relay keeps no database connection.
                self._close_connection()
        self._close_connection()

    def _wait(self, pause_s: float) -> bool:
        """Wait for up to `pause_s`, or until `wake` or `stop` is called. Return whether `wake` has asked for a round.

        After a failure, `wake` does not end the wait, so that each commit does not cause another failing round. If the
        wait lasts longer than `LINGER_S`, it closes the database connection at that point.
        """

        def is_over() -> bool:
            return self._is_stopping or (self._is_woken and not self._failures)

        with self._condition:
            is_idle = not self._condition.wait_for(is_over, min(pause_s, LINGER_S))
        if is_idle and pause_s > LINGER_S:
            self._close_connection()
        with self._condition:
            self._condition.wait_for(is_over, max(0.0, pause_s - LINGER_S))
            was_woken = self._is_woken
            self._is_woken = False
        if self._is_stopping and self._failures:
            return False  # During an outage, a last round would only delay the exit.
        return was_woken

    def _deliver_due(self) -> tuple[bool, float]:
        """Run rounds until no row is due. Return whether there were any, and the seconds until the next is due.

        Raise the error of an outage. From time to time, this also deletes the delivered rows whose retention has ended.
        """
        # A test may have begun since the thread started. The thread delivers nothing during a test.
        if is_test_mode_active():
            return False, POLL_S
        runner = self._find_runner()
        if runner.is_simulated:
            return False, POLL_S
        has_worked = False
        # The clock is read before each search for due rows. With a later time, a row that became due just after the
        # last search would be missed both by that search and by `find_next_due_ms`.
        now_ms = read_clock_ms(runner)
        while (finished := run_round(self._table, runner, partial(self._require_cluster, runner))) is not None:
            has_worked = True
            if finished.outage is not None:
                raise finished.outage
            now_ms = read_clock_ms(runner)
        if now_ms >= self._cleanup_at_ms:
            may_have_more = self._table.delete_expired(now_ms)
            if not may_have_more:
                self._cleanup_at_ms = now_ms + CLEANUP_INTERVAL_MS
        due_ms = self._table.find_next_due_ms(now_ms)
        pause_s = POLL_S if due_ms is None else min(POLL_S, (due_ms - now_ms) / 1000)
        return has_worked, pause_s

    def _require_cluster(self, runner: BlockingRunner) -> None:
        """Raise an error unless the cluster is available.

        A claim marks its rows as possibly sent, so the relay checks this before it claims any. The check reads a task
        that does not exist. It is needed only before the first round and after a failure.
        """
        if self._is_available:
            return
        absent = create_id(runner, "default")
        # The timeout doubles after each failure, because the cluster may only be slow.
        doublings = min(self._failures, 8)  # The limit only keeps the power from overflowing.
        timeout_s = min(PROBE_TIMEOUT_S * 2**doublings, MAX_PROBE_TIMEOUT_S)
        try:
            runner.run(lambda core: read_task(core, absent, timeout_s))
        except RequestRejectedError as error:
            # Any other rejection, such as the expected "not found", counts as an answer from the cluster.
            if affects_all_rows(error):
                raise
        self._is_available = True

    def _report(self, error: Exception) -> None:
        """Count a failed round, and log its error unless the previous round has failed too.

        The cause may be the cluster or the database. This therefore marks the cluster as unavailable and closes the
        database connection, so that the next round checks the cluster and reconnects to the database.
        """
        if not self._failures:
            logger.warning(
                "The relay cannot deliver transactional submissions, and will keep trying: %s",
                error,
                exc_info=not isinstance(error, QuorateError),
            )
        self._failures += 1
        self._is_available = False
        self._close_connection()

    def _close_connection(self) -> None:
        with suppress(Exception):  # The connection may be broken.
            self._table.database.close()
