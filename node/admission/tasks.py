"""Converts task requests to the `NewTask` records that are written to the Raft log.

Tasks in one request can refer to each other by a name, their `ref`. This module replaces those names with task IDs,
applies defaults and hashes the request, so that reuse of an idempotency key for a different request can be detected.

Invariant: apart from new IDs, the result depends only on the arguments. Every task is complete and valid, or a
`ProblemError` names the offending field.
"""

import asyncio
import hashlib
import re
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import UNSET

from quorate.api.task_options import InvalidOptionError, parse_options
from quorate.api.tasks import CompensationRequest, FailureHandlerRequest, PartitionRequest, TaskRequest
from quorate.conversion.blobs import (
    INLINE_BYTES,
    REFERENCE,
    STORED_MAX_BYTES,
    BlobId,
    find_blobs,
    namespace_of,
    needs_blobs,
    pack,
    value_size,
)
from quorate.conversion.plain import ConversionError
from quorate.conversion.untyped import TAG_BYTES, check_tags
from quorate.node.admission.decode import MAX_DEPTH, check_depth
from quorate.node.admission.defaults import (
    NO_DEFAULTS,
    EffectiveOptions,
    TaskDefaults,
    apply_config,
    apply_defaults,
    require_config,
)
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, too_large
from quorate.node.security.authorization import AccessDeniedError, Caller
from quorate.scheduling.model import hlc
from quorate.scheduling.model.configs import TaskConfigRecord, attach_config
from quorate.scheduling.model.declaration import Declaration, apply_declaration
from quorate.scheduling.model.islands import (
    InvalidPartitionRuleError,
    PartitionRule,
    resolve_partition_options,
)
from quorate.scheduling.model.options import (
    Compensation,
    HandlerCall,
    PartitionOptions,
    TaskOptions,
    non_default_fields,
)
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.model.ulid import is_task_id
from quorate.scheduling.placement.strategies import GEOGRAPHIC
from quorate.scheduling.policy.graph import find_cycle

RESULT: Final = "$result"
RESULT_BYTES: Final = RESULT.encode()
MAX_PATH: Final = 512
YIELD_EVERY: Final = 200
"""Number of tasks to build before yielding to the event loop."""
_encode: Final = msgspec.json.Encoder().encode
_canonical: Final = msgspec.json.Encoder(order="sorted").encode
_EMPTY_REQUEST: Final = TaskRequest(handler="")
_DISPLAYED_REFERENCE: Final = re.compile(rb'(?P<start>%b)(?:,"\w+":(?:"[^"\\]*"|\w+))+\}' % REFERENCE.pattern)
"""A reference with further keys, such as the size and the link that a response adds."""
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)

BlobWriter = Callable[[str, bytes], BlobId]
"""Writes a blob in a namespace."""


class SubmissionContext(msgspec.Struct, frozen=True):
    """The caller's identity and the server settings that apply to all tasks in a request."""

    caller: Caller
    trace: str
    args_bytes: int
    region: str = ""
    """Region of the peer that received the request."""
    configs: Mapping[str, TaskConfigRecord] = {}
    """Current task configs, by name."""
    defaults: TaskDefaults = NO_DEFAULTS
    is_template: bool = False
    """Whether the task is a schedule's template. Each of its tasks gets the options that are declared at the time."""
    write_blob: BlobWriter | None = None
    """Stores a large part of the arguments. Without it, they stay inline."""


def admit_task(
    request: TaskRequest,
    header_key: str,
    context: SubmissionContext,
    refs: Mapping[str, TaskId],
    new_id: Callable[[], TaskId],
) -> NewTask:
    """Validate and build a single task.

    In a streaming submission, `refs` maps the `ref` names of the earlier tasks to their IDs.
    """
    if header_key and request.key and request.key != header_key:
        detail = (
            f"the body's key {request.key!r} differs from the Idempotency-Key header {header_key!r}; send "
            "only one of them"
        )
        raise invalid_field("key", detail)
    if request.ref is not None and request.ref in request.after:
        raise ProblemError(400, "cycle", f"the task depends on itself: {request.ref} -> {request.ref}", field="after")
    return build_task(request, new_id(), header_key or request.key or "", context, refs)


async def admit_batch(
    tasks: Sequence[TaskRequest], header_key: str, context: SubmissionContext, new_id: Callable[[], TaskId]
) -> list[NewTask]:
    """Validate and build tasks that are submitted atomically.

    If the request has an `Idempotency-Key` header, task n (counting from 1) gets the key `<header_key>/n`.
    """
    ids = [new_id() for _ in tasks]
    refs = _index_refs(tasks, ids)
    _check_cycles(tasks)
    submitted = []
    for n, request in enumerate(tasks):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        key = request.key or ""
        if header_key:
            derived = f"{header_key}/{n + 1}"
            if key not in ("", derived):
                detail = (
                    f"the task's key {key!r} differs from the key {derived!r} that the Idempotency-Key "
                    "header assigns to it; send either per-task keys or the header"
                )
                raise invalid_field(f"tasks[{n}].key", detail)
            key = derived
        try:
            submitted.append(build_task(request, ids[n], key, context, refs))
        except ProblemError as problem:
            raise problem.with_field_prefix(f"tasks[{n}]") from None
    _check_unique_keys(submitted)
    return submitted


def _index_refs(tasks: Sequence[TaskRequest], ids: Sequence[TaskId]) -> dict[str, TaskId]:
    refs: dict[str, TaskId] = {}
    for n, request in enumerate(tasks):
        if request.ref is None:
            continue
        if request.ref in refs:
            raise invalid_field(
                f"tasks[{n}].ref", f"the ref {request.ref!r} is used twice in this request; refs must be unique"
            )
        refs[request.ref] = ids[n]
    return refs


def _check_unique_keys(tasks: Sequence[NewTask]) -> None:
    seen: dict[tuple[str, str], NewTask] = {}
    for n, task in enumerate(tasks):
        if not task.key:
            continue
        first = seen.setdefault((task.namespace, task.key), task)
        if first is not task:
            raise invalid_field(
                f"tasks[{n}].key",
                f"the idempotency key {task.key!r} is used twice in this request; keys must be unique",
            )


def _check_cycles(tasks: Sequence[TaskRequest]) -> None:
    """Reject dependency cycles among the tasks of one request.

    Dependencies given by task ID are not checked, because an existing task cannot depend on a new one.
    """
    positions = {request.ref: n for n, request in enumerate(tasks) if request.ref is not None}
    waits_for = {
        n: [positions[name] for name in request.after if name in positions]
        for n, request in enumerate(tasks)
        if request.after
    }
    if all(position < n for n, needed in waits_for.items() for position in needed):
        return
    cycle = find_cycle(waits_for)
    if cycle:
        names = " -> ".join(str(tasks[n].ref) for n in (*cycle, cycle[0]))
        raise ProblemError(400, "cycle", f"the dependencies form a cycle: {names}", field=f"tasks[{cycle[0]}].after")


def build_task(
    request: TaskRequest, task: TaskId, key: str, context: SubmissionContext, refs: Mapping[str, TaskId]
) -> NewTask:
    """Check the caller's permission and build the task with the given ID and idempotency key."""
    _check_workflow_options(request, context.defaults)
    if request.config is not None:
        return _build_with_config(request, task, key, context, refs)
    try:
        context.caller.check_submission(
            request.namespace,
            existing_dependencies=bool(request.after) and any(name not in refs for name in request.after),
            unique_key=request.unique_key is not None,
        )
    except AccessDeniedError as denial:
        raise forbidden(denial) from None
    after = _resolve_dependencies(request.after, refs) if request.after else ()
    args = _encode_args(request.args, "args", frozenset(request.after), refs, request.namespace, context)
    effective = apply_defaults(request, context.defaults)
    partition = _build_partition_options(request, task, context, effective)
    not_before_ms = to_epoch_ms(request.not_before, "not_before")
    deadline_ms = to_epoch_ms(request.deadline, "deadline") if isinstance(request.deadline, datetime) else 0
    if not_before_ms and request.delay:
        raise invalid_field("delay", "`delay` and `not_before` both set the start time; remove one of them")
    new_task = NewTask(
        id=task,
        handler=request.handler,
        args=args,
        namespace=request.namespace,
        queue=effective.queue,
        priority=effective.priority,
        key=key,
        digest=context.caller.bind_digest(_compute_digest(request, not_before_ms, deadline_ms)) if key else b"",
        held=request.held,
        not_before_ms=not_before_ms,
        deadline_ms=deadline_ms,
        timeout_ms=effective.timeout_ms,
        after=after,
        run_after_failure=request.on_dependency_failure == "run",
        retry=effective.retry,
        labels=request.labels or None,
        principal=context.caller.principal,
        trace=request.traceparent or context.trace,
        options=_build_options(request, context, partition, effective.declaration),
        deadline_in_ms=round(request.deadline * 1000) if isinstance(request.deadline, int | float) else 0,
        delay_ms=round(request.delay * 1000),
        dependency_scope=context.caller.dependency_scope if after else None,
    )
    return new_task if context.is_template else apply_declaration(new_task, effective.declaration)


def _check_workflow_options(request: TaskRequest, defaults: TaskDefaults) -> None:
    """Reject the options that cannot work for a workflow, and a workflow in a role that only a task can fill."""
    if defaults.is_workflow(request.handler):
        for field in ("retry", "throttle", "partition"):
            if getattr(request, field) is not None:
                detail = (
                    f"{request.handler!r} is a workflow and cannot have `{field}`; set it on the tasks that it calls"
                )
                raise invalid_field(field, detail)
    partition = request.partition
    for field, handler in (
        ("on_failure.handler", request.on_failure and request.on_failure.handler),
        ("partition.merge", partition and partition.merge),
        ("partition.compensate.handler", partition and partition.compensate and partition.compensate.handler),
    ):
        if handler and defaults.is_workflow(handler):
            raise invalid_field(field, f"{handler!r} is a workflow; expected a task, which can submit the workflow")


def _build_with_config(
    request: TaskRequest, task: TaskId, key: str, context: SubmissionContext, refs: Mapping[str, TaskId]
) -> NewTask:
    """Build a task that takes its defaults from a task config.

    The request is hashed without those defaults, so a retry with the same idempotency key still matches after the
    config has changed.
    """
    config = require_config(str(request.config), context.configs)
    configured = apply_config(request, config, context.defaults)
    new_task = attach_config(build_task(configured, task, key, context, refs), config)
    if not key:
        return new_task
    digest = _compute_digest(request, new_task.not_before_ms, new_task.deadline_ms)
    return msgspec.structs.replace(new_task, digest=context.caller.bind_digest(digest))


def _build_partition_options(
    request: TaskRequest, task: TaskId, context: SubmissionContext, effective: EffectiveOptions
) -> PartitionOptions | None:
    """Resolve how the task behaves in a minority partition. Return None for the default behaviour."""
    if request.partition is None and not effective.partition_rules:
        return None
    given = request.partition or PartitionRequest()
    rule = PartitionRule(given.on_partition, given.island, given.on_conflict, given.merge)
    try:
        compensation = _build_compensation(request, given.compensate, task, context)
        options = resolve_partition_options(
            rule, effective.partition_rules, compensation, idempotent=effective.idempotent
        )
    except ProblemError as problem:
        raise problem.with_field_prefix("partition") from None
    except InvalidPartitionRuleError as error:
        raise invalid_field(f"partition.{error.field}", str(error)) from None
    if compensation is not None and (options is None or not (options.run or options.on_conflict == "compensate")):
        detail = "the compensation would never run; also set `island: run` or `on_conflict: compensate`"
        raise invalid_field("partition.compensate", detail)
    return options


def _build_options(
    request: TaskRequest,
    context: SubmissionContext,
    partition: PartitionOptions | None,
    declaration: Declaration | None,
) -> TaskOptions | None:
    """Build the task's rarely used options. Return None if the request sets none of them, to save memory."""
    try:
        fields = parse_options(request)
    except InvalidOptionError as error:
        raise invalid_field(error.field, str(error)) from None
    declared = None if declaration is None else declaration.options
    if (
        declared is not None
        and declared.throttle is not None
        and fields.get("throttle") not in (None, declared.throttle)
    ):
        detail = f"handler {request.handler!r} declares a throttle, which a task cannot replace; remove `throttle`"
        raise invalid_field("throttle", detail)
    if (request.strategy or (declared is not None and declared.strategy)) == GEOGRAPHIC:
        fields["origin"] = context.region
    if isinstance(request.expires, datetime):
        fields["expires_at_ms"] = to_epoch_ms(request.expires, "expires")
    if partition is not None:
        fields["partition"] = partition
    if request.on_failure is not None:
        fields["on_failure"] = _build_failure_handler(request.on_failure, request.namespace, context)
    return TaskOptions(**fields) if fields else None


def _build_failure_handler(request: FailureHandlerRequest, namespace: str, context: SubmissionContext) -> HandlerCall:
    """Build the call to the task's `on_failure` handler.

    Its arguments cannot contain `$result` references, because it may run after a dependency failed without a result.
    """
    return HandlerCall(
        request.handler, _encode_args(request.args, "on_failure.args", frozenset(), {}, namespace, context)
    )


def to_epoch_ms(timestamp: datetime | None, field: str) -> int:
    """Convert a timestamp to Unix milliseconds, or None to 0. Raise `ProblemError` if it is out of range."""
    if timestamp is None:
        return 0
    at_ms = round((timestamp - _EPOCH).total_seconds() * 1000)
    if at_ms <= 0:
        raise invalid_field(field, f"got {timestamp.isoformat()}; expected a time after 1970-01-01T00:00:00Z")
    if at_ms > MAX_MS:
        raise invalid_field(field, f"got {timestamp.isoformat()}; expected a time before {hlc.format_rfc3339(MAX_MS)}")
    return at_ms


def _resolve_dependencies(names: Sequence[str], refs: Mapping[str, TaskId]) -> tuple[TaskId, ...]:
    after: dict[TaskId, None] = {}
    for n, name in enumerate(names):
        task = refs.get(name)
        if task is None:
            if not is_task_id(name):
                raise invalid_field(
                    f"after[{n}]",
                    (f"the dependency {name!r} is neither a task ID nor the `ref` name of a task in this request"),
                )
            task = TaskId(name)
        if task in after:
            raise invalid_field(f"after[{n}]", f"the dependency {name!r} is listed twice; remove the duplicate")
        after[task] = None
    return tuple(after)


def _build_compensation(
    request: TaskRequest, compensation: CompensationRequest | None, task: TaskId, context: SubmissionContext
) -> Compensation | None:
    """Build the handler call that undoes the task, if it has one. Its arguments can refer to the task's result."""
    if compensation is None:
        return None
    refs = {request.ref or "self": task}
    raw_args = request.args if compensation.args is None else compensation.args
    args = _encode_args(
        _default_results_to_null(raw_args, MAX_DEPTH),
        "compensate.args",
        frozenset(refs),
        refs,
        request.namespace,
        context,
    )
    default_ms = context.defaults.cluster.timeout_ms
    timeout_ms = default_ms if compensation.timeout is None else round(compensation.timeout * 1000)
    return Compensation(
        compensation.handler,
        args,
        compensation.retries,
        timeout_ms,
        "default" if request.queue is UNSET else request.queue,
    )


def _default_results_to_null(value: Any, depth: int) -> Any:
    """Make the `$result` references in a compensation's arguments default to null.

    A run that was interrupted has no result, but its compensation must still be able to run.
    """
    if depth == 0:
        return value  # `_encode_args` will reject this value as too deeply nested.
    if isinstance(value, list):
        return [_default_results_to_null(item, depth - 1) for item in value]
    if not isinstance(value, dict):
        return value
    if RESULT in value:
        return {"or": None, **value}
    return {name: _default_results_to_null(item, depth - 1) for name, item in value.items()}


def _encode_args(
    args: Any, field: str, after: frozenset[str], refs: Mapping[str, TaskId], namespace: str, context: SubmissionContext
) -> bytes:
    """Return the stored form of a task's arguments, with task IDs for the task names in `$result` references.

    A reference may name only a task that is listed as a dependency in `after`.
    """
    encoded = _encode(args)
    if _count_brackets(encoded) > MAX_DEPTH:
        check_depth(args, MAX_DEPTH, field)
    if TAG_BYTES in encoded:
        check_argument_tags(args, field)
    if RESULT_BYTES in encoded:
        args = _resolve_result_refs(args, field, after, refs)
        encoded = _encode(args)
    if len(encoded) <= min(INLINE_BYTES, context.args_bytes) and TAG_BYTES not in encoded:
        return encoded
    return _store_value(args, encoded, field, context.args_bytes, namespace, context.write_blob)


def encode_signal(value: Any, limit_bytes: int, namespace: str = "", write_blob: BlobWriter | None = None) -> bytes:
    """Return the stored form of a signal's value. It has the limits of arguments, but no `$result` references."""
    check_depth(value, MAX_DEPTH, "value")
    encoded = _encode(value)
    if TAG_BYTES in encoded:
        check_argument_tags({"value": value}, "")
    return _store_value(value, encoded, "value", limit_bytes, namespace, write_blob)


def _store_value(
    data: Any, encoded: bytes, field: str, limit_bytes: int, namespace: str, write_blob: BlobWriter | None
) -> bytes:
    """Check the size and the blobs of a value, and move its large parts to new blobs."""
    subject = "the signal's value is" if field == "value" else "the task's arguments are"
    if any(namespace_of(blob) != namespace for blob in find_blobs(encoded)):
        raise invalid_field(field, f"a large value belongs to another namespace; upload it to {namespace!r}")
    if (size := value_size(encoded)) > limit_bytes:
        detail = f"got {size:,} bytes, expected at most {limit_bytes:,}; send less data or raise `limits.args_bytes`"
        raise too_large(field, f"{subject} too large: {detail}")
    if write_blob is not None and len(encoded) > INLINE_BYTES:
        encoded = _encode(pack(data, partial(write_blob, namespace), is_arguments=field != "value"))
    encoded = _DISPLAYED_REFERENCE.sub(rb"\g<start>}", encoded)
    if len(encoded) > STORED_MAX_BYTES:
        detail = f"{len(encoded):,} bytes must stay inline, but at most {STORED_MAX_BYTES:,} can; use fewer references"
        raise too_large(field, f"{subject} too large: {detail}")
    return encoded


def check_argument_tags(args: Any, field: str) -> None:
    if needs_blobs(args):
        return
    for step, value in args.items() if isinstance(args, dict) else enumerate(args):
        try:
            check_tags(value)
        except ConversionError as error:
            raise invalid_field((field + error.inside(step).path).lstrip("."), error.problem) from None


def _count_brackets(encoded: bytes) -> int:
    """Count the opening brackets in JSON, which is an upper bound on its depth."""
    # `replace` searches with memchr, which is many times as fast as `count` on long strings.
    return len(encoded) - len(encoded.replace(b"[", b"").replace(b"{", b""))


def _resolve_result_refs(value: Any, field: str, after: frozenset[str], refs: Mapping[str, TaskId]) -> Any:
    """Recursively replace the task names in `$result` objects with IDs. The caller must limit the nesting depth."""
    if isinstance(value, list):
        return [_resolve_result_refs(item, f"{field}[{n}]", after, refs) for n, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if RESULT not in value:
        return {name: _resolve_result_refs(item, f"{field}.{name}", after, refs) for name, item in value.items()}
    name = value[RESULT]
    if not isinstance(name, str):
        raise invalid_field(
            f"{field}.{RESULT}", "`$result` must be a string that identifies a task by its ID or its `ref` name"
        )
    if name not in after:
        raise invalid_field(
            f"{field}.{RESULT}",
            f"the result of {name!r} is used, but that task is not a dependency; add it to `after` (in data, "
            "write the key as `$$result`)",
        )
    path = value.get("path", "")
    if not isinstance(path, str) or len(path) > MAX_PATH or ("path" in value and not all(path.split("."))):
        raise invalid_field(
            f"{field}.path",
            (
                "`path` selects part of a task's result; expected a dotted path such as a.b, of at most "
                f"{MAX_PATH} characters"
            ),
        )
    extra = value.keys() - {RESULT, "path", "or"}
    if extra:
        raise invalid_field(
            f"{field}.{min(extra)}", f"a {RESULT} reference supports only the additional fields `path` and `or`"
        )
    return {**value, RESULT: refs.get(name, name)}


def _compute_digest(request: TaskRequest, not_before_ms: int, deadline_ms: int) -> bytes:
    """Hash the request (SHA-256, truncated to 16 bytes), to detect reuse of an idempotency key for a different request.

    The hash covers `ref` names instead of the generated task IDs, which differ on every retry. It omits the fields that
    have their default values, so a new option does not change the hashes of existing tasks.
    """
    comparable = msgspec.structs.replace(
        request,
        key=None,
        traceparent=None,
        allow_unknown_handler=False,
        queue=UNSET if request.queue == "default" else request.queue,
        priority=request.priority or UNSET,
        deadline=deadline_ms or request.deadline,
        not_before=None,
        expires=request.expires.timestamp() if isinstance(request.expires, datetime) else request.expires,
    )
    return hashlib.sha256(_canonical([non_default_fields(comparable, _EMPTY_REQUEST), not_before_ms])).digest()[:16]
