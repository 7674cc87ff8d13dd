"""Limits the nesting depth of JSON values.

The depth is read from the encoded text, because visiting each item of a large value in Python takes ten times as long.

Invariant: the depth of valid JSON text equals that of its decoded value. Brackets inside strings do not count.
"""

from itertools import accumulate
from typing import Final

from quorate.conversion.plain import encode_json
from quorate.node.admission.errors import ProblemError, invalid_field

MAX_DEPTH: Final = 64
"""Maximum nesting depth of arrays and objects in `args`."""

_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
"""Turns each bracket into the change of the depth, as a signed byte."""
_OTHER_BYTES: Final = bytes(set(range(256)) - set(b'[{]}"'))


def measure_depth(text: bytes) -> int:
    """Return how deeply the arrays and objects in valid JSON text are nested. A scalar has the depth 0."""
    if b"\\" in text:
        # Escaped backslashes go first, so that the quote in `\\"` still ends its string.
        text = text.replace(b"\\\\", b"").replace(b'\\"', b"")
    # Two adjacent quotes have no bracket between them, so removing them changes nothing but leaves less to split.
    outline = text.translate(_STEPS, _OTHER_BYTES).replace(b'""', b"")
    outside_strings = b"".join(outline.split(b'"')[::2])
    return max(accumulate(memoryview(outside_strings).cast("b")), default=0)


def check_depth(text: bytes, field: str, envelope_levels: int = 0) -> None:
    """Raise `ProblemError` if valid JSON text is nested too deeply.

    If the text is a request, `envelope_levels` is the largest number of its own levels that can enclose a value.
    """
    levels = MAX_DEPTH + envelope_levels
    # The number of opening brackets bounds the depth. On long strings, `replace` is many times as fast as `count`.
    openings = len(text) - len(text.replace(b"[", b"", levels + 1).replace(b"{", b"", levels + 1))
    if openings > levels and measure_depth(text) > levels:
        raise too_deep(field)


def encode_within_depth(data: object, field: str) -> bytes:
    """Return JSON data as compact text, or raise `ProblemError` if it is nested too deeply."""
    try:
        text = encode_json(data)
    except RecursionError:
        raise too_deep(field) from None
    check_depth(text, field)
    return text


def too_deep(field: str) -> ProblemError:
    return invalid_field(field, f"the value is nested too deeply; expected at most {MAX_DEPTH} levels")
