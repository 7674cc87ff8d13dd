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
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

import msgspec
from msgspec import UNSET

from quorate.api.task_options import check_lasting_expiry, parse_options, to_delay_ms
from quorate.api.tasks import CompensationRequest, PartitionRequest, TaskRequest
from quorate.api.types import MAX_TIMEOUT_S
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
from quorate.conversion.plain import ConversionError, has_marker
from quorate.conversion.untyped import TAG_BYTES, check_tags
from quorate.node.admission.defaults import (
    TaskDefaults,
    list_overrides,
    require_config,
)
from quorate.node.admission.depth import MAX_DEPTH, encode_within_depth
from quorate.node.admission.errors import ProblemError, forbidden, invalid_field, too_large
from quorate.node.security.authorization import AccessDeniedError, Caller
from quorate.scheduling.model import hlc
from quorate.scheduling.model.configs import TaskConfigRecord, apply_config
from quorate.scheduling.model.declaration import Declaration, apply_declaration
from quorate.scheduling.model.islands import (
    EMPTY_PARTITION_RULE,
    PartitionRule,
    resolve_partition_options,
)
from quorate.scheduling.model.options import (
    Compensation,
    HandlerCall,
    InvalidOptionError,
    OwnOptions,
    PartitionOptions,
    TaskOptions,
    non_default_fields,
)
from quorate.scheduling.model.task import NewTask, StartSignal, TaskId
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
_NO_DECLARATION: Final = Declaration("-")

BlobWriter = Callable[[str, bytes], BlobId]
"""Writes a blob in a namespace."""


class SubmissionContext(msgspec.Struct, frozen=True):
    """The caller's identity and the server settings that apply to all tasks in a request."""

    caller: Caller
    trace: str
    args_bytes: int
    defaults: TaskDefaults
    region: str = ""
    """Region of the peer that received the request."""
    configs: Mapping[str, TaskConfigRecord] = {}
    """Current task configs, by name."""
    is_template: bool = False
    """Whether the task is a schedule's template. Each of its tasks gets the options that are declared at the time."""
    write_blob: BlobWriter | None = None
    """Stores a large part of the arguments. Without it, they stay inline."""
    default_queue: str = "default"
    """The queue of a task if neither its request nor its handler names one."""
    inherited_priority: int | None = None
    """The priority of the calling workflow, if there is one."""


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
        detail = f"the body's key {request.key!r} differs from the Idempotency-Key header {header_key!r}"
        raise invalid_field("key", f"{detail}; send only one of them")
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
    positions: dict[str, int] = {}
    for n, request in enumerate(tasks):
        if request.ref is not None and positions.setdefault(request.ref, n) != n:
            detail = f"the ref {request.ref!r} is used twice in this request; refs must be unique"
            raise invalid_field(f"tasks[{n}].ref", detail)
    _check_cycles(tasks, positions)
    refs = {ref: ids[n] for ref, n in positions.items()}
    keys: dict[tuple[str, str], int] = {}
    submitted = []
    for n, request in enumerate(tasks):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        key = f"{header_key}/{n + 1}" if header_key else request.key or ""
        if request.key and request.key != key:
            detail = f"the task's key {request.key!r} differs from the key {key!r} that the Idempotency-Key header"
            raise invalid_field(f"tasks[{n}].key", f"{detail} assigns to it; send either per-task keys or the header")
        if key and keys.setdefault((request.namespace, key), n) != n:
            detail = f"the idempotency key {key!r} is used twice in this request; keys must be unique"
            raise invalid_field(f"tasks[{n}].key", detail)
        try:
            submitted.append(build_task(request, ids[n], key, context, refs))
        except ProblemError as problem:
            raise problem.with_field_prefix(f"tasks[{n}]") from None
    return submitted


def _check_cycles(tasks: Sequence[TaskRequest], positions: Mapping[str, int]) -> None:
    """Reject dependency cycles among the tasks of one request.

    Dependencies given by task ID are not checked, because an existing task cannot depend on a new one.
    """
    dependent = [(n, task) for n, task in enumerate(tasks) if task.after]
    waits_for = {n: [positions[name] for name in task.after if name in positions] for n, task in dependent}
    if all(position < n for n, needed in waits_for.items() for position in needed):
        return
    if cycle := find_cycle(waits_for):
        names = " -> ".join(str(tasks[n].ref) for n in (*cycle, cycle[0]))
        raise ProblemError(400, "cycle", f"the dependencies form a cycle: {names}", field=f"tasks[{cycle[0]}].after")


def build_task(
    request: TaskRequest, task: TaskId, key: str, context: SubmissionContext, refs: Mapping[str, TaskId]
) -> NewTask:
    """Check the caller's permission and build the task with the given ID and idempotency key."""
    _check_workflow_options(request, context.defaults)
    config = None if request.config is None else require_config(request, context.configs)
    has_existing = not refs.keys() >= set(request.after)
    has_key = request.unique_key is not None
    try:
        context.caller.check_submission(request.namespace, existing_dependencies=has_existing, unique_key=has_key)
    except AccessDeniedError as denial:
        raise forbidden(denial) from None
    after = _resolve_dependencies(request.after, refs) if request.after else {}
    args = _encode_args(request.args, "args", after, request.namespace, context)
    defaults = context.defaults
    declared = defaults.declaration(request.handler) or _NO_DECLARATION
    queue = (declared.queue or context.default_queue) if request.queue is UNSET else request.queue
    own_priority = declared.priority if request.priority is UNSET else request.priority
    default_timeout_ms = defaults.cluster.timeout_ms if declared.timeout_ms is None else declared.timeout_ms
    timeout_ms = default_timeout_ms if request.timeout is None else round(request.timeout * 1000)
    if request.timeout and not timeout_ms:
        expected = f"0 for no timeout, or 0.001 to {MAX_TIMEOUT_S} seconds"
        raise invalid_field("timeout", f"invalid timeout: got {request.timeout:g}; expected {expected}")
    partition = _build_partition_options(request, task, context, declared, queue)
    is_immediate = request.not_before is None or request.not_before < hlc.EPOCH + timedelta(milliseconds=1)
    not_before_ms = 0 if is_immediate else to_epoch_ms(request.not_before, "not_before")
    deadline_ms = to_epoch_ms(request.deadline, "deadline") if isinstance(request.deadline, datetime) else 0
    if not_before_ms and request.delay:
        raise invalid_field("delay", "`delay` and `not_before` both set the start time; remove one of them")
    own_options: OwnOptions = () if queue == (declared.queue or "default") else ("queue",)
    if request.retry is not None and request.retry != declared.retry:
        own_options += ("retry",)
    if timeout_ms != default_timeout_ms:
        own_options += ("timeout",)
    new_task = NewTask(
        id=task,
        handler=request.handler,
        args=args,
        namespace=request.namespace,
        queue=queue,
        priority=(context.inherited_priority or 0) if own_priority is None else own_priority,
        inherits_priority=own_priority is None and context.inherited_priority is not None,
        key=key,
        digest=context.caller.bind_digest(compute_digest(request, not_before_ms, deadline_ms)) if key else b"",
        held=request.held,
        not_before_ms=not_before_ms,
        deadline_ms=deadline_ms,
        timeout_ms=timeout_ms,
        after=tuple(after.values()),
        run_after_failure=request.on_dependency_failure == "run",
        retry=request.retry or declared.retry or defaults.namespace_retry(request.namespace) or defaults.cluster.retry,
        labels=request.labels or None,
        principal=context.caller.principal,
        trace=request.traceparent or context.trace,
        options=_build_options(request, context, partition, declared.options, config),
        deadline_in_ms=to_delay_ms(request.deadline) if isinstance(request.deadline, int | float) else 0,
        delay_ms=round(max(request.delay, 0) * 1000),
        dependency_scope=context.caller.dependency_scope if after else None,
        signal=_build_signal(request, key, context) if request.signal or request.update else None,
        own_options=own_options,
    )
    if config is not None:
        new_task = apply_config(new_task, config, list_overrides(request))
    return new_task if context.is_template else apply_declaration(new_task, declared)


def _build_signal(request: TaskRequest, key: str, context: SubmissionContext) -> StartSignal:
    field, given = ("signal", request.signal) if request.update is None else ("update", request.update)
    assert given is not None
    if request.signal and request.update:
        raise invalid_field("update", "a request can have a `signal` or an `update`; remove one of them")
    if request.unique_key is None:
        raise invalid_field("unique_key", f"`{field}` needs a `unique_key` that identifies the workflow")
    if request.update and not key:
        raise invalid_field("key", "`update` needs an idempotency key, which identifies its reply")
    for option in ("debounce", "after"):
        if getattr(request, option):
            raise invalid_field(option, f"`{option}` cannot be combined with `{field}`; let the workflow wait instead")
    declared = context.defaults.declaration(request.handler)
    if declared is not None and not declared.is_workflow:
        raise invalid_field(field, f"{request.handler!r} is not a workflow, so it cannot receive signals or updates")
    try:
        value = encode_signal(given.value, context.args_bytes, request.namespace, context.write_blob)
    except ProblemError as problem:
        raise problem.with_field_prefix(field) from None
    return StartSignal(given.name, value, is_update=request.update is not None)


def _check_workflow_options(request: TaskRequest, defaults: TaskDefaults) -> None:
    """Reject the options that cannot work for a workflow, and a workflow in a role that only a task can fill."""
    if defaults.is_workflow(request.handler):
        for field in ("retry", "partition"):
            if getattr(request, field) is not None:
                detail = f"{request.handler!r} is a workflow and cannot have `{field}`"
                raise invalid_field(field, f"{detail}; set it on the tasks that it calls")
    partition = request.partition
    for field, handler in (
        ("on_failure.handler", request.on_failure and request.on_failure.handler),
        ("partition.merge", partition and partition.merge),
        ("partition.compensate.handler", partition and partition.compensate and partition.compensate.handler),
    ):
        if handler and defaults.is_workflow(handler):
            raise invalid_field(field, f"{handler!r} is a workflow; expected a task, which can submit the workflow")


def _build_partition_options(
    request: TaskRequest, task: TaskId, context: SubmissionContext, declared: Declaration, queue: str
) -> PartitionOptions | None:
    """Resolve how the task behaves in a minority partition. Return None for the default behaviour."""
    inherited = (declared.partition, context.defaults.cluster.queues.get(queue, EMPTY_PARTITION_RULE))
    if request.partition is None and inherited == (EMPTY_PARTITION_RULE, EMPTY_PARTITION_RULE):
        return None
    given = request.partition or PartitionRequest()
    rule = PartitionRule(given.on_partition, given.island, given.on_conflict, given.merge)
    compensation = None if given.compensate is None else _build_compensation(request, given.compensate, task, context)
    try:
        options = resolve_partition_options(rule, inherited, compensation, idempotent=declared.idempotent)
    except InvalidOptionError as error:
        raise invalid_field(f"partition.{error.field}", str(error)) from None
    if compensation is not None and (options is None or not (options.run or options.on_conflict == "compensate")):
        detail = "the compensation would never run; also set `island: run` or `on_conflict: compensate`"
        raise invalid_field("partition.compensate", detail)
    return options


def _build_options(
    request: TaskRequest,
    context: SubmissionContext,
    partition: PartitionOptions | None,
    declared: TaskOptions | None,
    config: TaskConfigRecord | None,
) -> TaskOptions | None:
    """Build the task's rarely used options. Return None if the request sets none of them, to save memory."""
    try:
        if context.is_template:
            check_lasting_expiry(request)
        fields = parse_options(request)
    except InvalidOptionError as error:
        raise invalid_field(error.field, str(error)) from None
    if declared is not None and declared.throttle and fields.get("throttle") not in (None, declared.throttle):
        detail = f"handler {request.handler!r} declares a throttle, which a task cannot replace; remove `throttle`"
        raise invalid_field("throttle", detail)
    if (request.strategy or (config and config.config.strategy) or (declared and declared.strategy)) == GEOGRAPHIC:
        fields["origin"] = context.region
    if isinstance(request.expires, datetime):
        fields["expires_at_ms"] = to_epoch_ms(request.expires, "expires")
    if partition is not None:
        fields["partition"] = partition
    if (call := request.on_failure) is not None:
        # A failure handler may run after a dependency has failed, so it cannot refer to results.
        args = _encode_args(call.args, "on_failure.args", {}, request.namespace, context)
        fields["on_failure"] = HandlerCall(call.handler, args)
    return TaskOptions(**fields) if fields else None


def to_epoch_ms(timestamp: datetime | None, field: str) -> int:
    """Convert a timestamp to Unix milliseconds, or None to 0. Raise `ProblemError` if it is out of range."""
    if timestamp is None:
        return 0
    at_ms = round((timestamp - hlc.EPOCH).total_seconds() * 1000)
    if at_ms <= 0:
        raise invalid_field(field, f"got {timestamp.isoformat()}; expected a time after 1970-01-01T00:00:00Z")
    if at_ms > MAX_MS:
        raise invalid_field(field, f"got {timestamp.isoformat()}; expected a time before {hlc.format_rfc3339(MAX_MS)}")
    return at_ms


def _resolve_dependencies(names: Sequence[str], refs: Mapping[str, TaskId]) -> dict[str, TaskId]:
    """Return the ID of each dependency, by the name under which it is listed."""
    names_by_id: dict[TaskId, str] = {}
    for n, name in enumerate(names):
        if name not in refs and not is_task_id(name):
            detail = f"the dependency {name!r} is neither a task ID nor the `ref` name of a task in this request"
            raise invalid_field(f"after[{n}]", detail)
        if (task := refs.get(name, TaskId(name))) in names_by_id:
            raise invalid_field(f"after[{n}]", f"the dependency {name!r} is listed twice; remove the duplicate")
        names_by_id[task] = name
    return {name: task for task, name in names_by_id.items()}


def _build_compensation(
    request: TaskRequest, undo: CompensationRequest, task: TaskId, context: SubmissionContext
) -> Compensation:
    """Build the handler call that undoes the task. Its arguments can refer to the task's result."""
    given = _default_results_to_null(request.args if undo.args is None else undo.args, MAX_DEPTH)
    args = _encode_args(given, "partition.compensate.args", {request.ref or "self": task}, request.namespace, context)
    timeout_ms = context.defaults.cluster.timeout_ms if undo.timeout is None else round(undo.timeout * 1000)
    return Compensation(undo.handler, args, undo.retries, timeout_ms, request.queue or "default")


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
    args: Any, field: str, after: Mapping[str, TaskId], namespace: str, context: SubmissionContext
) -> bytes:
    """Return the stored form of a task's arguments, with task IDs for the task names in `$result` references.

    A reference may name only a task in `after`, which has the ID of each dependency by its name.
    """
    encoded = encode_within_depth(args, field)
    if has_tags := has_marker(encoded, TAG_BYTES):
        check_argument_tags(args, field)
    if has_marker(encoded, RESULT_BYTES):
        args = _resolve_result_refs(args, field, after)
        encoded = _encode(args)
    if len(encoded) <= min(INLINE_BYTES, context.args_bytes) and not has_tags:
        return encoded
    return _store_value(args, encoded, field, context.args_bytes, namespace, context.write_blob)


def encode_signal(value: Any, limit_bytes: int, namespace: str = "", write_blob: BlobWriter | None = None) -> bytes:
    """Return the stored form of a signal's value. It has the limits of arguments, but no `$result` references."""
    encoded = encode_within_depth(value, "value")
    if has_marker(encoded, TAG_BYTES):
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


def _resolve_result_refs(value: Any, field: str, after: Mapping[str, TaskId]) -> Any:
    """Recursively replace the task names in `$result` objects with IDs. The caller must limit the nesting depth."""
    if isinstance(value, list):
        return [_resolve_result_refs(item, f"{field}[{n}]", after) for n, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if RESULT not in value:
        return {name: _resolve_result_refs(item, f"{field}.{name}", after) for name, item in value.items()}
    name = value[RESULT]
    path = value.get("path", "")
    if not isinstance(name, str):
        detail = "`$result` must be a string that identifies a task by its ID or its `ref` name"
        raise invalid_field(f"{field}.{RESULT}", detail)
    if name not in after:
        advice = "add it to `after` (in data, write the key as `$$result`)"
        detail = f"the result of {name!r} is used, but that task is not a dependency; {advice}"
        raise invalid_field(f"{field}.{RESULT}", detail)
    if not isinstance(path, str) or len(path) > MAX_PATH or ("path" in value and not all(path.split("."))):
        expected = f"a dotted path such as a.b, of at most {MAX_PATH} characters"
        raise invalid_field(f"{field}.path", f"`path` selects part of a task's result; expected {expected}")
    if extra := value.keys() - {RESULT, "path", "or"}:
        detail = f"a {RESULT} reference supports only the additional fields `path` and `or`"
        raise invalid_field(f"{field}.{min(extra)}", detail)
    return {**value, RESULT: after[name]}


def compute_digest(request: TaskRequest, not_before_ms: int, deadline_ms: int) -> bytes:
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
