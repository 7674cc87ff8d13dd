"""Somebody's name inside a text that the state remembers, as a refusal is.

Law: the same characters on every Python. `repr` does not keep it: it escapes what the Unicode tables of its interpreter
do not know yet, so one new emoji in the name of a lock would give peers different states.
"""

import re

_ESCAPED = re.compile(r"[\\\x00-\x1f\x7f-\xa0\xad\u200b-\u200f\u2028-\u202f\u2060-\u206f\ufeff]")
"""The backslash; and what moves the cursor, turns the direction of writing, or cannot be seen."""


def quoted(name: str) -> str:
    """As a literal of Python: `'Zürich'`, `"o'clock"`."""
    shown = _ESCAPED.sub(lambda found: ascii(found[0])[1:-1], name)
    if "'" in name and '"' not in name:
        return f'"{shown}"'
    return "'" + shown.replace("'", "\\'") + "'"
