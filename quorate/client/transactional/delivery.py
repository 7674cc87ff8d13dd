"""One round of a relay: it sends the rows that it has claimed, and records their outcomes.

Invariants:
- A row counts as delivered only after the cluster has answered, and every attempt has the same idempotency key.
- A row is not sent again if the cluster may have accepted it and then forgotten its key.
- A row is sent only after the earlier rows of its stream, and the rows that it depends on, have been answered.
"""

import logging
from collections import defaultdict
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Any, NamedTuple

from quorate.api.selectors import AddressText, trust_selector
from quorate.api.tasks import TaskInfo
from quorate.client.protocol.messages import namespace_of
from quorate.client.runner import Run
from quorate.client.transactional import requests
from quorate.client.transactional.problems import (
    ROW_ERRORS,
    SEND_ERRORS,
    affects_all_rows,
    encode_problem,
    is_transient,
    is_unknown_handler,
    make_problem,
    plan_retry_ms,
    to_request_error,
)
from quorate.client.transactional.rows import Row
from quorate.client.transactional.table import Claim, SubmissionTable
from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.plain import decode_exact
from quorate.errors import NotFoundError, OutcomeUnknownError, QuorateError, RequestRejectedError
from quorate.scheduling.model.addresses import Address, is_submission_id
from quorate.scheduling.policy.graph import rewrite_results

DOUBT_LIMIT_MS = 24 * 3600 * 1000
"""How long the relay relies on the cluster to remember an idempotency key."""
RELATIVE_TIMES = ("delay", "deadline", "expires")
"""The options whose seconds count from the call."""

logger = logging.getLogger("quorate")


class _Outgoing(NamedTuple):
    row: Row
    request: dict[str, Any]


class _Failure(NamedTuple):
    error: str
    retry_at_ms: int | None
    is_in_doubt: bool


class Round:
    """Delivers claimed rows.

    Attributes:
        tasks: The ID of the task that each delivered row has created or reached, or "" if it is not known.
        errors: Why the other rows that were tried have failed.
        outage: The error that has ended the round early, if any.
    """

    def __init__(self, table: SubmissionTable, run: Run, claim: Claim, now_ms: Callable[[], int]) -> None:
        self._table = table
        self._run = run
        """Runs a coroutine of the client, such as a request to the cluster, and blocks until it returns."""
        self._claim = claim
        """The token and the period with which this round reserves its rows in the table."""
        self._now_ms = now_ms
        self.tasks: dict[str, str] = {}
        self.errors: dict[str, QuorateError] = {}
        self.outage: QuorateError | None = None
        self._batch: list[_Outgoing] = []
        self._names_in_batch: set[str] = set()
        """The IDs, streams and idempotency keys of the rows in `_batch`."""
        self._delivered_to_keep: set[str] = set()
        """The delivered rows that stay as receipts, because the caller chose an idempotency key other than their ID."""
        self._failures = defaultdict[_Failure, list[str]](list)
        """The IDs of the failed rows, grouped so that `_record` writes equal failures with one statement."""
        self._postponed_streams: set[str] = set()
        """The streams in which a row will be retried, so that their later rows must wait."""
        self._rejected: set[str] = set()
        """The rows that this round has rejected for good. The table shows them as pending until `_record` runs."""

    def deliver(self, ids: list[str]) -> None:
        """Claim the given rows, send them, and record their outcomes in the table.

        No further row is started after an outage or once half of the claim's time has passed, which leaves the other
        half for the requests in progress. The rows that were not tried are released for the next round. If this method
        raises an exception, the rows stay claimed, and another round takes them when the claim has expired.
        """
        halfway_ms = (self._claim.at_ms + self._claim.until_ms) // 2
        for number, row in enumerate(self._table.claim(ids, self._claim)):
            # The first row is always tried.
            is_out_of_time = number > 0 and self._now_ms() > halfway_ms
            if self.outage is not None or is_out_of_time:
                break
            try:
                self._add(_Outgoing(row, decode_exact(row.body)))
            except ROW_ERRORS as error:
                self._fail(row, to_request_error(error))
        self._send_batch()
        self._record(ids)

    def _add(self, outgoing: _Outgoing) -> None:
        """Add a row to the batch, or send it by itself. The batch is sent first if the row cannot join it.

        A row is skipped, and left for a later round, during an outage or if an earlier row of its stream must be
        retried.
        """
        row, request = outgoing
        names = {row.id, row.stream, request["key"]} - {""}  # A row without a stream has "".
        # A row with a target is a signal, which has another endpoint. A large row needs an upload first.
        goes_alone = bool(row.target) or row.size_bytes > INLINE_BYTES
        has_other_namespace = bool(self._batch) and namespace_of(self._batch[0].request) != namespace_of(request)
        # A row must wait for the batch's answer if it shares a stream or an idempotency key with a row in the batch, or
        # if its `after` option lists a row in the batch.
        depends_on_batch = not self._names_in_batch.isdisjoint([*names, *request.get("after", ())])
        if goes_alone or has_other_namespace or depends_on_batch:
            self._send_batch()
        if self.outage is not None or row.stream in self._postponed_streams:
            return
        try:
            # `sent_ms` is the earliest time at which the cluster may have accepted the row. If that is too long ago,
            # the cluster may have forgotten the idempotency key, and sending the row again could run the task twice.
            if self._now_ms() - row.sent_ms > DOUBT_LIMIT_MS:
                self._succeed(outgoing, self._find_earlier_delivery(outgoing))
            elif row.target:
                self._succeed(outgoing, self._send_signal(outgoing))
            else:
                self._batch.append(_Outgoing(row, self._prepare_request(outgoing)))
                self._names_in_batch |= names
        except SEND_ERRORS as error:
            self._fail(row, to_request_error(error))
        if goes_alone:  # A large task is now the only row in the batch, and no later row may join it.
            self._send_batch()

    def _prepare_request(self, outgoing: _Outgoing) -> dict[str, Any]:
        """Return the request to send for a row, which differs from the stored one in two ways.

        References to other transactional submissions are replaced with the IDs of their tasks. And the durations in
        `RELATIVE_TIMES` count from the application's call, so the time since then is subtracted: a task with `delay=60`
        whose row has waited for 10 seconds is sent with `delay=50`.
        """
        request = dict(outgoing.request)
        submission_ids = filter(is_submission_id, request.get("after", ()))
        task_ids = {submission_id: self._resolve(submission_id, "after") for submission_id in submission_ids}
        if task_ids:
            # Two submissions can resolve to the same task, so duplicates are removed.
            request["after"] = list(dict.fromkeys(task_ids.get(each, each) for each in request["after"]))
            # The arguments can refer to the results of these dependencies, also by their submission IDs.
            request["args"] = rewrite_results(request.get("args", {}), task_ids)
        waited_s = max(0, self._now_ms() - outgoing.row.created_ms) / 1000
        return request | {name: float(request[name]) - waited_s for name in _list_relative_times(request)}

    def _resolve(self, submission_id: str, field: str) -> str:
        """Return the ID of the task that another transactional submission has created.

        If it has created none, raise a rejection that names the request's `field`.
        """
        if self.tasks.get(submission_id):
            return self.tasks[submission_id]
        # This round may have delivered the row without learning its task ID. The table then still shows it as pending.
        is_table_outdated = submission_id in self.tasks
        row = None if is_table_outdated else self._table.find(submission_id)
        if row is None:
            # Most rows are deleted after their delivery, so ask the cluster, which finds the task by the submission ID.
            try:
                return self._read(submission_id).id
            except NotFoundError:
                detail = f"the submission {submission_id} was rolled back or discarded, or has not committed yet"
                raise make_problem(HTTPStatus.BAD_REQUEST, "unknown_dependency", field, detail) from None
        state = "rejected" if submission_id in self._rejected else row.state
        if state == "delivered":
            return row.task
        # The dependent row is retried after a 429, because its dependency may still be delivered. A 409 is final.
        status = HTTPStatus.TOO_MANY_REQUESTS if state == "pending" else HTTPStatus.CONFLICT
        raise make_problem(status, f"dependency_{state}", field, f"the submission {submission_id} is {state}")

    def _send_signal(self, outgoing: _Outgoing) -> str:
        """Send a row's signal, after checking the handler of its workflow. Return that workflow's ID or address."""
        row = outgoing.row
        # The row stores an address as plain text, which the client rejects unless `trust_selector` marks it again.
        # `build_signal_row` has already checked the target.
        task = self._resolve(row.target, "id") if is_submission_id(row.target) else trust_selector(row.target)
        # A signal's `handler` is the one that its workflow must have. It is empty if no check is needed.
        if row.handler and self._read(task).handler != row.handler:
            detail = f"task {task!r} is not a task of the handler {row.handler!r}"
            raise make_problem(HTTPStatus.NOT_FOUND, "not_found", "id", detail)
        self._run(lambda core: requests.send_signal(core, task, outgoing.request))
        return task

    def _send_batch(self) -> None:
        """Send the tasks that `_add` has collected. After an outage, they stay unsent, and `_record` releases them."""
        batch = self._batch
        self._batch = []
        self._names_in_batch = set()
        if batch and self.outage is None:
            self._send_tasks(batch)

    def _send_tasks(self, batch: list[_Outgoing]) -> None:
        """Send tasks in one request, and pass the outcome of each to `_succeed` or `_fail`.

        If the request as a whole is permanently rejected, the cause may be a single row or the size of the batch, so
        each task is sent again by itself.
        """
        try:
            answers = self._run(lambda core: requests.send_tasks(core, [each.request for each in batch]))
        except SEND_ERRORS as error:
            problem = to_request_error(error)
            if len(batch) > 1 and not is_transient(problem):  # Only one row, or the batch's size, may be at fault.
                for outgoing in batch:
                    self._send_tasks([outgoing])
                return
            answers = requests.Answers([problem] * len(batch))
        for outgoing, outcome in zip(batch, answers.outcomes, strict=True):
            try:
                task = outcome if isinstance(outcome, str) else self._find_original(outgoing, outcome)
                self._succeed(outgoing, task)
            except SEND_ERRORS as error:
                self._fail(outgoing.row, to_request_error(error), is_in_doubt=answers.is_in_doubt)

    def _find_original(self, outgoing: _Outgoing, error: QuorateError) -> str:
        """Handle the rejection of a row that may have been delivered before: return its task, or raise `error`.

        The cluster rejects a known idempotency key with a different request as `key_reused`. That can happen to a row's
        own retry if it has a relative time such as `delay`, because each attempt subtracts the time that the row has
        waited. The result is the ID of the earlier attempt's task, or "" if the ID is not needed.
        """
        row, request = outgoing
        if not isinstance(error, RequestRejectedError) or error.kind != "key_reused":
            raise error
        if request["key"] == row.id:
            # Only this row can have used the key. `_record` deletes such a row, so nothing stores the task's ID.
            return ""
        # The caller chose the key, so the task is this row's only if it has the same handler and arguments.
        if _list_relative_times(request):
            info = self._read(AddressText(Address(namespace_of(request), request["key"])))
            if self._run(lambda core: requests.has_arguments(core, info, request)):
                return info.id
        raise error

    def _find_earlier_delivery(self, outgoing: _Outgoing) -> str:
        """Look up the ID of the task that a row has created, if the row is in doubt and too old to be sent again.

        If the cluster knows no task with the row's key, that task either never existed or has run and expired. Only an
        operator can tell which, so this raises a final rejection. It always does so for a signal.
        """
        row, request = outgoing
        if not row.target:  # A row with a target is a signal, which cannot be looked up by its key.
            try:
                return self._read(AddressText(Address(namespace_of(request), request["key"]))).id
            except NotFoundError:
                pass
        detail = (
            "a relay stopped while it was sending this submission, so long ago that the cluster may have run and "
            "forgotten it; retry it if it has had no effect, and otherwise discard it"
        )
        raise make_problem(HTTPStatus.CONFLICT, "outcome_unknown", "", detail)

    def _read(self, task: str) -> TaskInfo:
        return self._run(lambda core: requests.read_task(core, task))

    def _succeed(self, outgoing: _Outgoing, task: str) -> None:
        """Note that a row was delivered. `_record` writes this to the table."""
        row = outgoing.row
        self.tasks[row.id] = task
        # The cluster can find a task by its submission ID only if that ID is the idempotency key. If the caller chose
        # another key, the row stays as a receipt. A signal creates no task, so it needs no receipt.
        is_signal = bool(row.target)
        if not is_signal and outgoing.request["key"] != row.id:
            self._delivered_to_keep.add(row.id)

    def _fail(self, row: Row, error: QuorateError, *, is_in_doubt: bool = False) -> None:
        """Note that a row was not delivered, and decide whether and when it is retried. `_record` stores the result.

        `is_in_doubt` means that an unanswered attempt preceded the error, so the cluster may have accepted the row. A
        row that will be retried holds back the later rows of its stream. An error that would affect every row sets
        `outage`, which ends the round.
        """
        retry_at_ms = plan_retry_ms(row, error, self._claim.at_ms)
        may_be_accepted = is_in_doubt or isinstance(error, OutcomeUnknownError)
        failure = _Failure(encode_problem(error), retry_at_ms, may_be_accepted)
        self._failures[failure].append(row.id)
        self.errors[row.id] = error
        if retry_at_ms is None:
            self._rejected.add(row.id)
        elif row.stream:
            self._postponed_streams.add(row.stream)
        if affects_all_rows(error):
            self.outage = error
        elif isinstance(error, RequestRejectedError):
            _log_failure(row, error, is_final=retry_at_ms is None)

    def _record(self, ids: list[str]) -> None:
        """Write the outcomes of the round to the table, and release the claim on the rows that were not tried."""
        # `tasks` has all delivered rows. Each is deleted, unless it stays as a receipt that maps its ID to its task.
        if to_delete := [row_id for row_id in self.tasks if row_id not in self._delivered_to_keep]:
            self._table.delete(to_delete)
        for submission_id in sorted(self._delivered_to_keep):
            self._table.keep_receipt(submission_id, self.tasks[submission_id], self._now_ms())
        for failure, failed in self._failures.items():
            self._table.record_failure(
                failed, self._claim, failure.error, failure.retry_at_ms, is_in_doubt=failure.is_in_doubt
            )
        if unsent := [row_id for row_id in ids if row_id not in self.tasks and row_id not in self.errors]:
            self._table.release(unsent, self._claim)


def _list_relative_times(request: Mapping[str, Any]) -> list[str]:
    """Return the options of a request that are durations, as opposed to timestamps, which are strings."""
    return [name for name in RELATIVE_TIMES if request.get(name) and not isinstance(request[name], str)]


def _log_failure(row: Row, error: RequestRejectedError, *, is_final: bool) -> None:
    """Log an error if a row is permanently rejected, or a warning if its first attempt has failed and will be retried.

    The message omits the cluster's explanation, which may quote the task's arguments.
    """
    subject = f"a signal to {row.target}" if row.target else f"a task of {row.handler}"
    kind = error.kind or f"HTTP {error.status}"
    reason = f"{kind} in {error.field}" if error.field else kind
    if is_unknown_handler(error):
        reason = "no peer has registered the handler, so add its module to the peers' `modules` and restart them"
    reason += "; the backlog has the full error, see `quorate docs guide/transactions#monitoring`"
    if is_final:
        logger.error("The cluster rejected the transactional submission %s, %s: %s", row.id, subject, reason)
    elif not row.attempts and error.kind != "dependency_pending":  # Waiting for another row is normal.
        logger.warning("The transactional submission %s, %s, will be retried: %s", row.id, subject, reason)
