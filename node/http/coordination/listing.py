"""Selects one page of locks, barriers or similar primitives, in one namespace or in all."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice

from quorate.consensus.fsm.records.locks import Address
from quorate.node.admission.errors import invalid_field
from quorate.node.http.pagination import (
    decode_address_cursor,
    decode_name_cursor,
    encode_address_cursor,
    encode_name_cursor,
    parse_limit,
)
from quorate.node.http.request import HttpRequest, parse_flag, parse_namespace

Scan = Callable[[str, str | None, str, tuple[str, str]], Iterator[Address]]
"""Iterates over addresses, given the kind, the namespace, a name prefix and the namespace and name to start after."""


@dataclass(frozen=True)
class Listing:
    """The validated parameters of a list request. `namespace` is None for all namespaces."""

    namespace: str | None
    prefix: str
    after: tuple[str, str]
    limit: int

    def select(self, scan: Scan, kind: str) -> tuple[list[Address], str | None]:
        """Return the addresses on the page and the cursor of the next page."""
        found = list(islice(scan(kind, self.namespace, self.prefix, self.after), self.limit + 1))
        if len(found) <= self.limit:
            return found, None
        _, namespace, name = found[-2]
        return found[:-1], encode_name_cursor(name) if self.namespace else encode_address_cursor(namespace, name)


def parse_listing(request: HttpRequest) -> Listing:
    """Parse the query of a list request, and check the caller's access."""
    query = request.query
    if not parse_flag(query, "all_namespaces"):
        namespace = parse_namespace(request)
        after = namespace, decode_name_cursor(query.get("cursor"))
        return Listing(namespace, query.get("prefix", ""), after, parse_limit(query.get("limit")))
    request.authorize(None)
    if "namespace" in query:
        raise invalid_field("all_namespaces", "`all_namespaces` cannot be combined with `namespace`; remove one")
    after = decode_address_cursor(query.get("cursor"))
    return Listing(None, query.get("prefix", ""), after, parse_limit(query.get("limit")))
