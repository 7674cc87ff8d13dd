"""What a handler holds of a task that it has submitted with its own success.

What an attempt stages: checked when it is staged, sent with its success.

Laws: what is staged is valid in form and size, by the same rules as a request over HTTP, and within the rights of the
task's principal, or refused to the handler at once with the field named. Ids of tasks derive from (task, sequence): no
attempt can stage twice. A staged task belongs to its submitter's principal and, unless it says otherwise, namespace.
"""

import itertools
import re
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

import msgspec

from quorate.consensus.protocol.handler_rpc import DefaultsReply, GetDefaults, RpcResponse
from quorate.node.security.authorization import UNRESTRICTED, Permission, Permissions, permissions_for
from quorate.scheduling.model import ulid
from quorate.scheduling.model.effects import (
    Checkpoint,
    CustomEvent,
    DeleteValue,
    Effect,
    PutValue,
    StagedArrival,
    StagedRelease,
    checksum_of,
)
from quorate.scheduling.model.islands import IslandRule
from quorate.scheduling.model.task import Attempt, NewTask, Retry, TaskId


class StagedHandle:
    """A task that will exist when the attempt that submitted it has succeeded."""

    __slots__ = ("id",)

    def __init__(self, task: TaskId) -> None:
        self.id = task

    def result(self, timeout: float | None = None) -> Any:
        """Raises RuntimeError at once: the task does not exist before this attempt has ended, so waiting here could
        never end."""
        raise RuntimeError(
            f"task {self.id} is submitted with the success of the attempt that asked for it: its result cannot be"
            f" awaited inside (asked to wait {timeout} s); return first, or let a further task come `after` it"
        )

    def __repr__(self) -> str:
        return f"<staged task {self.id}>"


STAGED_MAX = 10_000
"""Operations one attempt may stage: as many as one request may submit tasks atomically."""
STAGED_MAX_BYTES = 4 * 1024 * 1024
"""All of them together, as they go to the log: the limit of one request too."""
EVENTS_MAX = 16
"""A quarter of what a timeline keeps."""
EVENT_MAX_BYTES = 1_024

KEY_PATTERN = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_.:-]{0,199}", re.ASCII)
KEY_DESCRIPTION = "1 to 200 letters, digits, `_`, `.`, `:` and `-`, beginning with a letter, digit or `_`"
IDENTIFIER_PATTERN = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}", re.ASCII)
IDENTIFIER_DESCRIPTION = "1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"


class StagingSettings(msgspec.Struct, frozen=True):
    """From the cluster file: what a request over HTTP is held to as well."""

    args_max_bytes: int = 256 * 1024
    attempt_timeout_ms: int = 300_000
    """Of tasks that name none; 0: none."""
    value_max_bytes: int = 256 * 1024
    checkpoint_max_bytes: int = 256 * 1024
    principals: dict[str, Permissions] = {}
    retry: Retry | None = None
    """Of tasks for which neither they themselves, nor their handler, nor their namespace say anything."""
    queues: dict[str, IslandRule] = {}
    """What becomes of tasks where no majority is reached, by queue."""


DEFAULT_STAGING = StagingSettings()
NO_DEFAULTS = DefaultsReply(None, None, None)
"""By a peer that answers nothing any more: what is staged then will not be taken either."""


class InvalidEffectError(ValueError):
    """It cannot be staged as asked. `field`: which part of it."""

    def __init__(self, field: str, problem: str) -> None:
        super().__init__(f"{field}: {problem}" if field else problem)
        self.field = field


class TaskRequestBuilder(Protocol):
    """What knows how to ask for a task: a function under `@quorate.task`, perhaps with options."""

    def request(self, *args: Any, **kwargs: Any) -> dict[str, Any]: ...


class EffectBuffer:
    """What one attempt has asked for so far. Every call raises StagingRefused; nothing is staged then."""

    def __init__(self, attempt: Attempt, rules: StagingSettings, ask: Callable[[GetDefaults], RpcResponse]) -> None:
        """ask: the attempt's peer."""
        self.tasks: list[NewTask] = []
        self.effects: list[Effect] = []
        self._attempt = attempt
        self._settings = rules
        self._call_peer = ask
        self._defaults_cache: dict[GetDefaults, DefaultsReply] = {}
        self._permissions = permissions_for(rules.principals, attempt.principal) if rules.principals else UNRESTRICTED
        self._size_bytes = 0
        self._events = 0
        self._sequence = itertools.count()

    def add(self, handler: str | TaskRequestBuilder, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskId:
        """A task; its id to be. It joins the group of the task that submits it, if that has one."""
        return self._add(handler, args, kwargs, self._attempt.group)

    def add_detached(self, handler: str | TaskRequestBuilder, args: Sequence[Any], kwargs: Mapping[str, Any]) -> TaskId:
        """A task that belongs to no group; its id to be."""
        return self._add(handler, args, kwargs, "")

    def _add(
        self, handler: str | TaskRequestBuilder, args: Sequence[Any], kwargs: Mapping[str, Any], group: str
    ) -> TaskId:
        if isinstance(handler, str):
            if args and kwargs:
                raise InvalidEffectError("args", "a task carries positions or keywords, not both; use keywords")
            asked: dict[str, Any] = {"handler": handler, "args": list(args) if args else dict(kwargs)}
        else:
            asked = handler.request(*args, **kwargs)
        self._check_count("tasks")
        task = self._build_task(_encode_request(asked, self._attempt.namespace), group)
        self._reserve_bytes("tasks", len(msgspec.msgpack.encode(task)))
        self.tasks.append(task)
        return task.id

    def put(self, namespace: str, key: str, value: Any, expect: int | None) -> None:
        encoded = encode_json("value", value, self._settings.value_max_bytes)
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
        """The last one of the attempt; of several the last counts."""
        made = self.build_checkpoint(state)
        self._stage(made, "state", len(made.state))

    def build_checkpoint(self, state: Any) -> Checkpoint:
        encoded = encode_json("state", state, self._settings.checkpoint_max_bytes)
        return Checkpoint(encoded, checksum_of(encoded))

    def event(self, name: str, data: Any) -> None:
        check_identifier("name", name)
        if self._events >= EVENTS_MAX:
            raise InvalidEffectError("events", f"an attempt may tell {EVENTS_MAX} events, and this one has")
        encoded = b"" if data is None else encode_json("data", data, EVENT_MAX_BYTES)
        self._stage(CustomEvent(name, encoded.decode()), "events", len(encoded))
        self._events += 1

    def release(self, places: Sequence[StagedRelease]) -> None:
        for place in places:
            self._stage(place, "locks", len(place.name))

    def arrive(self, wanted: StagedArrival) -> None:
        self.check_permission("submit", wanted.namespace)
        self._stage(wanted, "barriers", len(wanted.name))

    def check_permission(self, verb: Permission, namespace: str) -> None:
        refusal = self._permissions.denial_reason(self._attempt.principal, verb, namespace)
        if refusal:
            raise InvalidEffectError("namespace", refusal)

    def _stage(self, effect: Effect, field: str, size: int) -> None:
        self._check_count(field)
        self._reserve_bytes(field, size)
        self.effects.append(effect)

    def _check_count(self, field: str) -> None:
        if len(self.tasks) + len(self.effects) >= STAGED_MAX:
            raise InvalidEffectError(field, f"an attempt may stage {STAGED_MAX:,} operations, and this one has")

    def _reserve_bytes(self, field: str, size: int) -> None:
        if self._size_bytes + size > STAGED_MAX_BYTES:
            raise InvalidEffectError(field, f"what an attempt stages may take {STAGED_MAX_BYTES:,} bytes together")
        self._size_bytes += size

    def _build_task(self, body: bytes, group: str) -> NewTask:
        # Loaded by the first attempt that stages: a peer has it already, and in a child process few handlers need it.
        from quorate.node.admission.decode import decode
        from quorate.node.admission.defaults import TaskDefaults, apply_config
        from quorate.node.admission.errors import ProblemError
        from quorate.node.admission.groups import build_child_task
        from quorate.node.admission.tasks import SubmissionContext, admit_task
        from quorate.node.wire.model import TaskRequest

        attempt, rules = self._attempt, self._settings
        try:
            asked = decode(body, TaskRequest)
            followed = attempt.config if group else ""
            found = self._get_defaults(GetDefaults(asked.handler, asked.namespace, asked.config or followed))
            by = SubmissionContext(
                attempt.principal,
                attempt.trace,
                rules.attempt_timeout_ms,
                rules.args_max_bytes,
                self._permissions,
                configs={} if found.configured is None else {found.configured.name: found.configured},
                defaults=TaskDefaults(lambda _: found.declared, lambda _: found.retry, rules.retry, rules.queues),
            )
            if asked.ref is not None:
                raise InvalidEffectError("ref", "tasks submitted one by one are named by `handle.id`")
            if not group:
                return admit_task(asked, "", by, {}, self._next_id)
            if asked.config is None and found.configured is not None and found.configured.config.active:
                # Not recorded with its version: that it changes meanwhile is to cost no attempt its result.
                asked = apply_config(asked, found.configured)
            return build_child_task(TaskId(group), attempt.mode, asked, by, self._next_id)
        except ProblemError as problem:
            raise InvalidEffectError(problem.field, problem.detail) from None

    def _get_defaults(self, question: GetDefaults) -> DefaultsReply:
        """Asked once by an attempt, so that all it stages alike is filled in alike."""
        if question not in self._defaults_cache:
            answer = self._call_peer(question)
            self._defaults_cache[question] = answer if isinstance(answer, DefaultsReply) else NO_DEFAULTS
        return self._defaults_cache[question]

    def _next_id(self) -> TaskId:
        return ulid.derive(self._attempt.task, next(self._sequence))


def encode_json(field: str, value: Any, max_bytes: int) -> bytes:
    try:
        encoded = msgspec.json.encode(value)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidEffectError(field, f"not JSON: {error}") from error
    if len(encoded) > max_bytes:
        raise InvalidEffectError(field, f"got {len(encoded):,} bytes as JSON, expected at most {max_bytes:,}")
    return encoded


def check_key(key: Any) -> None:
    if not isinstance(key, str) or not KEY_PATTERN.fullmatch(key):
        raise InvalidEffectError("key", f"got {str(key)[:100]!r}, expected {KEY_DESCRIPTION}")


def check_identifier(field: str, word: Any) -> None:
    if not isinstance(word, str) or not IDENTIFIER_PATTERN.fullmatch(word):
        raise InvalidEffectError(field, f"got {str(word)[:100]!r}, expected {IDENTIFIER_DESCRIPTION}")


def check_version(expect: Any) -> None:
    if expect is not None and (isinstance(expect, bool) or not isinstance(expect, int) or not 0 <= expect < 1 << 48):
        raise InvalidEffectError(
            "expect", f"got {expect!r}, expected a version, 0 for `not there`, or None for whichever"
        )


def _encode_request(asked: dict[str, Any], namespace: str) -> bytes:
    """As any other client would send it. What stands for a task in `after` becomes its id."""
    sent = {"namespace": namespace, **asked}
    if "after" in sent:
        sent["after"] = [getattr(name, "id", name) for name in sent["after"]]
    try:
        return msgspec.json.encode(sent)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise InvalidEffectError("args", f"not JSON: {error}") from error


def verify_child_effects(
    attempt: Attempt, rules: StagingSettings, tasks: Sequence[NewTask], effects: Sequence[Effect]
) -> str:
    """What a child process says that was staged, looked at again by its peer: why it is refused, "" if it is not."""
    again = EffectBuffer(attempt, rules, lambda _: NO_DEFAULTS)
    try:
        for task in tasks:
            if task.principal != attempt.principal:
                raise InvalidEffectError("principal", f"got {task.principal!r}, expected {attempt.principal!r}")
            if task.options is not None and task.options.group not in ("", attempt.group):
                raise InvalidEffectError("group", f"got {task.options.group!r}, expected {attempt.group!r} or none")
            again.check_permission("submit", task.namespace)
        for effect in effects:
            if isinstance(effect, PutValue | DeleteValue | StagedArrival):
                again.check_permission("submit", effect.namespace)
    except InvalidEffectError as refused:
        return str(refused)
    return ""
