"""The names a request may contain, as types that decode and describe themselves.

Law: what these patterns let through needs no quoting in logs, metrics, headers or paths. `(?!\\n)` after `$`: a
Python `$` would also match before a
final line feed.
"""

from typing import Annotated, Final

from msgspec import Meta

from quorate.scheduling.model.handler import NAME_DESCRIPTION, NAME_PATTERN
from quorate.scheduling.model.ulid import PATTERN

PATTERN_END: Final = r"$(?!\n)"

UlidString = Annotated[str, Meta(pattern=f"^{PATTERN.pattern}{PATTERN_END}", description="id of a task (ULID)")]
HandlerName = Annotated[
    str,
    Meta(pattern=f"^{NAME_PATTERN.pattern}{PATTERN_END}", description=NAME_DESCRIPTION),
]
Identifier = Annotated[
    str,
    Meta(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}" + PATTERN_END,
        description="1 to 63 letters, digits, `.`, `_` and `-`, beginning with a letter or digit",
    ),
]
ScheduleName = Annotated[
    str,
    Meta(
        pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}/[A-Za-z0-9][A-Za-z0-9._-]{0,62}" + PATTERN_END,
        description="a recurring task as `namespace/name`, e.g. `default/nightly`",
    ),
]
Key = Annotated[
    str,
    Meta(pattern=r"^[^\x00-\x1f\x7f]{1,200}" + PATTERN_END, description="1 to 200 characters, no control characters"),
]
Ref = Annotated[
    str,
    Meta(
        pattern=r"^[A-Za-z0-9_][A-Za-z0-9_.:-]{0,127}" + PATTERN_END,
        description="1 to 128 letters, digits, `_`, `.`, `:` and `-`, beginning with a letter, digit or `_`",
    ),
]
LabelValue = Annotated[str, Meta(max_length=256, description="at most 256 characters")]
_ERROR: Final = r"[A-Za-z_][A-Za-z0-9_.]{0,127}(:[^\x00-\x1f\x7f;]{1,100})?"
ErrorName = Annotated[
    str,
    Meta(pattern=f"^{_ERROR}{PATTERN_END}", description="an error as `Class` or `Class:code`, e.g. `GatewayDown:503`"),
]
ErrorNames = Annotated[
    str,
    Meta(
        max_length=8_000,
        pattern=f"^ *{_ERROR} *(; *{_ERROR} *)*;?{PATTERN_END}",
        description="errors as `Class` or `Class:code`, with `;` between them",
    ),
]
