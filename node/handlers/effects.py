"""Validate and buffer a handler's side effects, such as new tasks, key-value writes and barrier arrivals.

These side effects are staged: they are committed together with the handler's result, or not at all. The handler has
finished by then, so an arrival is not tied to a session that could expire.

Invariants:
- Side effects are validated like HTTP requests and checked against the permissions of the task's principal. An invalid
  one immediately raises an error that names the field.
- The ID of a staged task derives from the parent's ID, a sequence number and the cluster's secret, so a retry cannot
  create duplicates.
- A staged task inherits the parent's principal and, by default, its namespace.
"""

import itertools
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, NoReturn, ParamSpec, Protocol

import msgspec

from quorate.api.endpoint import Permission
from quorate.consensus.protocol.commands import Acquire, AppendJournal
from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, GetValue, RpcRequest, RpcResponse
from quorate.conversion.blobs import INLINE_BYTES, PART_MIN_BYTES, pack
from quorate.conversion.converter import join_arguments
from quorate.conversion.plain import ConversionError, require_plain
from quorate.conversion.references import HasOutput
from quorate.conversion.requests import encode_untyped_arguments, normalize_request
from quorate.conversion.untyped import encode_untyped
from quorate.errors import QuorateError
from quorate.node.handlers.values import ValueStore
from quorate.node.security.authorization import AccessDeniedError, Permissions, identify_task
from quorate.scheduling.model import ulid
from quorate.scheduling.model.declaration import ClusterDefaults
from quorate.scheduling.model.effects import (
    KEY_DESCRIPTION,
    KEY_PATTERN,
    Checkpoint,
    CustomEvent,
    DeleteValue,
    Effect,
    IncrementValue,
    PutValue,
    StagedArrival,
    StagedRelease,
    checksum_of,
)
from quorate.scheduling.model.hooks import Hook, apply_submit_middleware
from quorate.scheduling.model.task import Attempt, NewTask, TaskId, unique_key_of
from quorate.scheduling.model.types import MAX_TOKEN

P = ParamSpec("P")

STAGED_MAX = 10_000
"""Maximum number of side effects that one attempt can stage. It matches the default task limit of an HTTP request."""
STAGED_MAX_BYTES = 4 * 1024 * 1024
"""Maximum encoded size of the side effects of one attempt. It matches the default size limit of an HTTP request."""
EVENTS_MAX = 16
"""Maximum number of custom events that a handler can emit in one attempt. A task's timeline retains 64 events."""
EVENT_MAX_BYTES = 1_024
IDENTIFIER_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
IDENTIFIER_DESCRIPTION = "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"

NO_DEFAULTS = DefaultsReply(None, None, None)
"""Empty task defaults, used when a handler submits a task and its peer does not answer the request for defaults.

This is harmless, because an unresponsive peer cannot commit the new task either.
"""


class StagedHandle(HasOutput[Any]):
    """A reference to a staged task, which is created when the submitting attempt succeeds.

    Pass it to other staged tasks, as an argument or in `after`. Because the task does not exist yet, the methods of
    `Handle` that wait for it, read it or cancel it raise `RuntimeError`.

    Attributes:
        id: The ID that the task will have. If the task repeats an idempotency key or a unique key, it is not created,
            and other staged tasks that list this ID in `after` depend on the existing task instead.
    """

    __slots__ = ()

    def __init__(self, task: TaskId) -> None:
        self.id = task

    def _reject(self, *_args: Any, **_kwargs: Any) -> NoReturn:
        raise RuntimeError(
            f"cannot wait for task {self.id}, read it or cancel it, because a task that a handler submits exists only "
            "after this handler returns; declare the handler with @quorate.workflow and wait in its body, or pass the "
            "handle as an argument to another task, which receives the result"
        )

    result = exception = done = info = placement = cancel = future = _reject
    state = key = _future = property(_reject)  # `gather` and `as_completed` start by reading `_future`.

    def __repr__(self) -> str:
        return f"<staged task {self.id}>"


class StagingSettings(msgspec.Struct, frozen=True):
    """The limits and defaults from the cluster file that apply to the tasks and writes that a handler stages."""

    limits: LimitsConfig = LimitsConfig()
    task_defaults: ClusterDefaults = ClusterDefaults()
    principals: dict[str, Permissions] = {}


DEFAULT_STAGING = StagingSettings()


class InvalidEffectError(QuorateError, ValueError):
    """A `Context` method received an argument that is invalid, too large or not permitted.

    Attributes:
        field: Name of the offending argument or task field.
    """

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"{field}: {problem}" if field else problem)
        self.field = field


class TaskRequestBuilder(Protocol[P]):
    """A `@quorate.task` function, or the result of calling its `options` method."""

    def request(self, /, *args: P.args, **kwargs: P.kwargs) -> dict[str, Any]: ...


class EffectBuffer:
    """Buffers the side effects of one attempt, such as new tasks and key-value writes, until its result is committed.

    A call with invalid arguments raises InvalidEffectError and leaves the buffer unchanged.
    """

    def __init__(
        self,
        attempt: Attempt,
        settings: StagingSettings,
        call_peer: Callable[[GetDefaults], RpcResponse],
        middleware: Sequence[Hook],
        values: ValueStore,
    ) -> None:
        self.tasks: list[NewTask] = []
        self.effects: list[Effect] = []
        self.trace = attempt.trace
        """The `traceparent` of the tasks that do not set their own."""
        self._attempt = attempt
        self._settings = settings
        self._call_peer = call_peer
        self._middleware = middleware
        self._values = values
        self._defaults_cache: dict[GetDefaults, DefaultsReply] = {}
        self._caller = identify_task(settings.principals, attempt.principal, attempt.namespace)
        self._task_ids: dict[str, TaskId] = {}
        self.size_bytes = 0
        self._events = 0
        # A failure handler commits its tasks, but a manual retry can run the task again, so each needs its own IDs.
        self._sequence = itertools.count(0 if attempt.failure is None else attempt.attempt << 32)

    def add(self, handler: str | TaskRequestBuilder[...], args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskId:
        """Buffer a new task and return its ID."""
        return self.add_request(build_request(handler, args, kwargs))

    def add_request(self, request: dict[str, Any], task_id: TaskId | None = None) -> TaskId:
        """Buffer a new task, by default with the next ID of the attempt, and return its ID."""
        if not self._middleware:
            return self._add_request(request, task_id)
        with apply_submit_middleware(self._middleware, [request]) as (modified,):
            return self._add_request(modified, task_id)

    def take_tasks(self) -> list[NewTask]:
        """Remove and return the tasks, which a workflow submits before its attempt ends."""
        tasks, self.tasks, self._task_ids, self.size_bytes = self.tasks, [], {}, 0
        return tasks

    def _add_request(self, request: dict[str, Any], task_id: TaskId | None) -> TaskId:
        self._check_count("tasks")
        body = self._encode_request(request)
        task = self._build_task(body, self._next_id if task_id is None else lambda: task_id)
        self._reserve_bytes("tasks", len(msgspec.msgpack.encode(task)))
        self.tasks.append(task)
        self._task_ids[task.id] = task.id
        return task.id

    def _encode_request(self, request: dict[str, Any]) -> bytes:
        """Encode a task as an HTTP request body, with its large arguments in blobs."""
        try:
            body = {"namespace": self._attempt.namespace, **normalize_request(request)}
            if body.get("args") and IDENTIFIER_PATTERN.fullmatch(str(body["namespace"])):
                # As the buffer fills, smaller arguments move out of it too.
                inline_bytes = INLINE_BYTES if self.size_bytes < STAGED_MAX_BYTES // 2 else PART_MIN_BYTES
                write = partial(self._values.files.write, body["namespace"])
                body["args"] = pack(body["args"], write, is_arguments=True, inline_bytes=inline_bytes)
            return msgspec.json.encode(body)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise InvalidEffectError("args", f"the task is not JSON-serializable: {error}") from error

    def put(self, namespace: str, key: str, value: Any, expect: int | None) -> None:
        encoded = encode_json("value", value, self._settings.limits.kv_value_bytes)
        self._stage_write(PutValue(namespace, key, encoded, expect), len(encoded))

    def delete(self, namespace: str, key: str, expect: int | None) -> None:
        self._stage_write(DeleteValue(namespace, key, expect), 0)

    def _stage_write(self, change: PutValue | DeleteValue, size: int) -> None:
        check_key(change.key)
        check_identifier("namespace", change.namespace)
        check_version(change.expect)
        self.check_permission("submit", change.namespace)
        self._stage(change, "values", size + len(change.key))

    def checkpoint(self, state: Any) -> None:
        """Set the checkpoint to commit with the handler's result, replacing any that was set earlier."""
        checkpoint = self.build_checkpoint(state)
        self._stage(checkpoint, "state", len(checkpoint.state))

    def build_checkpoint(self, state: Any) -> Checkpoint:
        limit = self._settings.limits.checkpoint_bytes
        try:
            encoded, size = self._values.dump(require_plain("state", state, encode_untyped), limit)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise InvalidEffectError("state", f"the value is not JSON-serializable: {error}") from error
        if size > limit:
            problem = f"the value is too large: got {size:,} bytes, expected at most {limit:,}"
            raise InvalidEffectError("state", f"{problem}; save less data or raise `limits.checkpoint_bytes`")
        return Checkpoint(encoded, checksum_of(encoded))

    def event(self, name: str, data: Any) -> None:
        check_identifier("name", name)
        if self._events >= EVENTS_MAX:
            raise InvalidEffectError("events", f"a handler can emit at most {EVENTS_MAX} events in one attempt")
        encoded = b"" if data is None else encode_json("data", data, EVENT_MAX_BYTES)
        self._stage(CustomEvent(name, encoded.decode()), "events", len(encoded))
        self._events += 1

    def release(self, releases: Sequence[StagedRelease]) -> None:
        for release in releases:
            self._stage(release, "locks", len(release.name))

    def arrive(self, arrival: StagedArrival) -> None:
        self.check_permission("submit", arrival.namespace)
        self._stage(arrival, "barriers", len(arrival.name))

    def check_permission(self, permission: Permission, namespace: str) -> None:
        try:
            self._caller.check_namespace(permission, namespace)
        except AccessDeniedError as denial:
            raise InvalidEffectError(denial.field, denial.detail) from None

    def _stage(self, effect: Effect, field: str, size: int) -> None:
        self._check_count(field)
        self._reserve_bytes(field, size)
        self.effects.append(effect)

    def _check_count(self, field: str) -> None:
        if len(self.tasks) + len(self.effects) >= STAGED_MAX:
            raise InvalidEffectError(
                field,
                (
                    f"one attempt can have at most {STAGED_MAX:,} side effects, such as new tasks and key-value "
                    "writes; split the work into several tasks"
                ),
            )

    def _reserve_bytes(self, field: str, size: int) -> None:
        if self.size_bytes + size > STAGED_MAX_BYTES:
            raise InvalidEffectError(
                field,
                (
                    "the side effects of one attempt, such as new tasks and key-value writes, can take at most "
                    f"{STAGED_MAX_BYTES:,} bytes in total"
                ),
            )
        self.size_bytes += size

    def _build_task(self, body: bytes, next_id: Callable[[], TaskId]) -> NewTask:
        # Imported lazily to keep worker startup fast.
        from quorate.api.tasks import TaskRequest
        from quorate.node.admission.decode import decode
        from quorate.node.admission.defaults import TaskDefaults
        from quorate.node.admission.errors import ProblemError
        from quorate.node.admission.tasks import SubmissionContext, admit_task

        settings = self._settings
        try:
            request = decode(body, TaskRequest)

            def look_up(handler: str) -> DefaultsReply:
                return self._get_defaults(GetDefaults(handler, request.namespace, request.config or ""))

            defaults = look_up(request.handler)
            submitter = SubmissionContext(
                self._caller,
                self.trace,
                settings.limits.args_bytes,
                write_blob=self._values.files.write,
                configs={} if defaults.configured is None else {defaults.configured.name: defaults.configured},
                defaults=TaskDefaults(
                    lambda name: look_up(name).declared, lambda _: defaults.retry, settings.task_defaults
                ),
            )
            if request.ref is not None:
                raise InvalidEffectError(
                    "ref",
                    (
                        "a task submitted by a handler cannot have a `ref` name; refer to the task by "
                        "`handle.id` instead"
                    ),
                )
            return admit_task(request, "", submitter, self._task_ids, next_id)
        except ProblemError as problem:
            raise InvalidEffectError(problem.field, problem.detail) from None

    def _get_defaults(self, request: GetDefaults) -> DefaultsReply:
        """Return the default options for tasks that this handler submits.

        The reply from the peer is cached, so the defaults do not change during an attempt.
        """
        if request not in self._defaults_cache:
            response = self._call_peer(request)
            self._defaults_cache[request] = response if isinstance(response, DefaultsReply) else NO_DEFAULTS
        return self._defaults_cache[request]

    def _next_id(self) -> TaskId:
        return ulid.derive(self._attempt.task, next(self._sequence), self._attempt.id_key)


def build_request(
    handler: str | TaskRequestBuilder[...], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> dict[str, Any]:
    if not isinstance(handler, str):
        return handler.request(*args, **kwargs)
    try:
        return {"handler": handler, "args": encode_untyped_arguments(join_arguments(args, kwargs))}
    except ConversionError as error:
        raise InvalidEffectError("args", f"the task is not JSON-serializable: {error}") from error


def encode_json(field: str, value: Any, max_bytes: int) -> bytes:
    try:
        encoded = msgspec.json.encode(require_plain(field, value))
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidEffectError(field, f"the value is not JSON-serializable: {error}") from error
    if len(encoded) > max_bytes:
        raise InvalidEffectError(
            field, f"the value is too large: got {len(encoded):,} bytes as JSON, expected at most {max_bytes:,}"
        )
    return encoded


def check_key(key: Any) -> None:
    if not isinstance(key, str) or not KEY_PATTERN.fullmatch(key):
        raise InvalidEffectError("key", f"invalid key: got {str(key)[:100]!r}, expected {KEY_DESCRIPTION}")


def check_identifier(field: str, value: Any) -> None:
    if not isinstance(value, str) or not IDENTIFIER_PATTERN.fullmatch(value):
        raise InvalidEffectError(field, f"invalid name: got {str(value)[:100]!r}, expected {IDENTIFIER_DESCRIPTION}")


def check_version(expect: Any) -> None:
    if expect is not None and (isinstance(expect, bool) or not isinstance(expect, int) or not 0 <= expect <= MAX_TOKEN):
        raise InvalidEffectError(
            "expect", f"got {expect!r}, expected a version, 0 (the key must not exist) or None (any version)"
        )


def verify_child_effects(
    attempt: Attempt, settings: StagingSettings, tasks: Sequence[NewTask], effects: Sequence[Effect]
) -> str:
    """Check that the side effects returned by a worker are permitted. Return an error message, or "".

    The parent repeats this check because user code in the child could have bypassed it.
    """
    caller = identify_task(settings.principals, attempt.principal, attempt.namespace)
    staged = {task.id for task in tasks}
    try:
        for task in tasks:
            if task.principal != attempt.principal:
                raise InvalidEffectError(
                    "principal",
                    (
                        "a task submitted by a handler must keep the principal of the submitting task: got "
                        f"{task.principal!r}, expected {attempt.principal!r}"
                    ),
                )
            caller.check_submission(
                task.namespace,
                existing_dependencies=not staged.issuperset(task.after),
                unique_key=unique_key_of(task) is not None,
            )
            if task.after and task.dependency_scope != caller.dependency_scope:
                raise InvalidEffectError("after", "a task submitted by a handler must keep its principal's namespaces")
        for effect in effects:
            if isinstance(effect, PutValue | DeleteValue | IncrementValue | StagedArrival):
                caller.check_namespace("submit", effect.namespace)
    except (InvalidEffectError, AccessDeniedError) as error:
        return str(error)
    return ""


def verify_child_request(attempt: Attempt, settings: StagingSettings, request: RpcRequest) -> str:
    """Check that a worker's request to its peer is permitted. Return an error message, or ""."""
    if isinstance(request, AppendJournal):
        return verify_child_effects(attempt, settings, request.tasks.tasks if request.tasks else (), request.effects)
    if isinstance(request, GetValue | Acquire):
        caller = identify_task(settings.principals, attempt.principal, attempt.namespace)
        try:
            caller.check_namespace("read" if isinstance(request, GetValue) else "submit", request.namespace)
        except AccessDeniedError as denial:
            return denial.detail
    return ""


def build_barrier_arrival(attempt: Attempt, namespace: str, name: str, fields: Mapping[str, Any]) -> StagedArrival:
    """Build a barrier arrival to commit with the handler's result. Raises InvalidEffectError if it is invalid."""
    # Imported lazily to keep worker startup fast.
    from quorate.api.barriers import BarrierArriveRequest
    from quorate.api.types import PrimitiveName
    from quorate.node.admission.decode import decode
    from quorate.node.admission.errors import ProblemError

    try:
        msgspec.convert(name, PrimitiveName)
        body = msgspec.json.encode({**fields, "party": fields["party"] or attempt.task})
        request = decode(body, BarrierArriveRequest)
    except msgspec.ValidationError:
        raise InvalidEffectError(
            "name", f"invalid barrier name: got {str(name)[:100]!r}, expected 1 to 256 non-control characters"
        ) from None
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None
    if request.style == "double":
        raise InvalidEffectError(
            "style",
            (
                "a handler cannot use a double barrier, which each party must enter and later leave, "
                "because a handler's arrival is committed only after it returns; choose another `style`"
            ),
        )
    timeout_ms, retention_ms = round(request.timeout * 1000), round(request.retention * 1000)
    return StagedArrival(
        namespace,
        name,
        request.party,
        request.parties,
        timeout_ms,
        request.on_death,
        request.style,
        retention_ms,
    )
