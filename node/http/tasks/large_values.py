"""Stores and checks the large values of a request, before its command is proposed.

Invariant: a blob is written or read only after the caller has been authorized for its namespace.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from quorate.conversion.blobs import find_blobs, namespace_of, size_of
from quorate.conversion.plain import has_marker
from quorate.conversion.uploads import DOCUMENT_TAG, find_documents
from quorate.node.admission.decode import count_tasks
from quorate.node.admission.documents import CheckJob, ShrinkJob, StoredValue
from quorate.node.admission.errors import ProblemError
from quorate.node.http.blob_gateway import THREAD_JOB_BYTES
from quorate.node.http.request import HttpRequest
from quorate.node.http.service import HttpService
from quorate.scheduling.model.task import NewTask

LOOP_ITEMS: Final = 50_000
"""The number of JSON items that a request may have checked on the event loop, in addition to `TASK_ITEMS` per task."""
TASK_ITEMS: Final = 32


async def read_large_body(
    service: HttpService, request: HttpRequest, namespace: str = "", *, is_optional: bool = False
) -> bytes:
    """Read a JSON body that may exceed the request limit. References replace the large values of a costly one.

    Without a `namespace`, each task in the body names its own.
    """
    limits = service.settings.limits
    allowed = request.caller.permissions.namespaces
    try:
        body = await request.json_body(is_optional=is_optional)
    except ProblemError as problem:
        if problem.kind != "too_large":
            raise
        # A unique name in place of a namespace keeps every other request from referring to the file.
        spool = await service.blobs.receive(request, service.peer.new_id(), limits.args_bytes + limits.request_bytes)
    else:
        if request.is_body_replaced or not _has_many_items(body, limits.request_tasks):
            return body
        spool = await service.blobs.write(request, service.peer.new_id(), body)
    try:
        job = ShrinkJob(spool, namespace, allowed, limits.request_bytes)
        body = await service.blobs.execute(request, job, size_of(spool))
    finally:
        service.blobs.discard(spool)
    request.replace_body(body)
    return body


def _has_many_items(body: bytes, tasks_max: int) -> bool:
    """Return whether the arguments in a body have so many items that checking them would stall the event loop."""
    if len(body) <= THREAD_JOB_BYTES:
        return False
    items = len(body) - len(body.translate(None, b",[{"))
    return items > LOOP_ITEMS and items > LOOP_ITEMS + TASK_ITEMS * min(count_tasks(body), tasks_max)


def may_have_blobs(request: HttpRequest, task: NewTask) -> bool:
    """Return False if `admit_task_blobs` certainly has nothing to do for a task."""
    return bool(request.blobs) or task.options is not None or has_marker(task.args, DOCUMENT_TAG)


async def admit_task_blobs(
    service: HttpService, request: HttpRequest, tasks: Sequence[NewTask], prefix: str = ""
) -> None:
    """Call `admit_blobs` for the arguments of tasks. `prefix` is their field path, with `{}` for the position."""
    values = [
        StoredValue(prefix.format(position) + field, stored, handler)
        for position, task in enumerate(tasks)
        if may_have_blobs(request, task)
        for field, handler, stored in _list_calls(task)
    ]
    if values:
        await admit_blobs(service, request, values)


def _list_calls(task: NewTask) -> Iterator[tuple[str, str, bytes]]:
    yield "args", task.handler, task.args
    if task.signal is not None:
        yield task.signal.value_field, "", task.signal.value
    if (options := task.options) is None:
        return
    if options.on_failure is not None:
        yield "on_failure.args", options.on_failure.handler, options.on_failure.args
    if options.partition is not None and (undo := options.partition.compensation) is not None:
        yield "partition.compensate.args", undo.handler, undo.args


async def admit_blobs(service: HttpService, request: HttpRequest, values: Sequence[StoredValue]) -> None:
    """Write the blobs that admission has taken from the values, and check the content of their documents."""
    checked = set[tuple[str, str]]()
    for value in values:
        for blob in find_blobs(value.stored):
            if (content := request.blobs.pop(blob, None)) is not None:
                if blob not in service.peer.machine.blobs.records:  # A repeated request needs no further space.
                    service.blobs.check_capacity(namespace_of(blob), len(content))
                await service.blobs.write(request, namespace_of(blob), content)
        # Many tasks may share a document, which is decoded only for the first.
        if documents := {(value.handler, blob) for blob in find_documents(value.stored)} - checked:
            request.reserve_transfer()
            for _, blob in sorted(documents):
                await _fetch_argument(service, request, value.field, blob)
            checked |= documents
            # Each value is a job of its own, so that other requests get their turn during a batch.
            job = CheckJob(value, list(service.find_signatures(value.handler)))
            await service.blobs.execute(request, job, sum(map(size_of, find_documents(value.stored))))


async def _fetch_argument(service: HttpService, request: HttpRequest, field: str, blob: str) -> None:
    try:
        await service.blobs.fetch(blob, request.timeout_s())
    except ProblemError as problem:
        if problem.status >= 500:
            raise
        raise ProblemError(400, "unknown_blob", problem.detail, field=field) from None
