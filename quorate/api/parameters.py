"""The query structs that several resources share, and the types of path parameters.

A field of a query struct is one query parameter. The server validates it against its type, and OpenAPI describes it
with its line in the `Attributes` section.
"""

from typing import Annotated, Any, Final, Literal

import msgspec
from msgspec import Meta

from quorate.api.types import (
    DEFAULT_PAGE_SIZE,
    MAX_PAGE_SIZE,
    HandlerName,
    Identifier,
    PrimitiveName,
    SessionId,
    matching,
)
from quorate.conversion.blobs import BLOB_PATTERN
from quorate.scheduling.model import ulid
from quorate.scheduling.model.addresses import ADDRESS_DESCRIPTION, ADDRESS_PATTERN, SUBMISSION_ID_PATTERN
from quorate.scheduling.model.effects import KEY_DESCRIPTION, KEY_PATTERN
from quorate.scheduling.model.journal import SIGNAL_NAME_DESCRIPTION, SIGNAL_NAME_PATTERN

DEFAULT_NAMESPACE: Final = "default"

Consistency = Literal["linearizable", "stale"]
"""Read consistency. A "stale" read uses one peer's local state and works without quorum."""
PageSize = Annotated[int, Meta(ge=1, le=MAX_PAGE_SIZE)]
RecordNumber = Annotated[int, Meta(ge=0, le=10**15)]
KeyName = Annotated[str, matching(KEY_PATTERN.pattern, KEY_DESCRIPTION)]
SignalName = Annotated[str, matching(SIGNAL_NAME_PATTERN, SIGNAL_NAME_DESCRIPTION)]

_SELECTOR_PATTERN = f"(?:{ulid.PATTERN.pattern}|{SUBMISSION_ID_PATTERN.pattern}|{ADDRESS_PATTERN.pattern})"
TaskSelector = Annotated[str, matching(_SELECTOR_PATTERN, "a task ID or address")]
TaskReference = Annotated[
    str, matching(f"(?:{ulid.PATTERN.pattern}|{SUBMISSION_ID_PATTERN.pattern})", "a task ID or a submission ID")
]
BlobId = Annotated[str, matching(BLOB_PATTERN, "the ID of a blob")]

PATH_PARAMETERS: Final[dict[str, tuple[Any, str]]] = {
    "tasks/{id}": (TaskSelector, f"Task ID, or a percent-encoded address: {ADDRESS_DESCRIPTION}."),
    "signals/{name}": (SignalName, "Signal name."),
    "updates/{name}": (SignalName, "Update name."),
    "blobs/{id}": (BlobId, "Blob ID."),
    "sessions/{id}": (SessionId, "Session ID."),
    "namespaces/{name}": (Identifier, "Namespace name."),
    "schedules/{name}": (Identifier, "Schedule name."),
    "configs/{name}": (Identifier, "Task config name."),
    "rollouts/{name}": (HandlerName, "Handler name."),
    "{id}": (str, "ID of the resource."),
    "{name}": (PrimitiveName, "Name of the resource, percent-encoded."),
    "{key}": (KeyName, "Key in the key-value store."),
    "{number}": (RecordNumber, "Number of the record, as shown in its listing."),
}
"""The type and description of each path parameter. An entry that includes the preceding segment takes precedence."""


class Query(msgspec.Struct, kw_only=True):
    """The query parameters of an endpoint. This base class has none."""

    @property
    def scope(self) -> tuple[str | None, ...]:
        """The namespaces that the caller must be allowed to access. None stands for all namespaces."""
        return (getattr(self, "namespace", None),) if "namespace" in self.__struct_fields__ else ()


class NamespaceQuery(Query, kw_only=True):
    """Selects the namespace of an operation.

    Attributes:
        namespace: Namespace name.
    """

    namespace: Identifier = DEFAULT_NAMESPACE


class NamespaceFilterQuery(Query, kw_only=True):
    """Selects one namespace or all.

    Attributes:
        namespace: Namespace name. By default, all namespaces are included.
    """

    namespace: Identifier | None = None


class ReadQuery(Query, kw_only=True):
    """The query of an endpoint that reads the replicated state. Its handler runs once that state is recent enough.

    Attributes:
        consistency: `stale` reads the local replica without quorum and reports its age in a header.
    """

    consistency: Consistency = "linearizable"


class NamespaceReadQuery(ReadQuery, kw_only=True):
    """Reads from one namespace.

    Attributes:
        namespace: Namespace name.
    """

    namespace: Identifier = DEFAULT_NAMESPACE


class PageQuery(ReadQuery, kw_only=True):
    """Reads one page of a listing.

    Attributes:
        limit: Maximum number of items per page.
        cursor: Cursor returned with the previous page.
    """

    limit: PageSize = DEFAULT_PAGE_SIZE
    cursor: str | None = None


class FilteredPageQuery(PageQuery, kw_only=True):
    """Reads one page of a listing that covers one namespace or all.

    Attributes:
        namespace: Namespace name. By default, all namespaces are included.
    """

    namespace: Identifier | None = None


class PrefixQuery(PageQuery, kw_only=True):
    """Reads one page of the names in a namespace.

    Attributes:
        namespace: Namespace name.
        prefix: Return only keys or names with this prefix.
    """

    namespace: Identifier = DEFAULT_NAMESPACE
    prefix: str = ""


class ListingQuery(PageQuery, kw_only=True):
    """Reads one page of locks, barriers or similar primitives.

    Attributes:
        namespace: Namespace name. The default is `default`.
        all_namespaces: List all namespaces, sorted by namespace and name. It cannot be combined with `namespace`.
        prefix: Return only names with this prefix.
    """

    namespace: Identifier | None = None
    all_namespaces: bool = False
    prefix: str = ""

    @property
    def scope(self) -> tuple[str | None]:
        """All namespaces, or the selected one."""
        return (None if self.all_namespaces else self.namespace or DEFAULT_NAMESPACE,)
