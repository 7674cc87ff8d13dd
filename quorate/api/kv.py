"""Schemas and endpoints for the key-value store."""

from datetime import datetime
from typing import Annotated, Any, Final

import msgspec
from msgspec import Meta

from quorate.api.endpoint import KEY_HEADERS, Resource, read
from quorate.api.parameters import NamespaceQuery, NamespaceReadQuery, PrefixQuery
from quorate.api.types import SessionId
from quorate.scheduling.model.effects import COUNTER_MAX

MAX_TTL_S: Final = 10 * 365 * 24 * 3600


class IncrementRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """An atomic change to a counter. A missing key counts as 0.

    Attributes:
        delta: Amount to add. May be negative.
    """

    delta: Annotated[int, Meta(ge=-COUNTER_MAX, le=COUNTER_MAX)] = 1


class KeyValueInfo(msgspec.Struct):
    """An entry in the key-value store.

    Attributes:
        key: Key of the entry.
        value: The stored JSON value.
        version: Version of the value, also returned as the ETag.
        at: Time of the latest write.
        task: ID of the task that wrote the value. Null if a client wrote it.
        principal: Principal that wrote the value.
    """

    namespace: str
    key: str
    value: Any
    version: int
    at: datetime
    task: str | None
    principal: str


class CounterInfo(msgspec.Struct):
    """The value and version of a counter after an increment.

    Attributes:
        key: Key of the entry.
        value: The new count.
        version: Version of the entry.
    """

    namespace: str
    key: str
    value: int
    version: int


class KeyVersionInfo(msgspec.Struct):
    """The version of a key after a write.

    Attributes:
        key: Key of the entry.
        version: Version of the entry.
    """

    namespace: str
    key: str
    version: int


class KeyValueListInfo(msgspec.Struct):
    """A page of entries, sorted by key.

    Attributes:
        values: The entries on this page.
        cursor: Cursor of the next page. Null on the last page.
    """

    values: list[KeyValueInfo]
    cursor: str | None = None


class PutValueQuery(NamespaceQuery, kw_only=True):
    """The lifetime of a value.

    Attributes:
        ttl: Seconds until the key expires. 0 means never.
        session: Delete the key when this session ends.
    """

    ttl: Annotated[float, Meta(ge=0, le=MAX_TTL_S)] = 0
    session: SessionId | None = None


_ENTRY: Final = Resource("/v1/kv/{key}", "kv_", NamespaceQuery)

LIST: Final = read("/v1/kv", "kv_list", "List key-value entries", KeyValueListInfo, PrefixQuery)
GET: Final = _ENTRY.get(
    "kv_get",
    "Get a key-value entry; the ETag is its version",
    KeyValueInfo,
    NamespaceReadQuery,
    response_headers=("ETag",),
)
PUT: Final = _ENTRY.put(
    "kv_put",
    "Store the JSON request body under a key",
    "submit",
    None,
    KeyVersionInfo,
    query=PutValueQuery,
    accepts_any_json=True,
    response_headers=("ETag",),
    headers=("If-Match", "If-None-Match", *KEY_HEADERS),
)
INCREMENT: Final = _ENTRY.action(
    "increment",
    "Increment a counter atomically",
    "submit",
    IncrementRequest,
    CounterInfo,
    body_required=True,
    headers=KEY_HEADERS,
)
DELETE: Final = _ENTRY.delete(
    "kv_delete", "Delete a key", "submit", headers=("If-Match", "If-None-Match", *KEY_HEADERS)
)
