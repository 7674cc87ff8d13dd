"""Load time zones from the system database or the tzdata package.

Invariant: only the peer that validates a schedule and the leader that computes its occurrences read time zones. The
results are stored in the log, so peers with different tzdata versions cannot diverge.
"""

import re
from datetime import tzinfo
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

_NAME: Final = re.compile(r"[A-Za-z][A-Za-z0-9_+-]*(?:/[A-Za-z0-9_+-]+){0,2}", re.ASCII)


@lru_cache(maxsize=1_000)
def load_zone(name: str) -> tzinfo | None:
    """Load a zone by IANA name, such as `Europe/Berlin`. Return None if it is unknown."""
    if not _NAME.fullmatch(name):
        return None
    try:
        return ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):
        return None
