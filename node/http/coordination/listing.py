"""Selects one page of locks, barriers or similar primitives, in one namespace or in all."""

from collections.abc import Callable, Iterator
from itertools import islice

from quorate.api.parameters import ListingQuery
from quorate.consensus.fsm.records.locks import Address
from quorate.node.admission.errors import invalid_field
from quorate.node.http.parameters import (
    decode_address_cursor,
    decode_name_cursor,
    encode_address_cursor,
    encode_name_cursor,
)

Scan = Callable[[str, str | None, str, tuple[str, str]], Iterator[Address]]
"""Iterates over addresses, given the kind, the namespace, a name prefix and the namespace and name to start after."""


def select_page(query: ListingQuery, scan: Scan, kind: str) -> tuple[list[Address], str | None]:
    """Return the addresses on the page and the cursor of the next page."""
    if query.all_namespaces and query.namespace:
        raise invalid_field("all_namespaces", "`all_namespaces` cannot be combined with `namespace`; remove one")
    (scope,) = query.scope
    after = decode_address_cursor(query.cursor) if scope is None else (scope, decode_name_cursor(query.cursor))
    found = list(islice(scan(kind, scope, query.prefix, after), query.limit + 1))
    if len(found) <= query.limit:
        return found, None
    _, namespace, name = found[-2]
    return found[:-1], encode_address_cursor(namespace, name) if scope is None else encode_name_cursor(name)
