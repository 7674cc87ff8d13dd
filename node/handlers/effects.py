"""Validate and buffer a handler's side effects, such as new tasks, key-value writes and barrier arrivals.

These side effects are staged: they are committed together with the handler's result, or not at all. The handler has
finished by then, so an arrival is not tied to a session that could expire.

Invariants:
- Side effects are validated like HTTP requests and checked against the permissions of the task's principal. An invalid
  one immediately raises an error that names the field.
- The ID of a staged task derives from the parent's ID, a sequence number and the cluster's secret, so a retry cannot
  create duplicates.
- An attempt that has exceeded a limit cannot succeed, even if its handler has caught the error.
- A staged task inherits the parent's principal and, by default, its namespace.
"""

import itertools
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus
from typing import Any, NoReturn, ParamSpec, Protocol, TypeVar

import msgspec

from quorate.api.endpoint import Permission
from quorate.consensus.protocol.commands import Acquire, AppendJournal
from quorate.consensus.protocol.config import LimitsConfig
from quorate.consensus.protocol.handler_rpc import (
    DefaultsReply,
    FindTask,
    GetDefaults,
    GetValue,
    RpcRequest,
)
from quorate.conversion.blobs import INLINE_BYTES, PART_MIN_BYTES, pack
from quorate.conversion.converter import join_arguments
from quorate.conversion.durations import convert_durations
from quorate.conversion.plain import ConversionError, convert_named, decode_exact, to_plain
from quorate.conversion.references import HasOutput
from quorate.conversion.requests import encode_untyped_arguments, find_converter, normalize_request
from quorate.conversion.schema import Budget
from quorate.conversion.untyped import encode_untyped
from quorate.errors import QuorateError
from quorate.node.handlers.values import NoRoomError, ValueStore
from quorate.node.security.authorization import AccessDeniedError, Permissions, identify_task
from quorate.scheduling.model import ulid
from quorate.scheduling.model.addresses import Address
from quorate.scheduling.model.configs import MODE_BY_HANDLER
from quorate.scheduling.model.declaration import ClusterDefaults
from quorate.scheduling.model.effects import (
    ATOMIC_MAX,
    ATOMIC_MAX_BYTES,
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
T = TypeVar("T")

STAGED_TASKS_MAX = 250_000
"""Maximum number of tasks that one attempt can submit. Its worker and its peer hold them in memory."""
STAGED_TASKS_MAX_BYTES = 128 * 1024 * 1024
"""Maximum encoded size of those tasks."""
READY_MADE_STEPS = 1_000_000
"""Limit for the checks of the tasks in one ready-made workflow."""
EVENTS_MAX = 16
"""Maximum number of custom events that a handler can emit in one attempt. A task's timeline retains 64 events."""
EVENT_MAX_BYTES = 1_024
IDENTIFIER_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
IDENTIFIER_DESCRIPTION = "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"

_NO_DEFAULTS = DefaultsReply(None, None, None)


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

    result = exception = done = info = signal = cancel = future = _reject
    state = key = property(_reject)
    _needs_watch = _reject  # `gather` and `as_completed` start with this call.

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


@dataclass(eq=False, repr=False)
class EffectBuffer:
    """Buffers the side effects of one attempt, such as new tasks and key-value writes, until its result is committed.

    A call with invalid arguments raises InvalidEffectError and leaves the buffer unchanged.
    """

    attempt: Attempt
    settings: StagingSettings
    middleware: Sequence[Hook]
    values: ValueStore
    allows_batches: bool = False
    """Whether the tasks may be too many for one command, so that the peer has to send them in batches."""

    def __post_init__(self) -> None:
        attempt = self.attempt
        self.tasks: list[NewTask] = []
        self.effects: list[Effect] = []
        self.trace = attempt.trace
        """The `traceparent` of the tasks that do not set their own."""
        self._defaults_cache: dict[GetDefaults, DefaultsReply] = {}
        self._caller = identify_task(self.settings.principals, attempt.principal, attempt.namespace)
        self._task_ids: dict[str, TaskId] = {}
        self.size_bytes = 0
        self.exceeded: InvalidEffectError | NoRoomError | None = None
        """The error of the first call that has exceeded a limit."""
        self._effect_bytes = 0
        self._event_count = 0
        # A failure handler commits its tasks, but a manual retry can run the task again, so each needs its own IDs.
        self._sequence = itertools.count(0 if attempt.failure is None else attempt.attempt << 32)

    def add_request(self, request: dict[str, Any], task_id: TaskId | None = None) -> TaskId:
        """Buffer a new task, by default with the next ID of the attempt, and return its ID."""
        wrapper = apply_submit_middleware(self.middleware, [request]) if self.middleware else nullcontext([request])
        with wrapper as (final,):
            try:
                task = self._build_task(self._encode_request(final), task_id)
            except NoRoomError as error:
                self.exceeded = self.exceeded or error
                raise
            if task_id is not None and find_converter(final) is not None:  # Only a workflow chooses the ID.
                task = msgspec.structs.replace(task, has_recorded_arguments=True)
            self._reserve_task(len(msgspec.msgpack.encode(task)))
            self.tasks.append(task)
            self._task_ids[task.id] = task.id
            return task.id

    def take_tasks(self) -> list[NewTask]:
        """Remove and return the tasks, which a workflow submits before its attempt ends."""
        tasks = self.tasks
        self.tasks = []
        self._task_ids = {}
        self.size_bytes = 0
        return tasks

    def _encode_request(self, request: dict[str, Any]) -> bytes:
        """Encode a task as an HTTP request body, with its large arguments in blobs."""
        try:
            body = {"namespace": self.attempt.namespace, **normalize_request(request)}
            _check_ready_made(body)
            if body.get("args") and IDENTIFIER_PATTERN.fullmatch(str(body["namespace"])):
                # As the buffer fills, smaller arguments move out of it too, for as long as that avoids batches.
                is_filling = ATOMIC_MAX_BYTES // 2 <= self.size_bytes <= ATOMIC_MAX_BYTES
                is_tight = is_filling or self.size_bytes >= STAGED_TASKS_MAX_BYTES // 2
                inline_bytes = PART_MIN_BYTES if is_tight else INLINE_BYTES
                write = partial(self.values.files.write, body["namespace"])
                body["args"] = pack(body["args"], write, is_arguments=True, inline_bytes=inline_bytes)
            if body.get("signal") and IDENTIFIER_PATTERN.fullmatch(str(body["namespace"])):
                value = pack(body["signal"]["value"], partial(self.values.files.write, body["namespace"]))
                body["signal"] = {**body["signal"], "value": value}
            return msgspec.json.encode(body)
        except InvalidEffectError:
            raise
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise InvalidEffectError("args", f"the task is not JSON-serializable: {error}") from error

    def write(self, change: PutValue | DeleteValue) -> None:
        check_key(change.key)
        self.check_permission("submit", change.namespace)
        if change.expect is not None and (type(change.expect) is not int or not 0 <= change.expect <= MAX_TOKEN):
            expected = "a version, 0 (the key must not exist) or None (any version)"
            raise InvalidEffectError("expect", f"got {change.expect!r}, expected {expected}")
        self.stage(change, "values", len(change.key) + (len(change.value) if isinstance(change, PutValue) else 0))

    def check_resumable(self) -> None:
        """Reject a checkpoint that would outlast staged work, which an attempt that resumes from it would then omit."""
        # An event only describes its attempt, a lock ends with it, and a final checkpoint belongs to its result.
        if self.tasks or any(not isinstance(each, CustomEvent | StagedRelease | Checkpoint) for each in self.effects):
            raise InvalidEffectError(
                "state",
                "cannot save a checkpoint after staging a task, a key-value write or a barrier arrival, because a "
                "failure would discard them and the next attempt would resume behind them; stage them after the last "
                "checkpoint, or send them at once through a `quorate.Client`, with an idempotency key for each task",
            )

    def check_independent(self, request: dict[str, Any]) -> None:
        """Reject a task that would outlast a staged dependency, whose ID the next attempt may give to another task."""
        if self.tasks and not self._task_ids.keys().isdisjoint(normalize_request(request).get("after") or ()):
            raise InvalidEffectError(
                "after",
                "a task that commits with a database transaction cannot depend on a task that exists only if this "
                "attempt succeeds; submit both inside `transaction.atomic()`, or both outside it",
            )

    def build_checkpoint(self, state: Any) -> Checkpoint:
        limit = self.settings.limits.checkpoint_bytes
        try:
            encoded, size = self.values.dump(convert_named("state", encode_untyped, state), limit)
        except (TypeError, ValueError, OverflowError, RecursionError) as error:
            raise InvalidEffectError("state", f"the value is not JSON-serializable: {error}") from error
        if size > limit:
            problem = f"the value is too large: got {size:,} bytes, expected at most {limit:,}"
            raise InvalidEffectError("state", f"{problem}; save less data or raise `limits.checkpoint_bytes`")
        return Checkpoint(encoded, checksum_of(encoded))

    def event(self, name: str, data: Any) -> None:
        check_identifier("name", name)
        if self._event_count >= EVENTS_MAX:
            raise self._exceed("events", f"a handler can emit at most {EVENTS_MAX} events in one attempt")
        encoded = b"" if data is None else encode_json("data", data, EVENT_MAX_BYTES)
        self.stage(CustomEvent(name, encoded.decode()), "events", len(encoded))
        self._event_count += 1

    def check_permission(self, permission: Permission, namespace: str) -> None:
        check_identifier("namespace", namespace)
        try:
            self._caller.check_namespace(permission, namespace)
        except AccessDeniedError as denial:
            raise InvalidEffectError(denial.field, denial.detail) from None

    def stage(self, effect: Effect, field: str, size: int) -> None:
        subject = "side effects other than tasks, such as key-value writes"
        if len(self.effects) >= ATOMIC_MAX:
            problem = f"one attempt can have at most {ATOMIC_MAX:,} {subject}"
            raise self._exceed(field, f"{problem}; split the work into several tasks")
        if (self._effect_bytes if self.allows_batches else self.size_bytes) + size > ATOMIC_MAX_BYTES:
            limit = f"{ATOMIC_MAX_BYTES:,} bytes in total"
            raise self._exceed(field, f"the {subject}, of one attempt can take at most {limit}")
        self._effect_bytes += size
        self.size_bytes += size
        self.effects.append(effect)

    def _reserve_task(self, size: int) -> None:
        subject = "one attempt"
        max_count = STAGED_TASKS_MAX
        max_bytes = STAGED_TASKS_MAX_BYTES
        advice = "submit a task for each part of the work, and let it submit the tasks of that part"
        if not self.allows_batches:
            subject = "a step, or a task that may run without a quorum,"
            max_count = ATOMIC_MAX
            max_bytes = ATOMIC_MAX_BYTES
            advice = "submit them from an ordinary task"
        if len(self.tasks) >= max_count:
            raise self._exceed("tasks", f"{subject} can submit at most {max_count:,} tasks; {advice}")
        if self.size_bytes + size > max_bytes:
            raise self._exceed("tasks", f"{subject} can submit at most {max_bytes:,} bytes in total; {advice}")
        self.size_bytes += size

    def _exceed(self, field: str, problem: str) -> InvalidEffectError:
        """Return the error for an exceeded limit, and keep the attempt from succeeding without the rejected effect."""
        error = InvalidEffectError(field, problem)
        self.exceeded = self.exceeded or error
        return error

    def _build_task(self, body: bytes, task_id: TaskId | None) -> NewTask:
        # Imported lazily to keep worker startup fast.
        from quorate.api.tasks import TaskRequest
        from quorate.node.admission.decode import decode
        from quorate.node.admission.defaults import TaskDefaults
        from quorate.node.admission.errors import ProblemError
        from quorate.node.admission.tasks import SubmissionContext, admit_task

        def look_up(handler: str) -> DefaultsReply:
            return self._get_defaults(GetDefaults(handler, request.namespace, request.config or ""))

        def next_id() -> TaskId:
            return task_id or ulid.derive(self.attempt.task, next(self._sequence), self.attempt.id_key)

        try:
            request = decode(body, TaskRequest)
            if request.ref is not None:
                advice = "refer to the task by `handle.id` instead"
                raise InvalidEffectError("ref", f"a task submitted by a handler cannot have a `ref` name; {advice}")
            own = look_up(request.handler)
            submitter = SubmissionContext(
                self._caller,
                self.trace,
                self.settings.limits.args_bytes,
                TaskDefaults(lambda name: look_up(name).declared, lambda _: own.retry, self.settings.task_defaults),
                configs={} if own.configured is None else {own.configured.name: own.configured},
                write_blob=self.values.files.write,
            )
            # A signal with start is not part of the workflow's work: its receiver serves other senders too.
            if task_id is not None and request.signal is None:
                queue = self.attempt.queue
                priority = self.attempt.task_priority
                submitter = msgspec.structs.replace(submitter, default_queue=queue, inherited_priority=priority)
            return admit_task(request, "", submitter, self._task_ids, next_id)
        except ProblemError as problem:
            if problem.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
                raise self._exceed(problem.field, problem.detail) from None
            raise InvalidEffectError(problem.field, problem.detail) from None

    def _get_defaults(self, request: GetDefaults) -> DefaultsReply:
        """Return the default options for tasks that this handler submits.

        The reply from the peer is cached, so the defaults do not change during an attempt.
        """
        if request not in self._defaults_cache:
            response = self.values.call_peer(request)
            # Empty defaults are harmless, because a peer that does not answer cannot commit the new task either.
            self._defaults_cache[request] = response if isinstance(response, DefaultsReply) else _NO_DEFAULTS
        return self._defaults_cache[request]


def _check_ready_made(body: Mapping[str, Any]) -> None:
    """Check the arguments of a ready-made workflow, before blobs hide the large ones."""
    handler = body.get("handler")
    if not isinstance(handler, str) or handler not in MODE_BY_HANDLER:
        return
    # Imported lazily to keep worker startup fast.
    from quorate.node.admission.errors import ProblemError
    from quorate.node.admission.ready_made import check_ready_made

    try:
        check_ready_made(handler, decode_exact(msgspec.json.encode(body.get("args", {}))), Budget(READY_MADE_STEPS))
    except ProblemError as problem:
        raise InvalidEffectError(problem.field, problem.detail) from None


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
        encoded = msgspec.json.encode(convert_named(field, to_plain, value))
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidEffectError(field, f"the value is not JSON-serializable: {error}") from error
    if len(encoded) > max_bytes:
        problem = f"the value is too large: got {len(encoded):,} bytes as JSON, expected at most {max_bytes:,}"
        raise InvalidEffectError(field, problem)
    return encoded


def check_key(key: Any) -> None:
    if not isinstance(key, str) or not KEY_PATTERN.fullmatch(key):
        raise InvalidEffectError("key", f"invalid key: got {str(key)[:100]!r}, expected {KEY_DESCRIPTION}")


def check_identifier(field: str, value: Any) -> None:
    if not isinstance(value, str) or not IDENTIFIER_PATTERN.fullmatch(value):
        raise InvalidEffectError(field, f"invalid name: got {str(value)[:100]!r}, expected {IDENTIFIER_DESCRIPTION}")


def verify_child_effects(
    attempt: Attempt, settings: StagingSettings, tasks: Sequence[NewTask], effects: Sequence[Effect]
) -> str:
    """Check that the side effects returned by a worker are permitted. Return an error message, or "".

    The parent repeats this check because user code in the child could have bypassed it.
    """
    caller = identify_task(settings.principals, attempt.principal, attempt.namespace)
    staged = {task.id for task in tasks}
    checked: set[tuple[str, bool, bool]] = set()
    try:
        for task in tasks:
            if task.principal != attempt.principal:
                found = f"got {task.principal!r}, expected {attempt.principal!r}"
                return f"principal: a task submitted by a handler must keep the submitting task's principal: {found}"
            has_existing = not staged.issuperset(task.after)
            has_key = unique_key_of(task) is not None
            if (task.namespace, has_existing, has_key) not in checked:
                caller.check_submission(task.namespace, existing_dependencies=has_existing, unique_key=has_key)
                checked.add((task.namespace, has_existing, has_key))
            if task.after and task.dependency_scope != caller.dependency_scope:
                return "after: a task submitted by a handler must keep its principal's namespaces"
        for effect in effects:
            if isinstance(effect, PutValue | DeleteValue | IncrementValue | StagedArrival):
                caller.check_namespace("submit", effect.namespace)
    except AccessDeniedError as error:
        return str(error)
    return ""


def verify_child_request(attempt: Attempt, settings: StagingSettings, request: RpcRequest) -> str:
    """Check that a worker's request to its peer is permitted. Return an error message, or ""."""
    caller = identify_task(settings.principals, attempt.principal, attempt.namespace)
    try:
        if isinstance(request, GetValue | Acquire):
            caller.check_namespace("read" if isinstance(request, GetValue) else "submit", request.namespace)
        elif isinstance(request, FindTask) and isinstance(request.target, Address):
            caller.check_namespace("read", request.target.namespace)
        elif isinstance(request, AppendJournal) and request.signal is not None:
            caller.check_namespace("submit", request.signal.namespace)
    except AccessDeniedError as denial:
        return denial.detail
    if isinstance(request, FindTask) and request.namespaces != caller.dependency_scope:
        return "namespaces: a handler can find tasks only in its principal's namespaces"
    if isinstance(request, AppendJournal) and (request.tasks or request.effects):
        return verify_child_effects(attempt, settings, request.tasks.tasks if request.tasks else (), request.effects)
    return ""


def parse_primitive(subject: str, name: str, fields: Mapping[str, Any], parse: Callable[[bytes], T]) -> T:
    """Validate the name and the options of a lock or barrier as the HTTP API does, or raise InvalidEffectError."""
    # Imported lazily to keep worker startup fast.
    from quorate.api.types import PrimitiveName
    from quorate.node.admission.errors import ProblemError

    try:
        msgspec.convert(name, PrimitiveName)
        return parse(msgspec.json.encode(convert_durations(fields)))
    except msgspec.ValidationError:
        problem = f"invalid {subject} name: got {str(name)[:100]!r}, expected 1 to 256 non-control characters"
        raise InvalidEffectError("name", problem) from None
    except ProblemError as error:
        raise InvalidEffectError(error.field, error.detail) from None


def build_barrier_arrival(namespace: str, name: str, **fields: object) -> StagedArrival:
    """Build a barrier arrival to commit with the handler's result. Raises InvalidEffectError if it is invalid."""
    from quorate.api.barriers import BarrierArriveRequest
    from quorate.node.admission.decode import decode

    body = parse_primitive("barrier", name, fields, partial(decode, request_type=BarrierArriveRequest))
    if body.style == "double":
        raise InvalidEffectError(
            "style",
            "a handler cannot use a double barrier, which each party must enter and later leave, because a handler's "
            "arrival is committed only after it returns; choose another `style`",
        )
    timeout_ms = round(body.timeout * 1000)
    retention_ms = round(body.retention * 1000)
    return StagedArrival(namespace, name, body.party, body.parties, timeout_ms, body.on_death, body.style, retention_ms)
