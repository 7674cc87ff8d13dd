"""Shorten untrusted text, and make it safe to show on a terminal."""

import re
from typing import Final

_ESCAPE_SEQUENCE: Final = re.compile(r"\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b]*(?:\x07|\x1b\\)")
_CONTROL_CHARACTER: Final = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069]")


def strip_control_characters(text: str) -> str:
    """Remove escape sequences, and replace line breaks, other control characters and bidi overrides with spaces.

    Tabs are kept.
    """
    return text if text.isprintable() else _CONTROL_CHARACTER.sub(" ", _ESCAPE_SEQUENCE.sub("", text))


def shorten(text: str, max_chars: int) -> str:
    """Return at most `max_chars` characters. A text that was longer ends with `...`, so that the reader can tell."""
    return text if len(text) <= max_chars else f"{text[: max_chars - 3]}..."
