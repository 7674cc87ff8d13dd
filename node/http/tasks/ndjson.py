"""Streaming submission for `POST /v1/tasks`: one task per request line and one result per response line, in order.

Lines are submitted in batches as they arrive. A rejected batch is resubmitted line by line, so that each line gets its
own result. A line can depend on the `ref` of an earlier line. In a sharded cluster, the lines of each batch that
belong to other shards are forwarded to them.

With `Prefer: wait`, the response continues with each task of this shard as it finishes. It ends early if a line was
rejected, so that the client can retry that line at once, or if the peer has no capacity for more waiters.

Invariant: memory use is bounded by one batch plus the response buffer.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
from aiohttp import web

from quorate.api.endpoint import NDJSON
from quorate.api.tasks import SHORT_STREAM_BYTES, AcceptedLineInfo, RejectedLineInfo, TaskRequest
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, no_quorum, problem_from_outcome, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_task
from quorate.node.http.overload import BYTES_PER_WORK
from quorate.node.http.request import HttpRequest
from quorate.node.http.serialization import encode
from quorate.node.http.service import HttpService
from quorate.node.http.shards.streams import StreamPart, forward_lines
from quorate.node.http.tasks.large_values import admit_task_blobs, may_have_blobs
from quorate.node.http.tasks.validation import find_invalid_tasks, refresh_configs, to_problem
from quorate.node.http.tasks.wait import TaskWaitStream
from quorate.scheduling.model.task import NewTask, TaskId

BATCH_LINES: Final = 500
MAX_LINE_BYTES: Final = 1024 * 1024
MAX_REFS: Final = 100_000
RESPONSE_BUFFER_BYTES: Final = 16 * 1024 * 1024
"""Buffer size for clients that send the whole request before reading the response."""
BATCH_WIDE_REJECTIONS: Final = frozenset(
    {
        "no_quorum",
        "overloaded",
        "stopping",
        "quarantined",
        "cluster_superseded",
        "disk_full",
        "disk_hung",
        "history_incomplete",
    }
)
"""Rejection reasons that apply to any submission, so retrying the batch's tasks one at a time would not help."""


class _InputLine(msgspec.Struct):
    number: int
    body: TaskRequest | None = None
    task: NewTask | None = None
    task_id: TaskId | None = None
    problem: ProblemError | None = None
    relayed: bytes = b""
    """The response line from another shard."""


async def post_stream(service: HttpService, request: HttpRequest, context: SubmissionContext) -> web.StreamResponse:
    timeout_s, key, wait_s = request.timeout_s(), request.idempotency_key(), request.result_wait_s()
    size_bytes = request.raw.content_length
    is_short = size_bytes is not None and size_bytes <= min(SHORT_STREAM_BYTES, service.settings.limits.request_bytes)
    stream = _SubmitStream(service, request, context, key, timeout_s, is_short=is_short)
    if is_short:
        return await stream.run(wait_s)
    if wait_s:
        raise invalid_field(
            "Prefer",
            f"`Prefer: wait` needs a stream with a Content-Length of at most {SHORT_STREAM_BYTES:,} bytes; pass the "
            "returned IDs to POST /v1/tasks/wait instead",
        )
    with service.reserve_task_stream():
        await request.send_continue()
        return await stream.run(0.0)


class _SubmitStream:
    def __init__(
        self,
        service: HttpService,
        request: HttpRequest,
        context: SubmissionContext,
        key: str,
        timeout_s: float,
        *,
        is_short: bool,
    ) -> None:
        self._is_short = is_short
        self._service = service
        self._request = request
        self._context = context
        self._key = key
        self._timeout_s = timeout_s
        self._refs: dict[str, TaskId] = {}
        self._response = web.StreamResponse(headers={**service.responses.stream_headers, "Content-Type": NDJSON})
        self._line_number = 0
        self._index = 0
        self._is_awaited = False
        self._original_numbers: Iterator[int] | None = None
        """In a forwarded stream, the numbers that the remaining lines had in the original."""

    async def run(self, wait_s: float) -> web.StreamResponse:
        self._is_awaited = wait_s > 0
        awaited = await self._submit_lines(should_wait=self._is_awaited)
        if not self._response.prepared:
            await self._start()
        if awaited:
            results = TaskWaitStream(self._service, self._request, self._response, has_args=False)
            with suppress(ProblemError), self._service.waiters.reserve(len(awaited)):
                return await results.run(awaited, {}, self._request.clamp_wait_s(wait_s))
        await self._response.write_eof()
        return self._response

    async def _submit_lines(self, *, should_wait: bool) -> list[TaskId]:
        """Submit all lines and write their results. Return the tasks for which the response should wait."""
        awaited: dict[TaskId, None] = {}
        try:
            async for texts in self._read_batches():
                if lines := await self._submit_texts(self._without_header(texts)):
                    await self._write(b"".join(map(self._encode_result, lines)))
                should_wait = should_wait and not any(line.problem for line in lines)
                if should_wait:
                    awaited.update({line.task_id: None for line in lines if line.task_id})
        except ProblemError as problem:
            # Once the response has started, the problem can only be reported as its last line.
            if not self._response.prepared:
                raise
            self._response.force_close()
            await self._write(self._encode_result(_InputLine(self._line_number + 1, problem=problem)))
            return []
        return list(awaited) if should_wait else []

    def _without_header(self, texts: Sequence[bytes]) -> Sequence[bytes]:
        # A dependency on a `ref` needs no read permission, so only a peer may say which task a `ref` stands for.
        if self._original_numbers is not None or not self._request.is_from_peer:
            return texts
        part = decode(texts[0], StreamPart)
        self._original_numbers = iter(part.lines)
        self._refs.update({name: TaskId(task) for name, task in part.refs.items()})
        return texts[1:]

    async def _submit_texts(self, texts: Sequence[bytes]) -> list[_InputLine]:
        admission = self._service.admission
        # Waiting stops the stream from reading, which slows the client down without rejecting it.
        async with admission.admit_work(len(texts) + sum(map(len, texts)) // BYTES_PER_WORK, self._timeout_s / 2):
            await admission.background.enter()
            lines = [self._parse(text) for text in texts]
            remote = await self._find_remote(lines) if self._service.shards.enabled else {}
            elsewhere = {position for positions in remote.values() for position in positions}
            local = [line for position, line in enumerate(lines) if position not in elsewhere]
            await self._refresh_configs(local)
            for line in local:
                self._build_task(line)
            await self._submit(local)
        for shard, positions in remote.items():
            await self._forward(shard, [(lines[position], texts[position]) for position in positions])
        return lines

    async def _find_remote(self, lines: Sequence[_InputLine]) -> dict[str, list[int]]:
        """Return the positions of the lines that belong to each other shard."""
        shards, remote = self._service.shards, dict[str, list[int]]()
        owners: dict[str, str | ProblemError] = {}
        for position, line in enumerate(lines):
            if line.body is None or not self._request.caller.allows("submit", line.body.namespace):
                continue
            namespace = line.body.namespace
            if namespace not in owners:
                owners[namespace] = await self._find_owner(namespace)
            owner = owners[namespace]
            if isinstance(owner, ProblemError):
                line.problem = owner
            elif owner != shards.local:
                remote.setdefault(owner, []).append(position)
        return remote

    async def _find_owner(self, namespace: str) -> str | ProblemError:
        ownership = self._service.shards.ownership
        try:
            owner = await ownership.wait_for_owner(namespace, self._timeout_s)
        except ProblemError as problem:
            return problem
        return ownership.reject(namespace) if owner != ownership.local and self._request.is_forwarded else owner

    async def _forward(self, shard: str, lines: Sequence[tuple[_InputLine, bytes]]) -> None:
        problem = problem_from_outcome(Unknown(f"shard {shard!r} did not report the result of this line"))
        try:
            texts = {line.number: text for line, text in lines}
            results = await forward_lines(self._service.shards.client, self._request, shard, texts, self._refs)
        except ProblemError as error:
            results, problem = {}, error
        for line, _ in lines:
            line.relayed, task = results.get(line.number, (b"", None))
            line.problem = None if line.relayed else problem
            if task and line.body is not None and line.body.ref is not None and len(self._refs) < MAX_REFS:
                self._refs.setdefault(line.body.ref, task)

    async def _write(self, data: bytes) -> None:
        if not self._response.prepared:
            await self._start()
        await self._response.write(data)

    async def _start(self) -> None:
        self._request.connection.mark_established()
        self._response.headers.update(self._service.submission_headers(self._request))
        if self._index:
            self._response.headers["Quorate-Index"] = str(self._index)
        await self._response.prepare(self._request.raw)
        transport = self._request.raw.transport
        if transport is not None and not self._is_short:
            transport.set_write_buffer_limits(high=RESPONSE_BUFFER_BYTES)

    async def _read_batches(self) -> AsyncIterator[list[bytes]]:
        """Yield the complete lines received so far, at most `BATCH_LINES` at a time."""
        rest = b""
        chunk = await (self._request.body() if self._is_short else self._request.next_chunk())
        while chunk:
            *lines, rest = (rest + chunk).split(b"\n")
            for start in range(0, len(lines), BATCH_LINES):
                batch = [line for line in lines[start : start + BATCH_LINES] if line.strip()]
                if batch:
                    yield batch
            if len(rest) > MAX_LINE_BYTES:
                fix = "submit that task separately, or upload its large arguments with POST /v1/blobs"
                raise too_large("", f"a line of the NDJSON request is longer than {MAX_LINE_BYTES:,} bytes; {fix}")
            chunk = b"" if self._is_short else await self._request.next_chunk()
        if rest.strip():
            yield [rest]

    def _parse(self, text: bytes) -> _InputLine:
        self._line_number = next(self._original_numbers or iter(()), self._line_number + 1)
        line = _InputLine(self._line_number)
        limit = self._service.settings.limits.ndjson_lines
        if line.number > limit:
            raise too_large("", f"a stream can have at most {limit:,} lines; send the rest in another request")
        try:
            line.body = decode(text, TaskRequest)
        except ProblemError as problem:
            line.problem = problem
        return line

    async def _refresh_configs(self, lines: Sequence[_InputLine]) -> None:
        names = [line.body.config for line in lines if line.body is not None]
        try:
            await refresh_configs(self._service, names, self._timeout_s)
        except ProblemError:
            for line in lines:
                if line.body is not None and line.body.config is not None:
                    line.problem = no_quorum()

    def _build_task(self, line: _InputLine) -> None:
        if line.body is None or line.problem is not None:
            return
        try:
            key = f"{self._key}/{line.number}" if self._key else ""
            line.task = admit_task(line.body, key, self._context, self._refs, self._service.peer.new_id)
            self._register_ref(line.body, line.task.id)
        except ProblemError as problem:
            line.task, line.problem = None, problem

    def _register_ref(self, body: TaskRequest, task: TaskId) -> None:
        if body.ref is None:
            return
        if body.ref in self._refs:
            raise invalid_field("ref", f"the ref {body.ref!r} was used in an earlier line; refs must be unique")
        if len(self._refs) >= MAX_REFS:
            raise too_large(
                "ref", f"at most {MAX_REFS:,} tasks in a stream can have a `ref` name; refer to earlier tasks by ID"
            )
        self._refs[body.ref] = task

    async def _submit(self, lines: Sequence[_InputLine]) -> None:
        await self._reject_invalid_tasks(lines)
        await self._admit_blobs(lines)
        valid_lines = [line for line in lines if line.task is not None]
        if not valid_lines:
            return
        outcome, index = await self._try_submit(valid_lines)
        if not isinstance(outcome, Refused) or outcome.reason in BATCH_WIDE_REJECTIONS or len(valid_lines) == 1:
            self._record_outcome(valid_lines, outcome, index)
        elif self._refs:  # A line may depend on an earlier one.
            for line in valid_lines:
                await self._submit_alone(line)
        else:
            await asyncio.gather(*map(self._submit_alone, valid_lines))

    async def _submit_alone(self, line: _InputLine) -> None:
        self._record_outcome([line], *await self._try_submit([line]))

    async def _admit_blobs(self, lines: Sequence[_InputLine]) -> None:
        for line in lines:
            if line.task is not None and may_have_blobs(self._request, line.task):
                try:
                    await admit_task_blobs(self._service, self._request, (line.task,))
                except ProblemError as problem:
                    line.task, line.problem = None, problem
        self._request.blobs.clear()

    async def _try_submit(self, lines: Sequence[_InputLine]) -> tuple[Outcome, int]:
        tasks = [line.task for line in lines if line.task is not None]
        return await self._service.gateway.try_submit(tasks, self._timeout_s, is_awaited=self._is_awaited)

    def _record_outcome(self, lines: Sequence[_InputLine], outcome: Outcome, index: int) -> None:
        self._index = max(self._index, index)
        if not isinstance(outcome, Done):
            for line in lines:
                line.problem = problem_from_outcome(outcome)
            return
        for line, task_id in zip(lines, outcome.value, strict=True):
            line.task_id = TaskId(task_id)
            if line.body is not None and line.body.ref is not None:
                self._refs[line.body.ref] = line.task_id

    async def _reject_invalid_tasks(self, lines: Sequence[_InputLine]) -> None:
        candidates = [line for line in lines if line.task is not None and line.body is not None]
        if not find_invalid_tasks(self._service, [line.body for line in candidates if line.body]):
            return
        try:
            await self._service.gateway.read_index(self._timeout_s)
        except ProblemError:
            for line in candidates:
                line.task, line.problem = None, no_quorum()
            return
        for invalid in find_invalid_tasks(self._service, [line.body for line in candidates if line.body]):
            candidates[invalid.position].task, candidates[invalid.position].problem = None, to_problem(invalid)

    def _encode_result(self, line: _InputLine) -> bytes:
        if line.relayed:
            return line.relayed + b"\n"
        if line.problem is not None:
            info = line.problem.to_info()
            return (
                encode(
                    RejectedLineInfo(
                        line.number, info.status, info.kind, info.title, info.detail, info.outcome, info.field
                    )
                )
                + b"\n"
            )
        assert line.task_id is not None
        found = self._service.peer.find(line.task_id)
        replayed = line.task is not None and line.task.id != line.task_id
        return (
            encode(AcceptedLineInfo(line.number, 201, line.task_id, found.state if found else None, replayed)) + b"\n"
        )
