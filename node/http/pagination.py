"""Parses integer parameters, the page size of list endpoints, and the cursor of the endpoints that sort by name."""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode

from quorate.api.types import DEFAULT_PAGE_SIZE, MAX_NAME_LENGTH, MAX_PAGE_SIZE
from quorate.node.admission.errors import ProblemError, invalid_field


def parse_integer(text: str, field: str, minimum: int = 0, maximum: int = 10**15) -> int:
    if not (text.isascii() and text.isdigit() and len(text) <= 20 and minimum <= int(text) <= maximum):
        raise invalid_field(field, f"got {text[:20]!r}, expected an integer from {minimum} to {maximum}")
    return int(text)


def parse_limit(text: str | None) -> int:
    return DEFAULT_PAGE_SIZE if text is None else parse_integer(text, "limit", 1, MAX_PAGE_SIZE)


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
