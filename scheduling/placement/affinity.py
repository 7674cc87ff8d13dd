"""Rank peers for a task by rendezvous hashing (Thaler and Ravishankar, 1998).

Invariant: all peers compute the same ranking from the task ID and replicated state, without communicating. When a peer
joins or leaves, only its share of the tasks moves. The ranking is only a preference: the first peer whose claim is
committed runs the task.
"""

from collections.abc import Iterable
from functools import lru_cache
from zlib import crc32

from quorate.scheduling.model.task import TaskId

MASK = (1 << 64) - 1


@lru_cache(maxsize=1024)
def _peer_seed(peer: str) -> int:
    return crc32(peer.encode())


def affinity(task: TaskId, peer: str) -> int:
    """Return the pseudo-random rendezvous weight of a peer for a task."""
    return _mix(crc32(task.encode()) << 32 | _peer_seed(peer))


def _mix(bits: int) -> int:
    """Scramble a hash with the SplitMix64 finalizer (Steele et al., 2014).

    CRC is linear, so without this step the weights of two peers would be correlated across tasks.
    """
    bits = (bits ^ bits >> 30) * 0xBF58476D1CE4E5B9 & MASK
    bits = (bits ^ bits >> 27) * 0x94D049BB133111EB & MASK
    return bits ^ bits >> 31


def by_affinity(task: TaskId, peers: Iterable[str]) -> tuple[str, ...]:
    """Sort peers by descending affinity for the task."""
    bits = crc32(task.encode()) << 32
    return tuple([peer for _, peer in sorted([(-_mix(bits | _peer_seed(peer)), peer) for peer in peers])])
