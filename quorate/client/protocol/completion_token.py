"""Completion tokens: strings that let another process wait for a submitted task.

A token contains the task ID and the idempotency key. It is not a credential.
"""

import base64
import binascii
import re

PREFIX = "qt1"
_ID = re.compile(r"[0-7][0-9A-HJKMNP-TV-Z]{25}")


def encode(task: str, key: str) -> str:
    return f"{PREFIX}.{task}.{base64.urlsafe_b64encode(key.encode()).decode().rstrip('=')}"


def decode(token: str) -> tuple[str, str]:
    """Return the task ID and the idempotency key, or raise `ValueError` for an invalid token."""
    parts = token.split(".")
    if len(parts) != 3 or parts[0] != PREFIX or not _ID.fullmatch(parts[1]):
        raise ValueError(f"got {token[:80]!r}, expected a completion token ({PREFIX}.<id>.<key>)")
    padded = parts[2] + "=" * (-len(parts[2]) % 4)
    try:
        return parts[1], base64.b64decode(padded, altchars=b"-_", validate=True).decode()
    except (binascii.Error, UnicodeDecodeError) as error:
        raise ValueError(f"the completion token of task {parts[1]} has a corrupt key: {error}") from error
