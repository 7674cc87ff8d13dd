"""Resources: what a peer has, what an attempt holds of it while it runs, and what is left.

Law: amounts are whole thousandths, so that sums are exact and equal everywhere; memory is counted in bytes. A name that
a peer does not mention it has nothing of.
"""

import re
from collections.abc import Mapping
from typing import Final

MEMORY: Final = "memory"
CPU: Final = "cpu"
SCALE: Final = 1_000
MAX_AMOUNT: Final = (1 << 56) - 1
MAX_RESOURCES: Final = 16
NAME_PATTERN: Final = re.compile(r"[a-z0-9][a-z0-9._-]{0,62}", re.ASCII)
NAME_DESCRIPTION: Final = "1 to 63 of a-z, 0-9, `.`, `_` and `-`"
AMOUNT_DESCRIPTION: Final = "a number from 0 with at most 3 digits behind the point; memory in bytes, or like 2GiB"

_SIZE: Final = re.compile(r"(?P<number>[0-9]{1,15}(\.[0-9]{1,3})?) ?(?P<unit>KiB|MiB|GiB|TiB|kB|MB|GB|TB|B)?", re.ASCII)
_UNITS: Final = {
    "B": 1,
    "kB": 10**3,
    "MB": 10**6,
    "GB": 10**9,
    "TB": 10**12,
    "KiB": 1 << 10,
    "MiB": 1 << 20,
    "GiB": 1 << 30,
    "TiB": 1 << 40,
}


class InvalidAmountError(ValueError):
    """Says what was got and what was expected."""


def parse_amount(name: str, amount: object) -> int:
    """Of a number, or a text like `1.5` or `2GiB` (units for memory only). Raises BadAmount."""
    if isinstance(amount, bool) or not isinstance(amount, int | float | str):
        raise InvalidAmountError(f"expected {AMOUNT_DESCRIPTION}")
    text = amount if isinstance(amount, str) else _format_number(amount)
    match = _SIZE.fullmatch(text)
    if match is None or (match["unit"] and name != MEMORY):
        raise InvalidAmountError(f"got {text[:40]!r}, expected {AMOUNT_DESCRIPTION}")
    whole, _, fraction = match["number"].partition(".")
    exact = (int(whole) * SCALE + int(fraction.ljust(3, "0") or 0)) * _UNITS[match["unit"] or "B"]
    if exact > MAX_AMOUNT:
        raise InvalidAmountError(f"got {text}, expected at most {MAX_AMOUNT // SCALE:,}")
    return exact


def _format_number(amount: float) -> str:
    if isinstance(amount, int):
        return str(amount)
    text = f"{amount:.3f}"
    return text.rstrip("0").rstrip(".") if float(text) == amount else repr(amount)


def to_units(exact: int) -> int | float:
    """Thousandths as a number, as people write it."""
    return exact // SCALE if exact % SCALE == 0 else exact / SCALE


def fits(requires: Mapping[str, int], free: Mapping[str, int]) -> bool:
    return all(free.get(name, 0) >= amount for name, amount in requires.items())


def shortfall(requires: Mapping[str, int], free: Mapping[str, int]) -> dict[str, int]:
    """How much is lacking of each, by name in order."""
    return {name: requires[name] - free.get(name, 0) for name in sorted(requires) if requires[name] > free.get(name, 0)}


def free_resources(total: Mapping[str, int], held: Mapping[str, int]) -> dict[str, int]:
    """What is free of everything a peer has; less than nothing if it has lowered what it offers."""
    return {name: amount - held.get(name, 0) for name, amount in total.items()}
