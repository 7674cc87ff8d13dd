"""Task IDs in ULID format (github.com/ulid/spec): a 48-bit time and 80 random bits, in Crockford base32.

IDs sort by time. The caller supplies the random bits, which keeps simulations deterministic.

In a sharded cluster, an ID can carry the tag of its shard. The highest bit of its time is then set, and the tag takes
the place of the first 20 random bits. No untagged ID can be mistaken for a tagged one before the year 6429.
"""

import re
from functools import lru_cache
from hashlib import blake2b

from quorate.scheduling.model.task import TaskId

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
ID_BITS = 128
RANDOM_BITS = 80
KEY_BYTES = 16
TAG_LENGTH = 4
TAGGED = "4"
"""The first character of an ID that has a shard tag."""
PAIRS = tuple([high + low for high in ALPHABET for low in ALPHABET])
"""Lookup table from ten bits to two characters."""
PATTERN = re.compile(f"[0-7][{ALPHABET}]{{25}}", re.ASCII)


def make(wall_ms: int, randomness: int) -> TaskId:
    """Build an ID from Unix milliseconds and 80 random bits. Raises `ValueError` if either is out of range."""
    if not 0 <= wall_ms < 1 << (ID_BITS - RANDOM_BITS) or not 0 <= randomness < 1 << RANDOM_BITS:
        raise ValueError(f"{wall_ms} ms and {randomness:#x} do not fit 48 and 80 bits")
    return TaskId(_encode_time(wall_ms) + _encode_40_bits(randomness >> 40) + _encode_40_bits(randomness))


@lru_cache(maxsize=16)
def _encode_time(wall_ms: int) -> str:
    return PAIRS[wall_ms >> 40] + _encode_40_bits(wall_ms)


def _encode_40_bits(bits: int) -> str:
    return f"{PAIRS[bits >> 30 & 1023]}{PAIRS[bits >> 20 & 1023]}{PAIRS[bits >> 10 & 1023]}{PAIRS[bits & 1023]}"


def derive(parent: TaskId, nth: int | str, key: bytes = b"") -> TaskId:
    """Return the ID of the nth task that the handler of `parent` submits.

    The ID is the same in every attempt of `parent`, so a retry creates no duplicates. It cannot be computed without
    the secret `key`.
    """
    digest = blake2b(f"{parent}/{nth}".encode(), digest_size=RANDOM_BITS // 8, key=key, person=b"staged").digest()
    bits = int.from_bytes(digest, "big")
    return with_tag(TaskId(parent[:10] + _encode_40_bits(bits >> 40) + _encode_40_bits(bits)), tag_of(parent))


def with_tag(task: TaskId, tag: str) -> TaskId:
    """Return the ID with a shard tag, or unchanged if `tag` is empty."""
    return TaskId(f"{TAGGED}{task[1:10]}{tag}{task[10 + TAG_LENGTH :]}") if tag else task


def tag_of(task: str) -> str:
    """Return the shard tag of an ID, or "" if it has none or is malformed."""
    return task[10 : 10 + TAG_LENGTH] if task.startswith(TAGGED) and is_task_id(task) else ""


def is_task_id(text: str) -> bool:
    """Return whether the text is an uppercase ULID."""
    return PATTERN.fullmatch(text) is not None
