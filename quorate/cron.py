"""The `cron` option of `@quorate.task`, which declares schedules next to their handler.

Invariant: a declaration is validated completely by the decorator, because nobody is waiting for a response when a peer
later advertises it.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import timedelta
from typing import Any, get_args
from zlib import crc32

import msgspec

from quorate.conversion.references import escape_data
from quorate.scheduling.model.handler import BadArguments
from quorate.scheduling.model.schedules import (
    MAX_DECLARED_ARGS_BYTES,
    MAX_JITTER_S,
    MAX_WINDOW_S,
    NAME_PATTERN,
    CatchUp,
    Overlap,
    ScheduleDeclaration,
)
from quorate.scheduling.model.types import MAX_DURATION_S


@dataclass(frozen=True)
class Cron:
    """A schedule for `@quorate.task(cron=...)` that needs more than a rule.

    Attributes:
        rule: Cron expression or interval, such as `0 9 * * *`, `@daily` or `every 15m`.
        name: Schedule name. Defaults to the handler's name, so a handler with several schedules must name them.
        zone: IANA time zone in which the rule is evaluated. Defaults to `TIME_ZONE` in a Django project, or else UTC.
        args: Keyword arguments (a mapping) or positional arguments (a list or tuple) for the handler.
        namespace: Namespace of the schedule and its tasks.
        overlap: What to do if an earlier run has not finished: "skip", "allow", "queue" or "replace".
        catch_up: Which missed occurrences still run after an outage: "last", "all" or "none".
        catch_up_window: Maximum age of a missed occurrence that still runs, in seconds or as a `timedelta`.
            Unlimited by default.
        jitter: Maximum random delay of each task, in seconds or as a `timedelta`.
        deadline_after: Deadline of each task after its scheduled time, in seconds or as a `timedelta`. 0 means none.
    """

    rule: str
    _: KW_ONLY
    name: str | None = None
    zone: str | None = None
    args: Mapping[str, Any] | list[Any] | tuple[Any, ...] = ()
    namespace: str = "default"
    overlap: Overlap = "skip"
    catch_up: CatchUp = "last"
    catch_up_window: float | timedelta | None = None
    jitter: float | timedelta = 0
    deadline_after: float | timedelta = 0


CronOption = str | Cron | Sequence[str | Cron]
RequestBuilder = Callable[..., dict[str, Any]]


def declare_schedules(handler: str, option: CronOption, request: RequestBuilder) -> tuple[ScheduleDeclaration, ...]:
    """Validate a handler's `cron` option and convert it to plain data.

    Args:
        handler: Handler name.
        option: The value of the option.
        request: Builds a task request from the handler's arguments.

    Raises:
        TypeError: A value has the wrong type, or the arguments do not match the handler's signature.
        ValueError: A value is invalid, or two schedules have the same name.
    """
    declared: dict[str, ScheduleDeclaration] = {}
    for item in option if isinstance(option, list | tuple) else [option]:
        try:
            schedule = _declare(handler, Cron(item) if isinstance(item, str) else item, request)
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"cron of handler {handler!r}: {error}") from None
        if declared.setdefault(schedule.full_name, schedule) is not schedule:
            raise ValueError(
                f"cron of handler {handler!r}: two schedules are named {schedule.name!r}; give each its own name with "
                "quorate.Cron(rule, name=...)"
            )
    return tuple(declared.values())


def _declare(handler: str, cron: object, request: RequestBuilder) -> ScheduleDeclaration:
    # Imported here, so that programs without schedules do not load the cron parser and the time zone database.
    from quorate.node.system.zones import load_zone
    from quorate.scheduling.cron.calendar import parse_rule
    from quorate.scheduling.cron.schedule import MAX_CATCH_UP, fits_window

    if not isinstance(cron, Cron):
        raise TypeError(f'got {cron!r}, expected a rule such as "0 9 * * *", a quorate.Cron, or a list of them')
    if not isinstance(cron.rule, str):
        raise TypeError(f"rule is {cron.rule!r}, expected a string")
    if not isinstance(cron.zone, str | None):
        raise TypeError(f"zone is {cron.zone!r}, expected a string")
    for field, choices in (("overlap", get_args(Overlap)), ("catch_up", get_args(CatchUp))):
        if getattr(cron, field) not in choices:
            raise ValueError(f"{field} is {getattr(cron, field)!r}, expected one of {', '.join(choices)}")
    window = cron.catch_up_window
    schedule = ScheduleDeclaration(
        name=derive_schedule_name(handler) if cron.name is None else _check_name("name", cron.name),
        rule=" ".join(cron.rule.split()),
        namespace=_check_name("namespace", cron.namespace),
        zone=cron.zone or "",  # The registry fills in the default, because Django may not be set up yet.
        args=_encode_args(cron.args, request),
        jitter_ms=_to_ms("jitter", cron.jitter, MAX_JITTER_S),
        overlap=cron.overlap,
        catch_up=cron.catch_up,
        window_ms=None if window is None else _to_ms("catch_up_window", window, MAX_WINDOW_S),
        deadline_after_ms=_to_ms("deadline_after", cron.deadline_after, MAX_DURATION_S),
    )
    rule = parse_rule(schedule.rule)
    if cron.zone is not None and load_zone(cron.zone) is None:
        raise ValueError(f"unknown time zone {schedule.zone!r}; expected an IANA name such as Europe/Berlin")
    if schedule.catch_up == "all" and not fits_window(rule, schedule.window_ms):
        raise ValueError(f"catch_up_window contains more than {MAX_CATCH_UP:,} occurrences; shorten it")
    return schedule


def derive_schedule_name(handler: str) -> str:
    """Derive a schedule name from a handler name, which can be longer and can contain other characters."""
    if re.match(NAME_PATTERN, handler):
        return handler
    readable = re.sub(r"[^A-Za-z0-9._-]", "-", handler)[-54:].lstrip("._-")
    return f"{readable}-{crc32(handler.encode()):08x}".lstrip("-")


def _check_name(field: str, name: object) -> str:
    if not isinstance(name, str) or not re.match(NAME_PATTERN, name):
        raise ValueError(
            f"{field} is {name!r}, expected 1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit"
        )
    return name


def _to_ms(field: str, duration: object, max_s: float) -> int:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    if isinstance(seconds, bool) or not isinstance(seconds, int | float):
        raise TypeError(f"{field} is {duration!r}, expected seconds or a timedelta")
    if not 0 <= seconds <= max_s:
        raise ValueError(f"{field} is {duration!r}, expected 0 to {max_s:,.0f} seconds")
    return round(seconds * 1000)


def _encode_args(args: object, request: RequestBuilder) -> bytes:
    if not isinstance(args, Mapping | list | tuple):
        raise TypeError(f"args is {args!r}, expected a mapping of keyword arguments or a list of positional arguments")
    try:
        task = request(**args) if isinstance(args, Mapping) else request(*args)
    except BadArguments as error:
        raise TypeError(f"{error}; pass the handler's arguments with quorate.Cron(rule, args=...)") from None
    encoded = msgspec.json.encode(escape_data(task["args"]))
    if len(encoded) > MAX_DECLARED_ARGS_BYTES:
        raise ValueError(f"args take {len(encoded):,} bytes as JSON, expected at most {MAX_DECLARED_ARGS_BYTES:,}")
    if b'"$result":' in encoded:
        raise ValueError("args contain a handle, but a scheduled task has no dependencies")
    return encoded
