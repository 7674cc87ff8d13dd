"""The time zones this peer knows: those of its system, else those of the package tzdata.

Law: only the peer that is asked for a rule, and the leader that reckons its occasions, look in here. What they find
goes as data into the log, so tables of different years do no harm to the state.
"""

import re
from datetime import tzinfo
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_+-]*(?:/[A-Za-z0-9_+-]+){0,2}", re.ASCII)


@lru_cache(maxsize=1_000)
def load_zone(name: str) -> tzinfo | None:
    """By its IANA name, such as `Europe/Berlin`; None if it is not known here."""
    if not _NAME.fullmatch(name):
        return None
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None
