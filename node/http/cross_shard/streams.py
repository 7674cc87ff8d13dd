"""Sends the parts of a streaming submission or of a wait for many tasks to the shards that they belong to."""

import re
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Annotated, Final

import msgspec

from quorate.api import tasks as api
from quorate.api.endpoint import JSON, NDJSON
from quorate.api.tasks import MissingTaskInfo, WaitRequest
from quorate.api.types import Ref, UlidString
from quorate.node.admission.errors import ProblemError
from quorate.node.http.request import HttpRequest
from quorate.node.http.serialization import encode
from quorate.node.http.shards.client import ShardClient, ShardRequest
from quorate.scheduling.model.task import TaskId

_POSSIBLE_REF: Final = re.compile(rb'"([\w.:-]{1,128})"')


class StreamPart(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True):
    """The first line of a forwarded streaming submission, which says where the other lines were in the original.

    Attributes:
        lines: The original number of each line, on which its idempotency key depends.
        refs: The IDs of the earlier tasks that the lines may refer to by name.
    """

    lines: list[Annotated[int, msgspec.Meta(ge=1, le=1 << 32)]]
    refs: dict[Ref, UlidString]


class LineResult(msgspec.Struct):
    """A line of the response to a forwarded submission or wait."""

    line: int = 0
    id: str = ""


async def forward_lines(
    client: ShardClient, request: HttpRequest, shard: str, texts: Mapping[int, bytes], refs: Mapping[str, TaskId]
) -> dict[int, tuple[bytes, TaskId]]:
    """Submit lines to another shard. Return the response line and the task ID, if any, for each line number."""
    body = b"\n".join(texts.values())
    names = {name.decode() for name in _POSSIBLE_REF.findall(body)} if refs else set()
    part = StreamPart(list(texts), {name: refs[name] for name in names if name in refs})
    headers = {**client.credentials(request), "Content-Type": NDJSON}
    headers |= client.assert_principal(request.principal, request.connection.client_certificate)
    headers |= {name: request.headers[name] for name in ["Idempotency-Key"] if name in request.headers}
    if trace := request.trace():
        headers["traceparent"] = trace
    outgoing = ShardRequest(
        method=api.SUBMIT.method,
        target=api.SUBMIT.path,
        headers=headers,
        body=encode(part) + b"\n" + body + b"\n",
        timeout_s=request.timeout_s(),
    )
    response = await client.send(shard, outgoing)
    results = [(line, msgspec.json.decode(line, type=LineResult)) for line in response.body.splitlines()]
    return {result.line: (line, TaskId(result.id)) for line, result in results if result.line}


async def forward_wait(
    client: ShardClient, request: HttpRequest, shard: str, ids: Sequence[TaskId], wait_s: float
) -> AsyncGenerator[list[bytes], None]:
    """Wait for tasks of another shard, and yield one response line for each, also if that shard is unreachable."""
    remaining = dict.fromkeys(ids)
    has_deadline = "Quorate-Timeout" in request.headers
    outgoing = ShardRequest(
        method=api.WAIT.method,
        target=api.WAIT.path,
        headers={**client.credentials(request), "Content-Type": JSON},
        body=encode(WaitRequest(ids=list(ids), wait=wait_s)),
        timeout_s=request.clamp_wait_s(request.timeout_s()),
        wait_s=0.0 if has_deadline else wait_s,
        has_deadline=has_deadline,
    )
    try:
        async with client.open(shard, outgoing) as stream:
            if stream.response.status >= 400:
                raise (await stream.read()).to_problem()
            rest = b""
            while chunk := await stream.next_chunk():
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    remaining.pop(TaskId(msgspec.json.decode(line, type=LineResult).id), None)
                yield lines
    except ProblemError as problem:
        if problem.status == 504:  # Waiting changes nothing, so its outcome cannot be unknown.
            problem = ProblemError(503, "shard_unreachable", f"shard {shard!r} did not respond")
        yield [encode(MissingTaskInfo(task, problem.status, problem.to_info())) for task in remaining]
