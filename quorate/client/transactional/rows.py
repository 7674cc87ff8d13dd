"""The row of a transactional submission, and how a request becomes one.

Invariant: a row has everything that its delivery needs, so a process that has not imported the handler can send it.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Literal

import msgspec

from quorate.api.parameters import SignalName
from quorate.api.selectors import AddressText
from quorate.api.tasks import TaskRequest
from quorate.api.types import Key
from quorate.client.protocol.messages import namespace_of
from quorate.conversion.plain import ConversionError, encode_json
from quorate.conversion.requests import normalize_request
from quorate.errors import NotFoundError, RequestRejectedError, make_rejection_error
from quorate.scheduling.model.addresses import is_submission_id
from quorate.scheduling.model.ulid import is_task_id

RowState = Literal["pending", "rejected", "delivered"]


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """A task or a signal. Times are Unix times in milliseconds.

    Attributes:
        id: The submission ID. It is also the idempotency key, unless the caller has chosen one.
        handler: The handler of the task. For a signal, the handler that its workflow must have, or "".
        target: The ID or address of the workflow that receives a signal, or "" for a task.
        stream: Rows with the same stream are delivered in order. It is "" if the order does not matter.
        body: The request as JSON.
        size_bytes: The size of `body`.
        created_ms: When the application made the call.
        state: A delivered row is deleted, unless only the row can tell which task the ID stands for.
        due_ms: When a pending row may be claimed, or when a delivered one is deleted.
        claim: The token of the round that is sending the row, or "".
        sent_ms: The earliest time at which the cluster may have accepted the row, or 0 if it certainly has not.
        attempts: The number of failed deliveries.
        task: The ID of the task, once the row is delivered.
        error: The latest problem as JSON (RFC 9457).
    """

    id: str
    handler: str
    target: str = ""
    stream: str = ""
    body: str
    size_bytes: int
    created_ms: int
    state: RowState = "pending"
    due_ms: int = 0
    claim: str = ""
    sent_ms: int = 0
    attempts: int = 0
    task: str = ""
    error: str = ""

    def __repr__(self) -> str:
        return f"<{self.state} submission {self.id}>"  # Error trackers record local variables.

    def to_error(self) -> RequestRejectedError:
        """Return the latest problem of a pending or rejected row that has one."""
        problem = msgspec.json.decode(self.error)
        return make_rejection_error(problem["status"], problem)


class _Signal(msgspec.Struct):
    name: SignalName
    key: Key


def build_task_row(submission_id: str, request: Mapping[str, Any], now_ms: int) -> Row:
    """Return the row of a task request, whose idempotency key the caller has already set.

    Raise `TypeError` or `ValueError` if the request is invalid.
    """
    handler = str(request.get("handler"))
    body = _encode(handler, normalize_request(request), TaskRequest)
    unique_key = request.get("unique_key")
    if "signal" in request and unique_key is None:
        raise ValueError(f"{handler}: a signal with start needs the `unique_key` option, which identifies the workflow")
    # Submissions with the same unique key affect the same task, so they must be delivered in order.
    stream = "" if unique_key is None else name_stream(namespace_of(request), handler, unique_key)
    return Row(
        id=submission_id, handler=handler, stream=stream, body=body.decode(), size_bytes=len(body), created_ms=now_ms
    )


def build_signal_row(
    submission_id: str, target: str, handler: str, stream: str, request: Mapping[str, Any], now_ms: int
) -> Row:
    """Return the row of a signal. `request` has its `name`, `value` and `key`.

    `target` is the ID or address of the receiving workflow, and `handler` is the handler that it must have, or "".
    Without a `stream`, the signal stays in order with the others for `target`. Raise `NotFoundError` if `target` cannot
    name a task.
    """
    if not (is_task_id(target) or is_submission_id(target) or isinstance(target, AddressText)):
        detail = f"{target!r:.80} is not a task ID"
        raise NotFoundError(404, {"type": "urn:quorate:problem:not_found", "field": "id", "detail": detail})
    body = _encode(f"the signal {request['name']!r}", request, _Signal)
    return Row(
        id=submission_id,
        handler=handler,
        target=str(target),
        stream=stream or name_stream(target),
        body=body.decode(),
        size_bytes=len(body),
        created_ms=now_ms,
    )


def _encode(subject: str, request: Mapping[str, Any], schema: type[msgspec.Struct]) -> bytes:
    """Encode a request and validate it now, because the caller is gone by the time that the cluster sees it."""
    try:
        body = encode_json(request)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise ConversionError(f"{subject} cannot be sent as JSON: {error}") from error
    try:
        msgspec.json.decode(body, type=schema)
    except msgspec.ValidationError as error:
        raise ValueError(f"{subject} has an invalid option: {error}") from None
    return body


def name_stream(*parts: str) -> str:
    """Return a stream name of fixed length. Rows with the same `parts` are delivered in order."""
    return blake2b("\0".join(parts).encode(), digest_size=16).hexdigest()
