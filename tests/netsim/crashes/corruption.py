"""Corrupt a peer's files by flipping a bit or truncating a file.

Corruption can hit any file in the data directory, in both used and unused bytes.
"""

from typing import NamedTuple

from quorate.netsim.world.clock import SeededEntropy

INCLUDE_PADDING_PROBABILITY = 0.15
"""Probability that a bit flip may also land in a file's preallocated zero padding."""


class CorruptedFiles(NamedTuple):
    """The files after corruption, and a description of the change."""

    files: dict[str, bytes]
    description: str


def flip_bit(files: dict[str, bytes], rng: SeededEntropy) -> CorruptedFiles:
    """Flip one random bit in one file."""
    name = _pick_file([name for name, data in sorted(files.items()) if data], rng)
    data = bytearray(files[name])
    used = (
        len(data) if rng.with_probability(INCLUDE_PADDING_PROBABILITY) else len(bytes(data).rstrip(b"\0")) or len(data)
    )
    offset, bit = rng.below(used), rng.below(8)
    data[offset] ^= 1 << bit
    return CorruptedFiles({**files, name: bytes(data)}, f"bit {bit} of byte {offset} of {name} flipped")


def truncate(files: dict[str, bytes], rng: SeededEntropy) -> CorruptedFiles:
    """Truncate one file at a random offset, at a sector boundary or near its start."""
    name = _pick_file([name for name, data in sorted(files.items()) if data], rng)
    length = rng.below(len(files[name]))
    kind = rng.below(4)
    if kind == 0:
        length -= length % 512
    elif kind == 1:
        length = min(length, rng.below(64))
    return CorruptedFiles(
        {**files, name: files[name][:length]}, f"{name} truncated to {length} of {len(files[name])} bytes"
    )


def _pick_file(names: list[str], rng: SeededEntropy) -> str:
    """Pick a file, favouring the newest WAL segment because it holds the latest flush."""
    segments = [name for name in names if name.startswith("wal-")]
    if segments and rng.with_probability(0.25):
        return segments[-1]
    return names[rng.below(len(names))]
