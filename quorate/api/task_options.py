"""Convert task options from a request to their stored form, and back for a response.

Peers and `@quorate.task` share this code. `quorate docs concepts/architecture` explains how to add an option.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from quorate.api.tasks import (
    HandlerCallInfo,
    PartitionInfo,
    PartitionRequest,
    TaskInfo,
    TaskRequest,
    ThrottleInfo,
    ThrottleRequest,
)
from quorate.conversion.plain import parse_exact_number, round_numbers
from quorate.conversion.requests import normalize_request
from quorate.scheduling.model.islands import PartitionRule
from quorate.scheduling.model.options import (
    Constraint,
    HandlerCall,
    InvalidOptionError,
    PartitionOptions,
    TaskOptions,
    Throttle,
)
from quorate.scheduling.model.schedules import MAX_DECLARED_ARGS_BYTES
from quorate.scheduling.placement.constraints import dump_constraints, parse_constraints
from quorate.scheduling.placement.resources import parse_amount, to_units

_FIELD_TYPES = TaskRequest.__annotations__


def parse_options(request: TaskRequest) -> dict[str, Any]:
    """Return the options that depend only on the request, as keyword arguments for `TaskOptions`."""
    fields: dict[str, Any] = {}
    if request.requires and (amounts := _parse_resources(request.requires)):
        fields["requires"] = amounts
    if request.where:
        fields["where"] = _parse_constraint_field("where", request.where)
    if request.prefer:
        fields["prefer"] = _parse_constraint_field("prefer", request.prefer)
    if request.strategy:
        fields["strategy"] = request.strategy
    if request.throttle is not None:
        fields["throttle"] = _parse_throttle(request.throttle, request.handler)
    if request.total_timeout:
        fields["total_timeout_ms"] = max(1, round(request.total_timeout * 1000))
    if isinstance(request.expires, int | float):
        # An expiry that has passed becomes the earliest time, so that the task cannot start.
        fields |= {"expires_in_ms": to_delay_ms(request.expires)} if request.expires > 0 else {"expires_at_ms": 1}
    if request.at_deadline != "nothing":
        if request.deadline is None:
            raise InvalidOptionError(
                "at_deadline", f"`at_deadline` is {request.at_deadline!r}, but the task has no deadline; set `deadline`"
            )
        fields["at_deadline"] = request.at_deadline
    if request.unique_key is not None:
        fields["unique_key"] = request.unique_key
    if request.debounce is not None or request.debounce_max is not None:
        fields["debounce_ms"], fields["debounce_max_ms"] = _parse_debounce(request)
    return fields


def to_delay_ms(seconds: float) -> int:
    """Convert the time until a moment, which may have passed. The result is at least 1, because 0 means unset."""
    return round(max(seconds, 0.001) * 1000)


def check_lasting_expiry(request: TaskRequest) -> None:
    """Reject an expiry that would cancel every task of a handler or schedule."""
    if isinstance(request.expires, int | float) and request.expires <= 0:
        raise InvalidOptionError("expires", f"got {request.expires:g}, expected more than 0 seconds")


def render_options(info: TaskInfo, options: TaskOptions, throttle: Throttle | None) -> None:
    """Add a task's stored options and its current throttle to a response."""
    if options.requires:
        info.requires = {name: to_units(amount) for name, amount in options.requires.items()}
    if options.where:
        info.where = dump_constraints(options.where)
    if options.prefer:
        info.prefer = dump_constraints(options.prefer)
    if options.unique_key:
        info.unique_key = options.unique_key
        info.debounce = options.debounce_ms / 1000 or None
        info.debounce_max = options.debounce_max_ms / 1000 or None
    if options.strategy:
        info.strategy = options.strategy
    if options.at_deadline != "nothing":
        info.at_deadline = options.at_deadline
    if options.total_timeout_ms:
        info.total_timeout = options.total_timeout_ms / 1000
    if options.config:
        info.config = options.config
    if options.partition is not None:
        info.partition = _render_partition(options.partition)
    if throttle is not None:
        period_s = throttle.per_ms / 1000 if throttle.starts else None
        info.throttle = ThrottleInfo(throttle.key, throttle.running or None, throttle.starts or None, period_s)


def parse_declared_options(
    handler: str, given: Mapping[str, Any]
) -> tuple[PartitionRule, TaskOptions | None, dict[str, str]]:
    """Return the partition rule, the other options and the labels that a decorator declares."""
    fields = {}
    for name, value in given.items():
        try:
            encoded = msgspec.json.encode(normalize_request({name: value})[name], enc_hook=dict)
            fields[name] = msgspec.json.Decoder(_FIELD_TYPES[name], float_hook=parse_exact_number).decode(encoded)
        except msgspec.ValidationError as error:
            problem, _, path = str(error).partition(" - at `$")
            raise InvalidOptionError(name + path.rstrip("`"), problem) from None
        except (TypeError, ValueError) as error:
            raise InvalidOptionError(name, str(error)) from None
    request = TaskRequest(handler=handler, **fields)
    check_lasting_expiry(request)
    options = parse_options(request)
    if (call := request.on_failure) is not None:
        options["on_failure"] = HandlerCall(call.handler, msgspec.json.encode(call.args))
        if len(options["on_failure"].args) > MAX_DECLARED_ARGS_BYTES:
            raise InvalidOptionError("on_failure.args", f"expected at most {MAX_DECLARED_ARGS_BYTES:,} bytes as JSON")
    partition = request.partition or PartitionRequest()
    if partition.compensate is not None:
        raise InvalidOptionError("partition.compensate", "a compensation undoes one call, so pass it to `.options()`")
    rule = PartitionRule(partition.on_partition, partition.island, partition.on_conflict, partition.merge)
    return rule, TaskOptions(**options) if options else None, dict(request.labels)


def _parse_throttle(throttle: ThrottleRequest, handler: str) -> Throttle:
    if throttle.running is None and throttle.starts is None:
        raise InvalidOptionError(
            "throttle",
            "the throttle has no limit; set `running` to limit concurrency, or `starts` and `per` to limit the start "
            "rate",
        )
    if (throttle.starts is None) != (throttle.per is None):
        raise InvalidOptionError(
            "throttle.per",
            "a throttle's `starts` and `per` must be set together to allow `starts` task starts every `per` seconds",
        )
    per_ms = round((throttle.per or 0) * 1000)
    return Throttle(throttle.key or handler, throttle.running or 0, throttle.starts or 0, per_ms)


def _parse_resources(requested: Mapping[str, float | str]) -> dict[str, int]:
    """Convert resource requests to exact thousandths of a unit, omitting zero amounts."""
    return {name: amount for name in sorted(requested) if (amount := parse_amount(name, requested[name]))}


def _parse_constraint_field(field: str, requested: Mapping[str, Any]) -> tuple[Constraint, ...]:
    try:
        return parse_constraints(round_numbers(requested))
    except InvalidOptionError as error:
        raise InvalidOptionError(f"{field}.{error.field}" if error.field else field, str(error)) from None


def _parse_debounce(request: TaskRequest) -> tuple[int, int]:
    """Return `debounce` and `debounce_max` in milliseconds."""
    debounce = request.debounce
    limit = request.debounce_max
    if debounce is None or (limit is not None and to_delay_ms(limit) < to_delay_ms(debounce)):
        raise InvalidOptionError("debounce_max", f"got {limit:g} seconds; set `debounce` to at most that many seconds")
    if request.unique_key is None:
        raise InvalidOptionError(
            "unique_key", "`debounce` needs a `unique_key` that identifies the submissions to merge"
        )
    for field in ("delay", "not_before", "held", "after"):
        if getattr(request, field):
            what = "`after` or a handle among its arguments" if field == "after" else f"`{field}`"
            raise InvalidOptionError(field, f"`debounce` decides when the task starts, so the task cannot have {what}")
    return to_delay_ms(debounce), 0 if limit is None else to_delay_ms(limit)


def _render_partition(options: PartitionOptions) -> PartitionInfo:
    undo = options.compensation
    return PartitionInfo(
        options.on_partition,
        "run" if options.run else "wait",
        options.on_conflict,
        options.merge or None,
        None if undo is None else HandlerCallInfo(undo.handler, msgspec.Raw(undo.args)),
    )
