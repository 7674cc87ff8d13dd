"""Checks every response of an in-process HTTP server against the OpenAPI document.

The `openapi_contract` fixture is automatic, so every test of an endpoint also tests its declaration. The check is
stricter than the document: a response must not have undocumented properties or headers, and the parameters and body
of an accepted request must be ones that the document allows.
"""

import json
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any
from urllib.parse import parse_qsl, unquote

import jsonschema_rs
import pytest
from aiohttp import web
from aiohttp.web_request import BaseRequest

from quorate.api.endpoint import JSON, NDJSON
from quorate.node.http.connection import HttpConnection
from quorate.node.http.openapi import build_document
from quorate.node.http.request import HttpRequest
from quorate.node.http.route import Router

GENERIC_HEADERS = {
    "cache-control",
    "connection",
    "content-length",
    "content-security-policy",
    "content-type",
    "date",
    "referrer-policy",
    "server",
    "transfer-encoding",
    "x-accel-buffering",
    "x-content-type-options",
}
"""Response headers that are meant for browsers, proxies and HTTP libraries, and that the document omits."""
MAX_CHECKED_BYTES = 256 * 1024
"""Only the start of a larger stream is checked, so that the check does not distort the tests of memory use."""

Operation = tuple[str, str]
"""A path template and a lowercase method."""


@cache
def _document() -> dict[str, Any]:
    document: dict[str, Any] = json.loads(build_document("test"))
    return document


@cache
def _router() -> Router:
    return Router()


def _resolve(node: dict[str, Any]) -> dict[str, Any]:
    if "$ref" not in node:
        return node
    *_, kind, name = node["$ref"].split("/")
    resolved: dict[str, Any] = _document()["components"][kind][name]
    return resolved


@cache
def _validator(schema_json: str) -> Any:
    """Compile a schema so that structs reject the properties that they do not document."""
    schema = json.loads(schema_json)
    shared = dict.fromkeys(schema.get("properties", ()), True)
    schemas = {
        name: {**struct, "properties": shared | struct["properties"], "additionalProperties": False}
        if "properties" in struct
        else struct
        for name, struct in _document()["components"]["schemas"].items()
    }
    return jsonschema_rs.Draft202012Validator({**schema, "components": {"schemas": schemas}}, validate_formats=True)


def _check_json(schema: dict[str, Any], text: bytes) -> Iterator[str]:
    for error in _validator(json.dumps(schema)).iter_errors(json.loads(text)):
        yield f"{error.instance_path}: {error.message[:600]}"


def _check_text(name: str, schema: dict[str, Any], text: str) -> Iterator[str]:
    value: object = text
    if schema["type"] == "boolean":
        value = {"": True, "true": True, "false": False}.get(text, text)
    elif schema["type"] in ("integer", "number"):
        try:
            value = float(text)
        except ValueError:
            value = text
    if not _validator(json.dumps(schema)).is_valid(value):
        yield f"{name}={text!r} does not match {schema}"


class Exchange:
    """A request to a known operation, and its response so far."""

    def __init__(self, request: BaseRequest, operation: Operation, path_parameters: dict[str, str]) -> None:
        self._request = request
        self._operation = _document()["paths"][operation[0]][operation[1]]
        self._path_parameters = path_parameters
        self._schema: dict[str, Any] | None = None
        self._is_ndjson = False
        self._unchecked = b""
        self._size_bytes = 0

    def check_head(self, status: int, headers: Mapping[str, str]) -> Iterator[str]:
        if str(status) not in self._operation["responses"]:
            yield "the status is not documented"
            return
        described = _resolve(self._operation["responses"][str(status)])
        documented = {name.lower(): header for name, header in described["headers"].items()}
        for name, value in headers.items():
            if name.lower() in documented:
                yield from _check_text(name, _resolve(documented[name.lower()])["schema"], value)
            elif name.lower() not in GENERIC_HEADERS:
                yield f"the header {name} is not documented"
        media_type = headers.get("Content-Type", "").partition(";")[0]
        content = described.get("content", {})
        if media_type in content:
            self._is_ndjson = media_type == NDJSON
            self._schema = content[media_type]["schema"] if media_type.endswith("json") else None
        elif self._request.method != "HEAD" and (media_type or content):
            yield f"the media type {media_type!r} is not documented"
        if status < 300:
            yield from self._check_accepted_request()

    def _check_accepted_request(self) -> Iterator[str]:
        query = dict(parse_qsl(self._request.raw_path.partition("?")[2], keep_blank_values=True))
        for parameter in self._operation["parameters"]:
            name = parameter["name"]
            source = {"query": query, "header": self._request.headers, "path": self._path_parameters}
            text = source[parameter["in"]].get(name)
            if text is not None:
                yield from _check_text(name, parameter["schema"], text)
            elif parameter["required"]:
                yield f"the request was accepted without the required parameter {name}"
        body = vars(self._request).get("checked_body")
        # A stream is accepted even if some of its lines are invalid.
        if body and len(body) <= MAX_CHECKED_BYTES and self._request.content_type != NDJSON:
            if "requestBody" not in self._operation:
                yield "the request body is not documented"
            else:
                schema = self._operation["requestBody"]["content"][JSON]["schema"]
                yield from (f"accepted request: {problem}" for problem in _check_json(schema, body))

    def check_body(self, data: bytes, *, is_last: bool) -> Iterator[str]:
        self._size_bytes += len(data)
        if self._schema is None or self._size_bytes > MAX_CHECKED_BYTES:
            self._unchecked = b""
            return
        self._unchecked += data
        if self._is_ndjson:
            *values, self._unchecked = self._unchecked.split(b"\n")
        else:
            values = [self._unchecked] if is_last else []
        for value in filter(None, values):
            yield from _check_json(self._schema, value)


def _find_exchange(request: BaseRequest) -> Exchange | None:
    found = _router().find(request.raw_path.partition("?")[0]) if isinstance(request.protocol, HttpConnection) else None
    if found is None or request.method not in found:
        return None
    template = found[request.method].endpoint.path
    segments = zip(request.raw_path.partition("?")[0].split("/"), template.split("/"), strict=True)
    parameters = {declared[1:-1]: unquote(segment) for segment, declared in segments if declared.startswith("{")}
    return Exchange(request, (template, request.method.lower()), parameters)


@pytest.fixture(autouse=True)
def openapi_contract() -> Iterator[list[str]]:
    """Fail the test if a response differs from the OpenAPI document. Yield the differences found so far."""
    mismatches: list[str] = []
    stream = web.StreamResponse
    prepare, write, write_eof, read_body = stream.prepare, stream.write, stream.write_eof, HttpRequest.body

    def check_body(response: web.StreamResponse, data: bytes, *, is_last: bool) -> None:
        if (checked := vars(response).get("checked")) is not None:
            label, exchange = checked
            mismatches.extend(f"{label}: {problem}" for problem in exchange.check_body(bytes(data), is_last=is_last))

    async def checked_prepare(response: web.StreamResponse, request: BaseRequest) -> Any:
        if not response.prepared and (exchange := _find_exchange(request)) is not None:
            label = f"{request.method} {request.raw_path[:100]} -> {response.status}"
            vars(response)["checked"] = (label, exchange)
            mismatches.extend(
                f"{label}: {problem}" for problem in exchange.check_head(response.status, response.headers)
            )
            if isinstance(response, web.Response):
                check_body(response, response.body if isinstance(response.body, bytes) else b"", is_last=True)
                del vars(response)["checked"]
        return await prepare(response, request)

    async def checked_write(response: web.StreamResponse, data: bytes) -> None:
        check_body(response, data, is_last=False)
        await write(response, data)

    async def checked_write_eof(response: web.StreamResponse, data: bytes = b"") -> None:
        check_body(response, data, is_last=True)
        vars(response).pop("checked", None)
        await write_eof(response, data)

    async def recorded_body(request: HttpRequest) -> bytes:
        body = vars(request.raw)["checked_body"] = await read_body(request)
        return body

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stream, "prepare", checked_prepare)
        patch.setattr(stream, "write", checked_write)
        patch.setattr(stream, "write_eof", checked_write_eof)
        patch.setattr(HttpRequest, "body", recorded_body)
        yield mismatches
    assert not mismatches, "responses differ from /openapi.json:\n" + "\n".join(dict.fromkeys(mismatches))
