"""Rank peers for a task by rendezvous hashing (Thaler and Ravishankar, 1998).

Invariant: all peers compute the same ranking from the task ID and replicated state, without communicating. When a peer
joins or leaves, only its share of the tasks moves. The ranking is only a preference: the first peer whose claim is
committed runs the task.
"""

from collections.abc import Iterable
from functools import partial

from xxhash import xxh3_64_intdigest

from quorate.scheduling.model.task import TaskId


def affinity(task: TaskId, peer: str) -> int:
    """Return the pseudo-random rendezvous weight of a peer for a task."""
    return xxh3_64_intdigest(f"{task}/{peer}".encode())


def by_affinity(task: TaskId, peers: Iterable[str]) -> tuple[str, ...]:
    """Sort peers by descending affinity for the task."""
    return tuple(sorted(peers, key=partial(affinity, task), reverse=True))
