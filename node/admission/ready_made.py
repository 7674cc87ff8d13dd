"""Checks the settings and tasks of a ready-made workflow, so that an invalid call is rejected when it is submitted.

Invariants:
- A check takes a limited number of steps. The workflow itself checks the tasks that remain after that.
- A value that is the result of another task, or that needs a blob, is accepted, because it is not known yet.
"""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from quorate.api.task_options import parse_options
from quorate.api.tasks import TaskRequest
from quorate.conversion.blobs import needs_blobs
from quorate.conversion.plain import describe_json, encode_json, get_tag
from quorate.conversion.references import is_reference
from quorate.conversion.schema import Budget
from quorate.node.admission.decode import decode
from quorate.node.admission.errors import ProblemError, invalid_field
from quorate.scheduling.model.configs import STAGES_MAX, ChunkSize, FailureTolerance, ParallelTasks
from quorate.scheduling.model.options import InvalidOptionError

REQUIRED_ARGUMENTS: Final = {
    "builtin.sequential": ("steps",),
    "builtin.parallel": ("tasks",),
    "builtin.pipelined": ("items", "stages"),
    "builtin.worker_pool": ("items", "worker"),
    "builtin.map_reduce": ("items", "map", "reduce"),
}
OPTIONAL_ARGUMENTS: Final = {"builtin.map_reduce": ("combine", "chunk")}
SETTINGS: Final[dict[str, Any]] = {
    "max_parallel": ParallelTasks,
    "failure_tolerance": FailureTolerance,
    "fail_fast": bool,
}
TASK_LISTS: Final = ("steps", "tasks", "stages")
TASK_STEPS: Final = 5
"""The cost of checking one task, in the steps of a `Budget`."""
ANY_HANDLER: Final = "builtin.noop"
"""The handler with which options are checked if the actual one is not known."""


def check_ready_made(handler: str, args: Any, budget: Budget, field: str = "args") -> list[tuple[str, str]]:
    """Raise `ProblemError` if a ready-made workflow, or one that it contains, has invalid JSON arguments.

    Return the field and the name of each handler that the workflow will call. Other handlers have none.
    """
    calls = [(field, handler, args)] if handler in REQUIRED_ARGUMENTS else []
    handlers: list[tuple[str, str]] = []
    while calls:
        for member_field, member in _check_arguments(*calls.pop()):
            budget.steps -= TASK_STEPS
            if budget.steps < 0:
                return handlers
            if _is_deferred(member):
                continue
            name = _check_member(member_field, member)
            handlers.append((member_field, name))
            if name in REQUIRED_ARGUMENTS:
                calls.append((f"{member_field}.args", name, member.get("args", {}) if isinstance(member, dict) else {}))
    return handlers


def _is_deferred(value: Any) -> bool:
    return is_reference(value) or needs_blobs(value)


def _check_arguments(field: str, handler: str, args: Any) -> Iterator[tuple[str, Any]]:
    """Check the settings of a ready-made workflow. Return the field and the name or request of each of its tasks."""
    if _is_deferred(args):
        return iter(())
    required = REQUIRED_ARGUMENTS[handler]
    known = (*required, *OPTIONAL_ARGUMENTS.get(handler, ()), *SETTINGS, "config")
    _check_names(field, args, known)
    for name in required:
        if args.get(name) is None:
            raise invalid_field(f"{field}.{name}", f"{handler} requires the argument `{name}`")
    given = {name: value for name, value in args.items() if not _is_deferred(value)}
    for name, kind in SETTINGS.items():
        if given.get(name) is not None:
            _check_setting(f"{field}.{name}", given[name], kind)
    if "chunk" in given:
        _check_setting(f"{field}.chunk", given["chunk"], ChunkSize)
    if given.get("config") is not None:
        _check_config(f"{field}.config", given["config"])
    lists = {name: _require_list(f"{field}.{name}", given[name]) for name in ("items", *TASK_LISTS) if name in given}
    if "stages" in lists and not 1 <= len(lists["stages"]) <= STAGES_MAX:
        raise invalid_field(f"{field}.stages", f"got {len(lists['stages'])} stages, expected 1 to {STAGES_MAX}")
    return _list_members(field, given | lists)


def _list_members(field: str, args: Mapping[str, Any]) -> Iterator[tuple[str, Any]]:
    for name in ("map", "combine", "reduce", "worker"):
        if args.get(name) is not None:
            yield f"{field}.{name}", args[name]
    for name in TASK_LISTS:
        for position, member in enumerate(args.get(name, ())):
            yield f"{field}.{name}[{position}]", member


def _check_names(field: str, value: Any, known: tuple[str, ...]) -> None:
    expected = ", ".join(known)
    if not isinstance(value, dict):
        raise invalid_field(field, f"got {describe_json(value)}, expected an object with the fields {expected}")
    for name in value:
        if name not in known:
            raise invalid_field(f"{field}.{name[:100]}", f"unknown field {name[:100]!r}; expected one of {expected}")


def _require_list(field: str, value: Any) -> list[Any]:
    items = value.get("value") if get_tag(value) in ("tuple", "set", "frozenset") else value
    if not isinstance(items, list):
        raise invalid_field(field, f"got {describe_json(value)}, expected an array")
    return items


def _check_setting(field: str, value: Any, kind: Any) -> None:
    encoded = encode_json(value)
    try:
        msgspec.json.decode(encoded, type=kind)
    except msgspec.ValidationError as error:
        shown = encoded[:40].decode(errors="replace")
        problem = str(error)
        raise invalid_field(field, f"invalid value {shown}: {problem[0].lower()}{problem[1:]}") from None


def _check_config(field: str, config: Any) -> None:
    """Check the argument into which the cluster copies a task config. A submitter can pass it too."""
    _check_names(field, config, (*SETTINGS, "defaults"))
    for name, value in config.items():
        if _is_deferred(value):
            continue
        if name in SETTINGS:
            _check_setting(f"{field}.{name}", value, SETTINGS[name])
        elif isinstance(value, dict):
            _check_member(f"{field}.{name}", {"handler": ANY_HANDLER, **value})
        else:
            raise invalid_field(f"{field}.{name}", f"got {describe_json(value)}, expected an object with task options")


def _check_member(field: str, member: Any) -> str:
    """Return a task's handler. An invalid option would fail only after earlier tasks have run, or be tolerated."""
    if isinstance(member, str):
        return _check_request(field, {"handler": member})
    if not isinstance(member, dict):
        raise invalid_field(field, f"got {describe_json(member)}, expected a handler name or a task request")
    options = {name: value for name, value in member.items() if not _is_deferred(value)}
    if "handler" in member:
        options.setdefault("handler", ANY_HANDLER)
    if isinstance(options.get("args"), list | dict):
        del options["args"]  # They can be large, and are incomplete without the item.
    return _check_request(field, options)


def _check_request(field: str, options: dict[str, Any]) -> str:
    try:
        request = decode(encode_json(options), TaskRequest)
        parse_options(request)
    except ProblemError as problem:
        raise invalid_field(f"{field}.{problem.field}".rstrip("."), problem.detail) from None
    except InvalidOptionError as error:
        raise invalid_field(f"{field}.{error.field}", str(error)) from None
    for name in ("key", "unique_key", "ref"):
        if getattr(request, name):
            raise invalid_field(f"{field}.{name}", f"the task of a ready-made workflow cannot have `{name}`; omit it")
    return request.handler
