"""Parses the page size of list endpoints, and the pagination cursor of the endpoints that sort by name."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode

from quorate.api.types import DEFAULT_PAGE_SIZE, MAX_NAME_LENGTH, MAX_PAGE_SIZE
from quorate.node.admission.errors import ProblemError, invalid_field


def parse_limit(text: str | None) -> int:
    if text is None:
        return DEFAULT_PAGE_SIZE
    if not (text.isascii() and text.isdigit() and len(text) <= 6 and 1 <= int(text) <= MAX_PAGE_SIZE):
        raise invalid_field(
            "limit", f"invalid page size: got {text[:20]!r}, expected an integer from 1 to {MAX_PAGE_SIZE}"
        )
    return int(text)


def invalid_cursor() -> ProblemError:
    return invalid_field(
        "cursor", "invalid cursor; use the cursor from the previous page, or omit it for the first page"
    )


def encode_name_cursor(name: str) -> str:
    return urlsafe_b64encode(name.encode()).rstrip(b"=").decode()


def decode_name_cursor(cursor: str | None, max_length: int = MAX_NAME_LENGTH) -> str:
    if cursor is None:
        return ""
    try:
        name = urlsafe_b64decode(cursor.encode("ascii") + b"=" * (-len(cursor) % 4)).decode()
    except (binascii.Error, ValueError):
        name = ""
    if not 0 < len(name) <= max_length or encode_name_cursor(name) != cursor:
        raise invalid_cursor()
    return name


def encode_address_cursor(namespace: str, name: str) -> str:
    return encode_name_cursor(f"{namespace}/{name}")


def decode_address_cursor(cursor: str | None) -> tuple[str, str]:
    """Return the namespace and name after which the page starts. Both are empty for the first page."""
    namespace, slash, name = decode_name_cursor(cursor, 2 * MAX_NAME_LENGTH).partition("/")
    if cursor is not None and not slash:
        raise invalid_cursor()
    return namespace, name
