"""Parse and compare resource amounts.

Invariant: amounts are integer thousandths of a unit, so sums are exact and equal on all peers. The unit of memory is
the byte. A peer has none of a resource that it does not list.
"""

import re
from collections.abc import Mapping
from typing import Final

from quorate.scheduling.model.options import InvalidOptionError

MEMORY: Final = "memory"
CPU: Final = "cpu"
SCALE: Final = 1_000
MAX_AMOUNT: Final = (1 << 56) - 1
MAX_RESOURCES: Final = 16
NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
NAME_DESCRIPTION: Final = "1 to 63 characters from a-z, 0-9, `.`, `_` and `-`"
AMOUNT_DESCRIPTION: Final = (
    "a non-negative number with at most 3 decimal places (for memory, bytes or a size such as 2GiB)"
)

_SIZE: Final = re.compile(r"(?P<number>[0-9]{1,15}(\.[0-9]{1,3})?) ?(?P<unit>KiB|MiB|GiB|TiB|kB|MB|GB|TB|B)?", re.ASCII)


_DECIMAL_UNITS: Final = {"B": 1, "kB": 10**3, "MB": 10**6, "GB": 10**9, "TB": 10**12}
_UNITS: Final = _DECIMAL_UNITS | {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}


def parse_amount(name: str, amount: object) -> int:
    """Convert a number or a string such as `1.5` or `2GiB` to thousandths. Only memory can have a unit.

    Raises:
        InvalidOptionError: The amount is malformed or too large.
    """
    text = repr(float(amount)).removesuffix(".0") if isinstance(amount, float) else str(amount)
    match = _SIZE.fullmatch(text)
    if match is None or (match["unit"] and name != MEMORY):
        raise InvalidOptionError(f"requires.{name}", f"got {text[:40]!r}, expected {AMOUNT_DESCRIPTION}")
    whole, _, fraction = match["number"].partition(".")
    thousandths = (int(whole) * SCALE + int(fraction.ljust(3, "0") or 0)) * _UNITS[match["unit"] or "B"]
    if thousandths > MAX_AMOUNT:
        raise InvalidOptionError(f"requires.{name}", f"got {text}, expected at most {MAX_AMOUNT // SCALE:,}")
    return thousandths


def to_units(thousandths: int) -> int | float:
    """Convert thousandths to whole units for display."""
    return thousandths // SCALE if thousandths % SCALE == 0 else thousandths / SCALE


def fits(requires: Mapping[str, int], free: Mapping[str, int]) -> bool:
    return all(free.get(name, 0) >= amount for name, amount in requires.items())


def free_resources(total: Mapping[str, int], held: Mapping[str, int]) -> dict[str, int]:
    """Return a peer's unused resources. An amount can be negative after the peer has reduced its capacity."""
    return {name: amount - held.get(name, 0) for name, amount in total.items()}
