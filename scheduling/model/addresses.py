"""Addresses, which name a task by its idempotency key or unique key wherever its ID is accepted.

The ID of a transactional submission is an address too. It is its own idempotency key, and ends with its namespace.

Invariant: the key comes last and no other part can contain a comma, so no character of a key needs escaping.
"""

import re
from typing import Final, NamedTuple

from quorate.scheduling.model import ulid
from quorate.scheduling.model.handler import NAME_PATTERN

ADDRESS_PATTERN: Final = re.compile(
    rf"(?:id=({ulid.PATTERN.pattern}),)?"
    r"(?:namespace=([A-Za-z0-9][A-Za-z0-9._-]{0,62}),)?"
    rf"(?:handler=({NAME_PATTERN.pattern}),unique_key|key)=([^\x00-\x1f\x7f]{{1,200}})"
)
SUBMISSION_ID_PATTERN: Final = re.compile(r"tx-[0-9a-f]{32}(?:\.([A-Za-z0-9][A-Za-z0-9._-]{0,62}))?")
ADDRESS_DESCRIPTION: Final = "`[namespace=NAME,]key=KEY` or `[namespace=NAME,]handler=NAME,unique_key=KEY`"


class Address(NamedTuple):
    """The parts of an address. `str` returns its text."""

    namespace: str
    key: str
    handler: str = ""
    """If set, `key` is a unique key of this handler. Otherwise it is an idempotency key."""
    id: str = ""
    """If set, the task that the key has been resolved to. Only a repeated request can still reach another one."""

    def __str__(self) -> str:
        key_field = "unique_key" if self.handler else "key"
        parts = {"id": self.id, "namespace": self.namespace, "handler": self.handler, key_field: self.key}
        return ",".join([f"{name}={value}" for name, value in parts.items() if value])

    def describe_absence(self) -> str:
        """Return the error message for an address that no task has."""
        subject = f"of the handler {self.handler} has the unique key" if self.handler else "has the key"
        return f"no task {subject} {self.key!r} in namespace {self.namespace!r}, or it has been removed from history"


def format_submission_id(token: str, namespace: str) -> str:
    """Return the ID of a transactional submission. `token` has 32 random hexadecimal digits."""
    return f"tx-{token}" if namespace == "default" else f"tx-{token}.{namespace}"


def is_submission_id(text: object) -> bool:
    return isinstance(text, str) and SUBMISSION_ID_PATTERN.fullmatch(text) is not None


def parse_address(text: str, default_namespace: str = "default") -> Address | None:
    """Return the parts of an address, or None for any other text, such as a task ID."""
    if match := SUBMISSION_ID_PATTERN.fullmatch(text):
        return Address(match[1] or "default", text)
    match = ADDRESS_PATTERN.fullmatch(text)
    if match is None:
        return None
    task, namespace, handler, key = match.groups("")
    return Address(namespace or default_namespace, key, handler, task)


def build_address(
    handler: str, *, key: str | None = None, unique_key: str | None = None, namespace: str = "default"
) -> Address:
    """Return the address for the arguments of `find`, or raise `TypeError` or `ValueError`."""
    if (key is None) == (unique_key is None):
        raise TypeError("find needs exactly one of `key` and `unique_key`")
    if unique_key is not None and not handler:
        raise TypeError("handler: a unique key belongs to one handler; pass its function or its name")
    address = Address(namespace, key or "") if unique_key is None else Address(namespace, unique_key, handler)
    if parse_address(str(address)) != address:
        expected = "valid names, and a string of 1 to 200 characters without control characters as the key"
        raise ValueError(f"invalid address: got {str(address)!r:.300}, expected {expected}")
    return address
