"""Deterministic quoting of user-supplied names in text that becomes replicated state.

Invariant: the output is the same on every Python version. `repr` is unsuitable because it escapes characters that the
interpreter's Unicode tables do not know, so a new emoji in a lock name would make replicas diverge.
"""

import re

_ESCAPED = re.compile(r"[\\\x00-\x1f\x7f-\xa0\xad\u200b-\u200f\u2028-\u202f\u2060-\u206f\ufeff]")
"""Matches backslashes, control characters, bidirectional overrides and invisible characters."""


def quoted(name: str) -> str:
    """Format a name as a Python string literal, such as `'Zürich'` or `"o'clock"`."""
    # `ascii` returns the character's escape sequence in quotes, which the slice removes.
    shown = _ESCAPED.sub(lambda found: ascii(found[0])[1:-1], name)
    if "'" in name and '"' not in name:
        return f'"{shown}"'
    return "'" + shown.replace("'", "\\'") + "'"
