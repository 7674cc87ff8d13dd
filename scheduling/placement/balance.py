"""Even out the load of the peers for the `spread` strategy.

This is consistent hashing with bounded loads (Mirrokni, Thorup and Zadimoghaddam, 2018). A task goes to the first peer
in its hash order whose load is below a common bound. Most tasks therefore keep their peer when the state changes a
little, so peers that plan at slightly different log positions still agree.

Invariant: the load of a peer is its number of attempts divided by its number of workers.
"""

from collections.abc import Iterable
from heapq import heapify, heapreplace


def load_bound(peers: Iterable[tuple[int, int]], tasks: int) -> float:
    """Return the highest load at which a peer still gets a task, if each task goes to the least loaded peer.

    Args:
        peers: The number of attempts and the number of workers of each peer.
        tasks: The number of tasks to distribute.
    """
    heap = [(running / workers, running, workers) for running, workers in peers if workers > 0]
    if not heap:
        return 0.0
    heapify(heap)
    for _ in range(tasks - 1):
        _, running, workers = heap[0]
        heapreplace(heap, ((running + 1) / workers, running + 1, workers))
    return heap[0][0]
