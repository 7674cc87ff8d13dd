"""Streaming submission for `POST /v1/tasks`: one task per request line and one result per response line, in order.

Lines are submitted in batches as they arrive. A rejected batch is resubmitted line by line, so that each line gets its
own result. A line can depend on the `ref` of an earlier line. In a sharded cluster, the lines of each batch that
belong to other shards are forwarded to them.

With `Prefer: wait`, the response continues with each task of this shard as it finishes. It ends early if a line was
rejected, so that the client can retry that line at once, or if the peer has no capacity for more waiters.

Invariant: memory use is bounded by one batch plus the response buffer.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import repeat
from typing import Final

from aiohttp import web

from quorate.api.endpoint import NDJSON
from quorate.api.tasks import SHORT_STREAM_BYTES, AcceptedLineInfo, RejectedLineInfo, TaskRequest
from quorate.consensus.protocol.commands import Done, Outcome, Refused, Unknown
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field, no_quorum, problem_from_outcome, too_large
from quorate.node.admission.tasks import SubmissionContext, admit_task
from quorate.node.http.audit import find_audited_starts, log_audit_event
from quorate.node.http.cross_shard.streams import StreamPart, forward_lines
from quorate.node.http.overload import BYTES_PER_WORK
from quorate.node.http.request import HttpRequest
from quorate.node.http.serialization import copy_fields, encode
from quorate.node.http.service import HttpService
from quorate.node.http.tasks.large_values import admit_task_blobs, may_have_blobs
from quorate.node.http.tasks.signal_admission import admit_start_signals
from quorate.node.http.tasks.validation import find_invalid_tasks, refresh_configs, wait_for_registrations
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


@dataclass(repr=False)
class _InputLine:
    """A line of the request. The later stages skip it once it has a `problem`."""

    number: int
    text: bytes
    body: TaskRequest = field(init=False)
    task: NewTask = field(init=False)
    task_id: TaskId | None = None
    problem: ProblemError | None = None
    relayed: bytes = b""
    """The response line from another shard."""


def _valid(lines: Sequence[_InputLine]) -> list[_InputLine]:
    return [line for line in lines if line.problem is None]


async def post_stream(service: HttpService, request: HttpRequest, context: SubmissionContext) -> web.StreamResponse:
    timeout_s = request.timeout_s()
    key = request.idempotency_key()
    wait_s = request.result_wait_s()
    size_bytes = request.raw.content_length
    is_short = size_bytes is not None and size_bytes <= min(SHORT_STREAM_BYTES, service.settings.limits.request_bytes)
    stream = _SubmitStream(
        service, request, context, service.responses.stream(NDJSON), key, timeout_s, is_short, wait_s
    )
    if is_short:
        return await stream.run()
    if wait_s:
        raise invalid_field(
            "Prefer",
            f"`Prefer: wait` needs a stream with a Content-Length of at most {SHORT_STREAM_BYTES:,} bytes; pass the "
            "returned IDs to POST /v1/tasks/wait instead",
        )
    with service.reserve_task_stream():
        await request.send_continue()
        return await stream.run()


@dataclass
class _SubmitStream:
    service: HttpService
    request: HttpRequest
    context: SubmissionContext
    response: web.StreamResponse
    key: str
    timeout_s: float
    is_short: bool
    wait_s: float
    _refs: dict[str, TaskId] = field(default_factory=dict)
    _line_number: int = 0
    _index: int = 0
    _original_numbers: Iterator[int] | None = None
    """In a forwarded stream, the numbers that the remaining lines had in the original."""

    async def run(self) -> web.StreamResponse:
        awaited: dict[TaskId, None] = {}
        should_wait = self.wait_s > 0
        try:
            async for texts in self._read_batches():
                if lines := await self._submit_texts(self._without_header(texts)):
                    await self._write(lines)
                if should_wait := should_wait and not any(line.problem for line in lines):
                    awaited.update({line.task_id: None for line in lines if line.task_id})
        except ProblemError as problem:
            # Once the response has started, the problem can only be reported as its last line.
            if not self.response.prepared:
                raise
            self.response.force_close()
            should_wait = False
            await self._write([_InputLine(self._line_number + 1, b"", problem=problem)])
        await self._start()
        if should_wait and awaited:
            results = TaskWaitStream(self.service, self.request, self.response, has_args=False)
            with suppress(ProblemError), self.service.waiters.reserve(len(awaited)):
                return await results.run(list(awaited), {}, self.request.clamp_wait_s(self.wait_s))
        await self.response.write_eof()
        return self.response

    def _without_header(self, texts: Sequence[bytes]) -> Sequence[bytes]:
        # A dependency on a `ref` needs no read permission, so only a peer may say which task a `ref` stands for.
        if self._original_numbers is not None or not self.request.is_from_peer:
            return texts
        part = decode(texts[0], StreamPart)
        self._original_numbers = iter(part.lines)
        self._refs.update({name: TaskId(task) for name, task in part.refs.items()})
        return texts[1:]

    async def _submit_texts(self, texts: Sequence[bytes]) -> list[_InputLine]:
        admission = self.service.admission
        # Waiting stops the stream from reading, which slows the client down without rejecting it.
        async with admission.admit_work(len(texts) + sum(map(len, texts)) // BYTES_PER_WORK, self.timeout_s / 2):
            await admission.background.enter()
            lines = [self._parse(text) for text in texts]
            by_shard = await self._group_by_shard(_valid(lines))
            local = by_shard.pop(self.service.shards.local, [])
            await self._build_tasks(local)
            await self._reject_invalid_tasks(_valid(local))
            await self._admit_blobs(_valid(local))
            await self._submit(_valid(local))
            self._audit(local)
        for shard, remote in by_shard.items():
            await self._forward(shard, remote)
        return lines

    def _audit(self, lines: Sequence[_InputLine]) -> None:
        for start in find_audited_starts([line.body for line in lines]):
            line = lines[start.position]
            status = 201 if line.problem is None else line.problem.status
            log_audit_event(start.operation, self.request.principal, line.task_id or "", status)

    async def _group_by_shard(self, lines: list[_InputLine]) -> dict[str, list[_InputLine]]:
        local = self.service.shards.local
        by_shard = dict[str, list[_InputLine]]()
        if not self.service.shards.enabled:
            return {local: lines}
        owners: dict[str, str | ProblemError] = {}
        for line in lines:
            if (namespace := line.body.namespace) not in owners:
                owners[namespace] = await self._find_owner(namespace)
            if isinstance(owner := owners[namespace], ProblemError):
                line.problem = owner
            else:
                by_shard.setdefault(owner, []).append(line)
        return by_shard

    async def _find_owner(self, namespace: str) -> str | ProblemError:
        ownership = self.service.shards.ownership
        if not self.request.caller.allows("submit", namespace):
            return ownership.local  # A local rejection reveals nothing about the shard map.
        try:
            owner = await ownership.wait_for_owner(namespace, self.timeout_s)
        except ProblemError as problem:
            return problem
        return ownership.reject(namespace) if owner != ownership.local and self.request.is_forwarded else owner

    async def _forward(self, shard: str, lines: Sequence[_InputLine]) -> None:
        problem = problem_from_outcome(Unknown(f"shard {shard!r} did not report the result of this line"))
        try:
            texts = {line.number: line.text for line in lines}
            results = await forward_lines(self.service.shards.client, self.request, shard, texts, self._refs)
        except ProblemError as error:
            results = {}
            problem = error
        for line in lines:
            line.relayed, task = results.get(line.number, (b"", None))
            line.problem = None if line.relayed else problem
            if task and line.body.ref is not None and len(self._refs) < MAX_REFS:
                self._refs.setdefault(line.body.ref, task)

    async def _write(self, lines: Sequence[_InputLine]) -> None:
        data = b"\n".join(map(self._encode_result, lines)) + b"\n"
        await self._start()
        await self.response.write(data)

    async def _start(self) -> None:
        if self.response.prepared:
            return
        self.request.connection.mark_established()
        self.service.suggest_leader(self.request)
        self.response.headers.update(self.request.response_headers)
        if self._index:
            self.response.headers["Quorate-Index"] = str(self._index)
        await self.response.prepare(self.request.raw)
        if (transport := self.request.raw.transport) is not None and not self.is_short:
            transport.set_write_buffer_limits(high=RESPONSE_BUFFER_BYTES)

    async def _read_batches(self) -> AsyncIterator[list[bytes]]:
        """Yield the complete lines received so far, at most `BATCH_LINES` at a time."""
        rest = b""
        chunk = await (self.request.body() if self.is_short else self.request.next_chunk())
        while chunk:
            *lines, rest = (rest + chunk).split(b"\n")
            for start in range(0, len(lines), BATCH_LINES):
                batch = [line for line in lines[start : start + BATCH_LINES] if line.strip()]
                if batch:
                    yield batch
            if len(rest) > MAX_LINE_BYTES:
                fix = "submit that task separately, or upload its large arguments with POST /v1/blobs"
                raise too_large("", f"a line of the NDJSON request is longer than {MAX_LINE_BYTES:,} bytes; {fix}")
            chunk = b"" if self.is_short else await self.request.next_chunk()
        if rest.strip():
            yield [rest]

    def _parse(self, text: bytes) -> _InputLine:
        self._line_number = next(self._original_numbers or iter(()), self._line_number + 1)
        line = _InputLine(self._line_number, text)
        limit = self.service.settings.limits.ndjson_lines
        if line.number > limit:
            raise too_large("", f"a stream can have at most {limit:,} lines; send the rest in another request")
        try:
            line.body = decode(text, TaskRequest)
        except ProblemError as problem:
            line.problem = problem
        return line

    async def _build_tasks(self, lines: Sequence[_InputLine]) -> None:
        try:
            await refresh_configs(self.service, [line.body for line in lines], self.timeout_s)
        except ProblemError:
            for line in lines:
                line.problem = None if line.body.config is None else no_quorum()
        for line in _valid(lines):
            try:
                self._build_task(line, self.service.peer.new_id)
                if line.body.ref is not None:
                    self._register_ref(line.body.ref, line.task.id)
            except ProblemError as problem:
                line.problem = problem

    def _build_task(self, line: _InputLine, new_id: Callable[[], TaskId]) -> None:
        key = f"{self.key}/{line.number}" if self.key else ""
        line.task = admit_task(line.body, key, self.context, self._refs, new_id)

    def _register_ref(self, ref: str, task: TaskId) -> None:
        if ref in self._refs:
            raise invalid_field("ref", f"the ref {ref!r} was used in an earlier line; refs must be unique")
        if len(self._refs) >= MAX_REFS:
            detail = f"at most {MAX_REFS:,} tasks in a stream can have a `ref` name; refer to earlier tasks by ID"
            raise too_large("ref", detail)
        self._refs[ref] = task

    async def _reject_invalid_tasks(self, lines: Sequence[_InputLine]) -> None:
        bodies = [line.body for line in lines]
        if not (suspects := find_invalid_tasks(self.service, self.request.caller, bodies)):
            return
        try:
            await wait_for_registrations(self.service, self.timeout_s)
            problems = find_invalid_tasks(self.service, self.request.caller, bodies)
        except ProblemError:
            problems = dict.fromkeys(range(len(lines)), no_quorum())
        for position, problem in problems.items():
            lines[position].problem = problem
        for line in _valid([lines[position] for position in suspects]):
            try:  # The task lacks the options that its handler has declared meanwhile.
                self._build_task(line, repeat(line.task.id).__next__)
            except ProblemError as problem:
                line.problem = problem

    async def _admit_blobs(self, lines: Sequence[_InputLine]) -> None:
        for line in lines:
            if may_have_blobs(self.request, line.task):
                try:
                    await admit_task_blobs(self.service, self.request, (line.task,))
                    await admit_start_signals(self.service, self.request, (line.task,))
                except ProblemError as problem:
                    line.problem = problem
        self.request.blobs.clear()

    async def _submit(self, lines: Sequence[_InputLine]) -> None:
        if not lines:
            return
        tasks = [line.task for line in lines]
        outcome, index = await self.service.gateway.try_submit(tasks, self.timeout_s, is_awaited=self.wait_s > 0)
        if not isinstance(outcome, Refused) or outcome.reason in BATCH_WIDE_REJECTIONS or len(lines) == 1:
            self._record_outcome(lines, outcome, index)
        elif self._refs:  # A line may depend on an earlier one.
            for line in lines:
                await self._submit([line])
        else:
            await asyncio.gather(*[self._submit([line]) for line in lines])

    def _record_outcome(self, lines: Sequence[_InputLine], outcome: Outcome, index: int) -> None:
        self._index = max(self._index, index)
        if not isinstance(outcome, Done):
            for line in lines:
                line.problem = problem_from_outcome(outcome)
            return
        for line, task_id in zip(lines, outcome.value, strict=True):
            line.task_id = TaskId(task_id)
            if line.body.ref is not None:
                self._refs[line.body.ref] = line.task_id

    def _encode_result(self, line: _InputLine) -> bytes:
        if line.problem is not None:
            return encode(copy_fields(RejectedLineInfo, line.problem.to_info(), line=line.number))
        if line.task_id is None:
            return line.relayed
        found = self.service.peer.find(line.task_id)
        replayed = line.task.id != line.task_id
        return encode(AcceptedLineInfo(line.number, 201, line.task_id, found.state if found else None, replayed))
