"""Convert task requests that Python code has built to their JSON form.

Invariant: arguments are either converted by a decorated function's annotations or as values without an annotation.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec

from quorate.conversion.converter import Converter, Encoded, EncodedArray, EncodedObject
from quorate.conversion.durations import convert_durations, to_seconds
from quorate.conversion.formats import to_base_datetime
from quorate.conversion.plain import ConversionError, convert_named, get_tag
from quorate.conversion.references import (
    add_dependencies,
    escape_data,
    find_handles,
    list_dependencies,
    may_have_references,
)
from quorate.conversion.untyped import complete_json, encode_untyped

BY_NAME_ADVICE: Final = (
    "submit the decorated function instead of its name so that its annotations apply, or pass the JSON form"
)
_PLAIN_FIELDS: Final = frozenset({"handler", "args", "key", "namespace", "queue", "priority", "traceparent"})
"""The most common fields. A request that has no others needs no conversion of its options."""


def find_converter(request: Mapping[str, Any]) -> Converter | None:
    """Return the converter of the decorated function that built a task request, or None for any other request."""
    converter: Converter | None = getattr(request.get("args"), "converter", None)
    return converter if converter is not None and converter.name == request.get("handler") else None


def normalize_request(request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Convert the arguments, handles, durations, retry policy and nested requests of a task request.

    Raises:
        ConversionError: An argument that no annotation has converted is unsupported, or `not_before` is a duration.
    """
    return link_references(convert_fields(request))


def link_references(request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Make a converted request depend on the handles in its arguments, and escape the data that resembles them."""
    if not may_have_references(args := request.get("args")):
        return request
    listed = set(list_dependencies(request)) - set(find_handles(args))
    return add_dependencies(request) | {"args": escape_data(args, listed)}


def convert_fields(request: Mapping[str, Any]) -> Mapping[str, Any]:
    """Do all of `normalize_request` except `link_references`, which has to search the encoded arguments."""
    request = _check_arguments(request, "args")
    if _PLAIN_FIELDS.issuperset(request):
        return request
    if isinstance(request.get("not_before"), timedelta):
        raise ConversionError("not_before: got a timedelta, expected a datetime; use `delay` for a relative time")
    changed = convert_durations(request)
    changed |= {name: to_base_datetime(value) for name, value in request.items() if isinstance(value, datetime)}
    if request.get("after"):
        changed["after"] = list_dependencies(request)
    if "retry" in request:
        changed["retry"] = normalize_retry(request["retry"])
    if isinstance(throttle := request.get("throttle"), Mapping):
        changed["throttle"] = convert_durations(throttle)
    if isinstance(on_failure := request.get("on_failure"), Mapping):
        # `request()` may add task options, but a failure handler accepts only these two fields.
        call = {name: value for name, value in on_failure.items() if name in ("handler", "args")}
        changed["on_failure"] = escape_data(dict(_check_arguments(call, "on_failure.args")))
        if any(find_handles(changed["on_failure"])):
            raise ConversionError("on_failure: a failure handler cannot receive a handle; pass its `id` instead")
    if "partition" in request:
        changed["partition"] = _normalize_partition(request["partition"])
    return changed


def normalize_retry(retry: object) -> object:
    """Convert a `Retry`, or a mapping with its fields, to the JSON form of a retry policy."""
    if isinstance(retry, msgspec.Struct):
        fields = msgspec.to_builtins(retry)
        if "preset" in fields:
            del fields["schedule"]
        return {name: list(value) if isinstance(value, tuple) else value for name, value in fields.items()}
    if isinstance(retry, Mapping) and isinstance(retry.get("schedule"), list | tuple):
        return {**retry, "schedule": [to_seconds(delay) for delay in retry["schedule"]]}
    return retry


def _normalize_partition(partition: object) -> object:
    if isinstance(partition, msgspec.Struct):
        partition = {name: value for name, value in msgspec.structs.asdict(partition).items() if value is not None}
    if not isinstance(partition, Mapping) or not isinstance(compensation := partition.get("compensate"), Mapping):
        return partition
    return {**partition, "compensate": _check_arguments(build_compensation(compensation), "partition.compensate.args")}


def _check_arguments(request: Mapping[str, Any], field: str) -> Mapping[str, Any]:
    args = request.get("args")
    if not args or isinstance(args, Encoded):
        return request
    return {**request, "args": _encode_arguments(field, args, complete_json)}


def encode_untyped_arguments(args: Sequence[Any] | Mapping[str, Any]) -> Any:
    """Return the JSON form of the positional or keyword arguments of a handler that is called by its name."""
    data = _encode_arguments("args", args, encode_untyped)
    return EncodedArray(data) if isinstance(data, list) else EncodedObject(data)


def _encode_arguments(field: str, args: Any, encode: Callable[[Any, bool], Any]) -> Any:
    container = dict(args) if isinstance(args, Mapping) else list(args) if isinstance(args, tuple) else args
    data = convert_named(field, encode, container, True, advice=BY_NAME_ADVICE)
    if get_tag(data) != "dict":
        return data
    # The names of keyword arguments are never read as a tag.
    if not all(type(name) is str for name, _ in data["value"]):
        raise ConversionError("the names of keyword arguments must be strings", field)
    return dict(data["value"])


def build_compensation(compensation: Mapping[str, Any]) -> dict[str, Any]:
    """Keep only those fields of a task request that are allowed in a compensation (a task that undoes another)."""
    fields = {name: compensation[name] for name in ("handler", "args", "timeout", "retries") if name in compensation}
    retry = compensation.get("retry")
    if isinstance(retry, Mapping) and "max" in retry:
        fields.setdefault("retries", retry["max"])
    return convert_durations(fields)
