"""How bytes and dicts of tooz stand in the cluster.

Law: what is text is readable there as it is, and whatever it was comes back the same.
"""

import json
from base64 import b64decode, b64encode
from typing import Any
from urllib.parse import quote, quote_from_bytes, unquote_to_bytes

from tooz import utils

GROUP_KEY_PREFIX = "tooz.group."
"""How the keys of the values begin that say which groups there are."""


def encode_name(name: bytes | str) -> str:
    """Of a group, member or lock. What is not printable text is percent-encoded."""
    raw = name.encode() if isinstance(name, str) else name
    text = raw.decode(errors="replace")
    return text if "%" not in text and text.encode() == raw and text.isprintable() else quote_from_bytes(raw)


def decode_name(text: str) -> bytes:
    return unquote_to_bytes(text)


def group_to_key(group: str) -> str:
    """Keys of kept values have a small alphabet: `:2F` is a slash."""
    return GROUP_KEY_PREFIX + quote(group, safe="").replace("~", "%7E").replace("%", ":")


def key_to_group(key: str) -> str:
    return unquote_to_bytes(key.removeprefix(GROUP_KEY_PREFIX).replace(":", "%")).decode()


def encode_capabilities(capabilities: dict[str, Any] | None) -> Any:
    """As JSON if that says the same; else as tooz packs it for everybody: dates, sets, bytes."""
    try:
        if json.loads(json.dumps(capabilities)) == capabilities:
            return {"capabilities": capabilities}
    except (TypeError, ValueError):
        pass
    return {"packed": b64encode(utils.dumps(capabilities)).decode()}


def decode_capabilities(value: Any) -> Any:
    """Also of a member that did not join through tooz: whatever it says."""
    if not isinstance(value, dict):
        return value
    if "packed" in value:
        return utils.loads(b64decode(value["packed"]))
    return value.get("capabilities", value)
