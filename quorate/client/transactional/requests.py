"""The requests with which a relay delivers rows.

Invariant: a request gives up within seconds, because the relay has other rows to send and retries this one later.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from quorate.api import tasks as tasks_api
from quorate.api.endpoint import NDJSON
from quorate.api.tasks import AcceptedLineInfo, TaskInfo
from quorate.api.workflows import SIGNAL
from quorate.client import signals
from quorate.client.blobs import load_value, send_with_blobs
from quorate.client.core import ClientCore
from quorate.client.protocol.failover import UNKNOWN_STATUSES
from quorate.client.protocol.messages import ClientRequest, ClientResponse, build_request, namespace_of
from quorate.client.protocol.responses import decode_submit_line, line_error
from quorate.client.sender import build_submission
from quorate.conversion.blobs import INLINE_BYTES
from quorate.conversion.plain import decode_exact, encode_json
from quorate.conversion.uploads import PendingBlobs
from quorate.errors import OutcomeUnknownError, QuorateError

REQUEST_TIMEOUT_S = 5.0


class Answers(NamedTuple):
    """The task ID or the error of each task, and whether an earlier attempt of the request may have been applied."""

    outcomes: Sequence[str | QuorateError]
    is_in_doubt: bool = False


async def send_tasks(core: ClientCore, requests: Sequence[Mapping[str, Any]]) -> Answers:
    """Send tasks of one namespace in one request. Only a task that is sent alone may have large arguments.

    Large arguments are uploaded as blobs, and their task is then submitted as plain JSON, so a rejection is raised. All
    other tasks are sent as NDJSON, one per line, and the rejection of a line is returned as the outcome of its task.
    """
    namespace = namespace_of(requests[0])
    lines = list(map(encode_json, requests))
    if len(lines) == 1 and len(lines[0]) > INLINE_BYTES:
        blobs = PendingBlobs()
        submission = build_submission(encode_json(blobs.pack_request(requests[0], namespace)), namespace, wait_s=0.0)
        response = await send_with_blobs(core.transport, blobs, lambda: core.transport.send(submission))
        return Answers([tasks_api.SUBMIT.decode(response.body).id])
    body = b"\n".join(lines) + b"\n"
    response = await _send(core, build_submission(body, namespace, wait_s=0.0, content_type=NDJSON))
    # A task keeps this outcome unless its response line accepts or clearly rejects it.
    outcomes: list[str | QuorateError] = [OutcomeUnknownError("the cluster did not confirm the task")] * len(lines)
    response_lines = [decode_submit_line(line) for line in response.body.split(b"\n") if line]
    for answer in filter(None, response_lines):  # An unknown kind of line is decoded as None.
        index = answer.line - 1  # The cluster numbers the lines of the request from 1.
        if isinstance(answer, AcceptedLineInfo):
            outcomes[index] = answer.id
        elif answer.status not in UNKNOWN_STATUSES:
            outcomes[index] = line_error(answer, position=None)
    return Answers(outcomes, is_in_doubt=response.follows_unanswered)


async def send_signal(core: ClientCore, task: str, signal: Mapping[str, Any]) -> None:
    """Send the signal of a row.

    A small value is sent with the short timeout of `_send`. A large one must be uploaded first, so it is sent like an
    ordinary signal, with the client's timeout.
    """
    body = encode_json({"value": signal["value"]})
    if len(body) > INLINE_BYTES:
        await signals.send_signal(core.transport, SIGNAL, task, signal, key=signal["key"])
    else:
        await _send(core, build_request(SIGNAL, (task, signal["name"]), body=body, key=signal["key"]))


async def read_task(core: ClientCore, task: str, timeout_s: float = REQUEST_TIMEOUT_S) -> TaskInfo:
    response = await _send(core, build_request(tasks_api.GET, task), timeout_s)
    return tasks_api.GET.decode(response.body)


async def has_arguments(core: ClientCore, info: TaskInfo, request: Mapping[str, Any]) -> bool:
    """Return whether a task has the handler and the arguments of a request."""
    stored = await load_value(core.transport, info.args or {}, decode_exact)
    given = request.get("args") or {}
    return bool(info.handler == request["handler"] and decode_exact(encode_json(stored)) == given)


async def _send(core: ClientCore, request: ClientRequest, timeout_s: float = REQUEST_TIMEOUT_S) -> ClientResponse:
    return await core.transport.send(request._replace(deadline=core.transport.backend.now() + timeout_s))
