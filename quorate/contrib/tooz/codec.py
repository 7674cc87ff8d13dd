"""Encode tooz names and capabilities (the metadata of a group member) for storage in the cluster.

Decoding always restores the original value, and printable text stays readable when encoded.
"""

import json
from base64 import b64decode, b64encode
from contextlib import suppress
from hashlib import sha256
from typing import Any
from urllib.parse import quote, quote_from_bytes, unquote_to_bytes

from tooz import utils

GROUP_KEY_PREFIX = "tooz.group."
HASHED_KEY_PREFIX = GROUP_KEY_PREFIX + "::"
"""The key prefix for groups whose names are too long and are therefore hashed.

It cannot collide with the key of another group, in which every colon is followed by two hexadecimal digits.
"""
MAX_KEY_LENGTH = 200


def encode_name(name: bytes | str) -> str:
    """Convert a group, member or lock name to text, percent-encoding it unless it is printable."""
    raw = name.encode() if isinstance(name, str) else name
    text = raw.decode(errors="replace")
    return text if "%" not in text and text.encode() == raw and text.isprintable() else quote_from_bytes(raw)


def decode_name(text: str) -> bytes:
    return unquote_to_bytes(text)


def group_to_key(group: str) -> str:
    """Return the key under which a tooz group is stored in the key-value store.

    The name is percent-encoded with `:` in place of `%`, which keys cannot contain. For example, a slash becomes `:2F`.
    A name that is too long for a key is hashed.
    """
    key = GROUP_KEY_PREFIX + quote(group, safe="").replace("~", "%7E").replace("%", ":")
    return key if len(key) <= MAX_KEY_LENGTH else HASHED_KEY_PREFIX + sha256(group.encode()).hexdigest()


def has_hashed_key(group: str) -> bool:
    return group_to_key(group).startswith(HASHED_KEY_PREFIX)


def encode_group_state(group: str, state: str) -> str:
    """Encode a tooz group's state for the key-value store.

    A long group name is hashed in the key and cannot be recovered from it, so such a name is appended to the value.
    """
    return f"{state} {group}" if has_hashed_key(group) else state


def decode_group_state(value: str) -> str:
    return value.partition(" ")[0]


def decode_group_name(key: str, value: str) -> str:
    if key.startswith(HASHED_KEY_PREFIX):
        return value.partition(" ")[2]
    return unquote_to_bytes(key.removeprefix(GROUP_KEY_PREFIX).replace(":", "%")).decode()


def encode_capabilities(capabilities: dict[str, Any] | None) -> Any:
    """Encode a member's metadata ("capabilities") as JSON if that is lossless, or else with tooz's serializer."""
    with suppress(TypeError, ValueError):
        if json.loads(json.dumps(capabilities)) == capabilities:
            return {"capabilities": capabilities}
    return {"packed": b64encode(utils.dumps(capabilities)).decode()}


def decode_capabilities(value: Any) -> Any:
    """Decode a member's metadata ("capabilities"). A value that a non-tooz client published is returned as it is."""
    if not isinstance(value, dict):
        return value
    if "packed" in value:
        return utils.loads(b64decode(value["packed"]))
    return value.get("capabilities", value)
