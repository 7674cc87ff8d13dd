"""Every response type tolerates a newer peer, and every request type an older one."""

from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from quorate.api.compatibility import decode_response
from quorate.api.tasks import TaskInfo
from quorate.api.types import ProblemInfo
from quorate.client.protocol.messages import build_request
from quorate.scheduling.model.task import State
from tests.node.http.test_openapi import declared_endpoints

ENDPOINTS = list(declared_endpoints())
NEW_FIELD = "added_later"
SAMPLES: dict[type, Any] = {
    inspect.AnyType: 1,
    inspect.BoolType: True,
    inspect.BytesType: "AA==",
    inspect.DateTimeType: "2030-01-01T00:00:00Z",
    inspect.EnumType: "unheard_of",
    inspect.FloatType: 1e15,
    inspect.IntType: 2**62,
    inspect.LiteralType: "unheard_of",
    inspect.StrType: "text",
}


def list_response_types() -> list[Any]:
    found: set[type] = {ProblemInfo}
    for endpoint in ENDPOINTS:
        found.update([endpoint.response], endpoint.other_responses, *(variant.types for variant in endpoint.variants))
    return sorted(found - {bytes}, key=lambda kind: kind.__name__)


def build_newer(kind: inspect.Type) -> Any:
    """Return JSON data that has a new field in every object, a new value in every enumeration, and large numbers."""
    match kind:
        case inspect.Metadata(inner):
            return build_newer(inner)
        case inspect.UnionType(members):
            return build_newer(next(each for each in members if not isinstance(each, inspect.NoneType)))
        case inspect.StructType():
            assert kind.tag is None, "an older client cannot decode a new variant; use a `kind` field instead"
            return {NEW_FIELD: [1], **{field.encode_name: build_newer(field.type) for field in kind.fields}}
        case inspect.CollectionType(item):
            return [build_newer(item)]
        case inspect.TupleType(items):
            return [build_newer(item) for item in items]
        case inspect.DictType(key, value):
            return {str(build_newer(key)): build_newer(value)}
    return SAMPLES[type(kind)]


@pytest.mark.parametrize("kind", list_response_types())
def test_response_of_a_newer_peer_keeps_its_unknown_values(kind: Any) -> None:
    body = msgspec.json.encode(build_newer(inspect.type_info(kind)))
    encoded = msgspec.json.encode(decode_response(body, kind))
    assert encoded.count(b"unheard_of") == body.count(b"unheard_of")
    assert NEW_FIELD.encode() not in encoded


def test_unknown_state_is_unfinished_and_stays_invalid_elsewhere() -> None:
    info = decode_response(b'{"id":"a","state":"paused"}', TaskInfo)
    assert (info.state.value, str(info.state), info.has_ended) == ("paused", "paused", False)
    with pytest.raises(msgspec.ValidationError):
        msgspec.convert("paused", State)


@pytest.mark.parametrize("body", [b'{"state":"new"}', b'{"id":"a","state":1}', b'{"id":"a","state":"new","peer":1}'])
def test_malformed_response_is_still_invalid(body: bytes) -> None:
    with pytest.raises(msgspec.ValidationError):
        decode_response(body, TaskInfo)


def find_structs(kind: object) -> Iterator[Any]:
    if isinstance(kind, inspect.StructType):
        yield kind.cls
    if isinstance(kind, inspect.Type | inspect.Field):
        kind = msgspec.structs.astuple(kind)
    for part in kind if isinstance(kind, tuple) else ():
        yield from find_structs(part)


def test_every_struct_in_a_request_omits_its_defaults() -> None:
    requests = inspect.multi_type_info([kind for endpoint in ENDPOINTS for kind in endpoint.requests])
    assert {kind.__struct_config__.omit_defaults for kind in find_structs(requests)} == {True}


def list_defaults(kind: type[msgspec.Struct]) -> dict[str, Any]:
    fields = msgspec.structs.fields(kind)
    return {field.encode_name: field.default for field in fields if field.default is not msgspec.NODEFAULT}


def test_client_sends_no_field_or_parameter_that_has_its_default() -> None:
    for endpoint in ENDPOINTS:
        body = list_defaults(endpoint.requests[0]) if endpoint.requests else {}
        request = build_request(endpoint, "0" * 26, body=body, query=list_defaults(endpoint.query))
        assert (request.body, request.query.keys() - {"namespace"}) == (b"{}", set()), endpoint.name
