"""What was asked beyond the plain, as it stands in the log.

Law: a plain task has no terms at all, and finding that out costs a look at a few fields.

From what was asked to what stands in the log: refs become ids, times become numbers, contents get their digest.

Law: a function of the request, except for `new_id`. A `NewTask` leaves here complete and valid, or a `Problem`
names the field; nothing later looks at the request.
"""

import asyncio
import hashlib
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Any, Final

import msgspec
from msgspec import UNSET

from quorate.node.admission.decode import MAX_DEPTH, check_depth
from quorate.node.admission.defaults import (
    NO_DEFAULTS,
    EffectiveOptions,
    TaskDefaults,
    apply_config,
    apply_defaults,
    require_config,
)
from quorate.node.admission.errors import ProblemError, invalid_field, too_large
from quorate.node.security.authorization import UNRESTRICTED, Permissions
from quorate.node.wire.failing_model import FailureHandlerRequest
from quorate.node.wire.model import TaskRequest
from quorate.node.wire.placing_model import parse_constraint_field, parse_resources
from quorate.scheduling.model import hlc
from quorate.scheduling.model.configs import TaskConfigRecord, attach_config
from quorate.scheduling.model.islands import (
    EMPTY_ISLAND_RULE,
    InvalidIslandRuleError,
    IslandRule,
    resolve_island_options,
)
from quorate.scheduling.model.options import Compensation, HandlerCall, IslandOptions, TaskOptions, Throttle
from quorate.scheduling.model.task import NewTask, TaskId
from quorate.scheduling.model.types import MAX_MS
from quorate.scheduling.model.ulid import is_task_id
from quorate.scheduling.placement.strategies import GEOGRAPHIC
from quorate.scheduling.policy.graph import find_cycle, result_names

OptionFields = dict[str, Any]
"""Of `Terms`, by name."""


def _collect_options(asked: TaskRequest, region: str) -> OptionFields:
    """Those that were asked. `region`: of the peer that takes the task in. Raises Problem."""
    fields: OptionFields = {}
    for part in _OPTION_BUILDERS:
        part(asked, region, fields)
    return fields


def _add_placement(asked: TaskRequest, region: str, fields: OptionFields) -> None:
    if asked.requires and (amounts := parse_resources(asked.requires)):
        fields["requires"] = amounts
    if asked.where:
        fields["where"] = parse_constraint_field("where", asked.where)
    if asked.prefer:
        fields["prefer"] = parse_constraint_field("prefer", asked.prefer)
    if asked.strategy:
        fields["strategy"] = asked.strategy
        if asked.strategy == GEOGRAPHIC:
            fields["origin"] = region


def _add_throttle(asked: TaskRequest, _region: str, fields: OptionFields) -> None:
    throttle = asked.throttle
    if throttle is None:
        return
    if throttle.running is None and throttle.starts is None:
        raise invalid_field("throttle", "it limits nothing; give `running`, or `starts` and `per`")
    if (throttle.starts is None) != (throttle.per is None):
        raise invalid_field("throttle.per", "`starts` and `per` belong together: so many starts in so many seconds")
    per_ms = round((throttle.per or 0) * 1000)
    fields["throttle"] = Throttle(throttle.key, throttle.running or 0, throttle.starts or 0, per_ms)


def _add_time_limits(asked: TaskRequest, _region: str, fields: OptionFields) -> None:
    if asked.at_deadline != "nothing":
        if asked.deadline is None:
            raise invalid_field("at_deadline", f"got {asked.at_deadline!r} without a deadline; say `deadline` as well")
        fields["at_deadline"] = asked.at_deadline
    if asked.total_timeout:
        fields["total_timeout_ms"] = max(1, round(asked.total_timeout * 1000))


_OPTION_BUILDERS: Final[tuple[Callable[[TaskRequest, str, OptionFields], None], ...]] = (
    _add_placement,
    _add_throttle,
    _add_time_limits,
)
"""A line for each subject."""


RESULT: Final = "$result"
RESULT_BYTES: Final = RESULT.encode()
MAX_PATH: Final = 512
YIELD_EVERY: Final = 200
"""Tasks turned into commands before the loop gets a turn again."""

_encode: Final = msgspec.json.Encoder().encode
_canonical: Final = msgspec.json.Encoder(order="sorted").encode
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class SubmissionContext(msgspec.Struct, frozen=True):
    """Who asks, and what the server adds to every task of a request."""

    principal: str
    trace: str
    attempt_timeout_ms: int
    args_bytes: int
    permissions: Permissions = UNRESTRICTED
    region: str = ""
    """Of the peer that is asked."""
    configs: Mapping[str, TaskConfigRecord] = {}
    """Those there are now, by name."""
    defaults: TaskDefaults = NO_DEFAULTS


def admit_task(
    asked: TaskRequest, header_key: str, by: SubmissionContext, refs: Mapping[str, TaskId], new_id: Callable[[], TaskId]
) -> NewTask:
    """A task on its own. `refs`: what earlier lines of the same stream were called. Raises Problem."""
    if header_key and asked.key and asked.key != header_key:
        detail = (
            f"got {asked.key!r} here and {header_key!r} in the header Idempotency-Key; send one, or the same in both"
        )
        raise invalid_field("key", detail)
    if asked.ref is not None and asked.ref in asked.after:
        raise ProblemError(400, "cycle", f"the task waits for itself: {asked.ref} -> {asked.ref}", field="after")
    return build_task(asked, new_id(), header_key or asked.key or "", by, refs)


async def admit_batch(
    tasks: Sequence[TaskRequest], header_key: str, by: SubmissionContext, new_id: Callable[[], TaskId]
) -> list[NewTask]:
    """All tasks of an atomic request; task n (from 1) is keyed `<header_key>/n`. Raises Problem."""
    ids = [new_id() for _ in tasks]
    refs = _index_refs(tasks, ids)
    _check_cycles(tasks)
    submitted = []
    for n, asked in enumerate(tasks):
        if n % YIELD_EVERY == YIELD_EVERY - 1:
            await asyncio.sleep(0)
        key = asked.key or ""
        if header_key:
            derived = f"{header_key}/{n + 1}"
            if key not in ("", derived):
                detail = f"got {key!r}, but the header Idempotency-Key makes it {derived!r}; send one of them"
                raise invalid_field(f"tasks[{n}].key", detail)
            key = derived
        try:
            submitted.append(build_task(asked, ids[n], key, by, refs))
        except ProblemError as problem:
            raise problem.with_field_prefix(f"tasks[{n}]") from None
    _check_unique_keys(submitted)
    return submitted


def _index_refs(tasks: Sequence[TaskRequest], ids: Sequence[TaskId]) -> dict[str, TaskId]:
    refs: dict[str, TaskId] = {}
    for n, asked in enumerate(tasks):
        if asked.ref is None:
            continue
        if asked.ref in refs:
            raise invalid_field(
                f"tasks[{n}].ref", f"the ref {asked.ref!r} is used twice in this request; give every task its own"
            )
        refs[asked.ref] = ids[n]
    return refs


def _check_unique_keys(tasks: Sequence[NewTask]) -> None:
    seen: dict[tuple[str, str], NewTask] = {}
    for n, task in enumerate(tasks):
        if not task.key:
            continue
        first = seen.setdefault((task.namespace, task.key), task)
        if first is not task:
            raise invalid_field(
                f"tasks[{n}].key", f"the key {task.key!r} is used twice in this request; give every task its own"
            )


def _check_cycles(tasks: Sequence[TaskRequest]) -> None:
    """Only dependencies on refs can close a circle: an id is that of a task that was there before."""
    places = {asked.ref: n for n, asked in enumerate(tasks) if asked.ref is not None}
    waits_for = {
        n: [places[name] for name in asked.after if name in places] for n, asked in enumerate(tasks) if asked.after
    }
    if all(place < n for n, needed in waits_for.items() for place in needed):
        return
    cycle = find_cycle(waits_for)
    if cycle:
        names = " -> ".join(str(tasks[n].ref) for n in (*cycle, cycle[0]))
        raise ProblemError(400, "cycle", f"these tasks wait for each other: {names}", field=f"tasks[{cycle[0]}].after")


def build_task(
    asked: TaskRequest, task: TaskId, key: str, by: SubmissionContext, refs: Mapping[str, TaskId]
) -> NewTask:
    """One task of whatever request. Raises Problem."""
    if asked.config is not None:
        return _build_with_config(asked, task, key, by, refs)
    refusal = by.permissions.denial_reason(by.principal, "submit", asked.namespace)
    if refusal:
        raise ProblemError(403, "forbidden", refusal, field="namespace")
    after = _resolve_dependencies(asked.after, refs) if asked.after else ()
    args = _encode_args(asked.args, "args", frozenset(asked.after), refs, by.args_bytes)
    left_open = apply_defaults(asked, by.defaults, by.attempt_timeout_ms)
    island = _build_island_options(asked, task, by, left_open)
    not_before_ms = to_epoch_ms(asked.not_before, "not_before")
    deadline_ms = to_epoch_ms(asked.deadline, "deadline")
    return NewTask(
        id=task,
        handler=asked.handler,
        args=args,
        namespace=asked.namespace,
        queue=left_open.queue,
        priority=left_open.priority,
        key=key,
        digest=_compute_digest(asked, not_before_ms, deadline_ms) if key else b"",
        held=asked.held,
        not_before_ms=not_before_ms,
        deadline_ms=deadline_ms,
        timeout_ms=left_open.timeout_ms,
        after=after,
        run_after_failure=asked.on_dependency_failure == "run",
        retry=left_open.retry,
        labels=asked.labels or None,
        principal=by.principal,
        trace=by.trace,
        options=_build_options(asked, by, island),
    )


def _build_with_config(
    asked: TaskRequest, task: TaskId, key: str, by: SubmissionContext, refs: Mapping[str, TaskId]
) -> NewTask:
    """One that names a configuration: with what that says, and the digest of what was asked."""
    known = require_config(str(asked.config), by.configs)
    made = attach_config(build_task(apply_config(asked, known), task, key, by, refs), known)
    if not key:
        return made
    digest = _compute_digest(asked, made.not_before_ms, made.deadline_ms)
    return msgspec.structs.replace(made, digest=digest)


def _build_island_options(
    asked: TaskRequest, task: TaskId, by: SubmissionContext, left_open: EffectiveOptions
) -> IslandOptions | None:
    """What becomes of it where no majority is reached; None: as of any plain task."""
    own = IslandRule(asked.on_partition, asked.island, asked.on_conflict, asked.merge)
    undo = build_compensation(asked, task, by, {asked.ref or "self": task})
    if own == EMPTY_ISLAND_RULE and undo is None and not left_open.islands:
        return None
    try:
        island = resolve_island_options(own, left_open.islands, undo, idempotent=left_open.idempotent)
    except InvalidIslandRuleError as rule:
        raise invalid_field(rule.field, str(rule)) from None
    if undo is not None and (island is None or not (island.run or island.on_conflict == "compensate")):
        detail = (
            "nothing would ever undo it: that is done to a step of a saga (POST /v1/groups), or where `island` is `run`"
            " or `on_conflict` is `compensate`"
        )
        raise invalid_field("compensate", detail)
    return island


def _build_options(asked: TaskRequest, by: SubmissionContext, island: IslandOptions | None) -> TaskOptions | None:
    """What goes beyond the plain; None for a plain task."""
    fields = _collect_options(asked, by.region)
    if island is not None:
        fields["island"] = island
    if asked.on_failure is not None:
        fields["on_failure"] = _build_failure_handler(asked.on_failure, by)
    return TaskOptions(**fields) if fields else None


def _build_failure_handler(asked: FailureHandlerRequest, by: SubmissionContext) -> HandlerCall:
    """It runs when there may be no results: nothing can stand for one in its arguments."""
    return HandlerCall(asked.handler, _encode_args(asked.args, "on_failure.args", frozenset(), {}, by.args_bytes))


def to_epoch_ms(moment: datetime | None, field: str) -> int:
    if moment is None:
        return 0
    at_ms = round((moment - _EPOCH).total_seconds() * 1000)
    if at_ms <= 0:
        raise invalid_field(field, f"got {moment.isoformat()}; expected a time after 1970-01-01T00:00:00Z")
    if at_ms > MAX_MS:
        raise invalid_field(field, f"got {moment.isoformat()}; expected a time before {hlc.format_rfc3339(MAX_MS)}")
    return at_ms


def _resolve_dependencies(names: Sequence[str], refs: Mapping[str, TaskId]) -> tuple[TaskId, ...]:
    after: dict[TaskId, None] = {}
    for n, name in enumerate(names):
        task = refs.get(name)
        if task is None:
            if not is_task_id(name):
                raise invalid_field(
                    f"after[{n}]", f"got {name!r}, which is neither a ref of this request nor the id of a task"
                )
            task = TaskId(name)
        if task in after:
            raise invalid_field(f"after[{n}]", f"{name!r} stands here twice; name every task once")
        after[task] = None
    return tuple(after)


def build_compensation(
    asked: TaskRequest, task: TaskId, by: SubmissionContext, refs: Mapping[str, TaskId]
) -> Compensation | None:
    """How a step of a saga is undone. `refs`: its own name and those of the other steps. Raises Problem."""
    undo = asked.compensate
    if undo is None:
        return None
    asked_args = asked.args if undo.args is None else undo.args
    args = _encode_args(
        _default_results_to_null(asked_args, MAX_DEPTH), "compensate.args", frozenset(refs), refs, by.args_bytes
    )
    names = result_names(msgspec.json.decode(args)) if RESULT_BYTES in args else []
    # A compensation that names nothing is handed the result of its step all the same (`ctx.results`).
    needs = tuple(dict.fromkeys([task, *map(TaskId, names)]))
    timeout_ms = by.attempt_timeout_ms if undo.timeout is None else round(undo.timeout * 1000)
    return Compensation(
        undo.handler, args, needs, undo.retries, timeout_ms, "default" if asked.queue is UNSET else asked.queue
    )


def _default_results_to_null(value: Any, depth: int) -> Any:
    """A step that was interrupted has no result, and is undone all the same: `null` stands there then."""
    if depth == 0:
        return value  # refused by whoever checks the depth next
    if isinstance(value, list):
        return [_default_results_to_null(item, depth - 1) for item in value]
    if not isinstance(value, dict):
        return value
    if RESULT in value:
        return {"or": None, **value}
    return {name: _default_results_to_null(item, depth - 1) for name, item in value.items()}


def _encode_args(asked: Any, field: str, after: frozenset[str], refs: Mapping[str, TaskId], limit_bytes: int) -> bytes:
    """The arguments as they stand in the log: JSON written anew, with every `$result` naming an id. `after`: what it
    may name."""
    encoded = _encode(asked)
    if len(encoded) > limit_bytes:
        raise too_large(
            field,
            f"got {len(encoded):,} bytes, expected at most {limit_bytes:,}; pass a reference to where the data is",
        )
    if encoded.count(b"[") + encoded.count(b"{") > MAX_DEPTH:  # fewer brackets cannot nest deeper
        check_depth(asked, MAX_DEPTH, field)
    if RESULT_BYTES not in encoded:
        return encoded
    filled = _encode(_resolve_result_refs(asked, field, after, refs))
    if len(filled) > limit_bytes:
        raise too_large(field, f"got {len(filled):,} bytes with ids in place of refs, expected at most {limit_bytes:,}")
    return filled


def _resolve_result_refs(value: Any, at: str, after: frozenset[str], refs: Mapping[str, TaskId]) -> Any:
    """Recursion is safe here: the depth has been checked."""
    if isinstance(value, list):
        return [_resolve_result_refs(item, f"{at}[{n}]", after, refs) for n, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if RESULT not in value:
        return {name: _resolve_result_refs(item, f"{at}.{name}", after, refs) for name, item in value.items()}
    name = value[RESULT]
    if not isinstance(name, str):
        raise invalid_field(f"{at}.{RESULT}", "expected the ref or id of a task, as a text")
    if name not in after:
        raise invalid_field(
            f"{at}.{RESULT}",
            f"{name!r} does not stand in `after`; name it there, so that its result is there when the attempt starts",
        )
    path = value.get("path", "")
    if not isinstance(path, str) or len(path) > MAX_PATH or ("path" in value and not all(path.split("."))):
        raise invalid_field(f"{at}.path", f"expected names joined by points, e.g. a.b, at most {MAX_PATH} characters")
    extra = value.keys() - {RESULT, "path", "or"}
    if extra:
        raise invalid_field(f"{at}.{min(extra)}", f"an object with {RESULT} may only have `path` and `or` beside it")
    return {**value, RESULT: refs.get(name, name)}


def _compute_digest(asked: TaskRequest, not_before_ms: int, deadline_ms: int) -> bytes:
    """blake2b-16 of the contents as asked: refs as written, defaults filled in, keys in order, without `key`."""
    contents = (
        asked.handler,
        asked.args,
        asked.namespace,
        "default" if asked.queue is UNSET else asked.queue,
        0 if asked.priority is UNSET else asked.priority,
        deadline_ms,
        not_before_ms,
        asked.timeout,
        asked.held,
        asked.after,
        asked.ref,
        asked.retry,
        asked.labels,
        asked.on_dependency_failure,
        asked.requires,
        asked.where,
        asked.prefer,
        asked.strategy,
        asked.on_failure,
        asked.at_deadline,
        asked.total_timeout,
        asked.throttle,
        asked.config,
    )
    of_cuts = (asked.on_partition, asked.island, asked.on_conflict, asked.merge, asked.compensate)
    told = _canonical((*contents, of_cuts) if any(of_cuts) else contents)
    return hashlib.blake2b(told, digest_size=16).digest()
