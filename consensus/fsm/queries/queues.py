"""Queries for the queues of each namespace."""

from collections import Counter
from heapq import nsmallest
from itertools import chain, islice

from quorate.consensus.fsm.store.store import Store
from quorate.scheduling.model.task import TERMINAL_STATES, State, Task

QueueAddress = tuple[str, str]
"""The namespace and name of a queue."""
OLDEST_SCAN = 1_000
"""Number of the earliest submitted tasks that `oldest_ready` examines."""
LIVE_STATES = tuple(state for state in State if state not in TERMINAL_STATES)


class QueueQueries:
    """Read-only view of the queues."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def addresses(self, namespace: str | None, after: QueueAddress, limit: int) -> list[QueueAddress]:
        """Return the first `limit` queues that sort after `after`, in one namespace or in all.

        Idle queues come from a cache, so peers can disagree about them.
        """
        store = self._store
        found = set(store.ready.cached_queues())
        for name, counts in store.namespace_counts.items():
            if namespace in (None, name):
                found.update((name, split_count_key(key)[1]) for key in counts.by_queue)
        for name, settings in store.namespaces.records.items():
            found.update((name, queue) for queue in settings.queues)
        for kind, target in store.pauses.records:
            if kind == "queue":
                name, _, queue = target.partition("/")
                found.add((name, queue))
        return nsmallest(limit, (address for address in found if address > after and namespace in (None, address[0])))

    def counts(self, address: QueueAddress) -> dict[State, int]:
        """Count the unfinished tasks of a queue by state, omitting zero counts."""
        namespace, queue = address
        counts = self._store.namespace_counts.get(namespace)
        by_queue = {} if counts is None else counts.by_queue
        return {state: by_queue[state + queue] for state in LIVE_STATES if state + queue in by_queue}

    def totals(self, namespace: str | None, queue: str | None) -> Counter[str]:
        """Count unfinished tasks by state. None stands for all namespaces or all queues."""
        totals = Counter[str]()
        for name, counts in self._store.namespace_counts.items():
            for key, count in counts.by_queue.items() if namespace in (None, name) else ():
                state, in_queue = split_count_key(key)
                if queue in (None, in_queue):
                    totals[state] += count
        return totals

    def oldest_ready(self) -> dict[QueueAddress, Task]:
        """Return the task of each queue that has been ready for the longest time.

        No index orders tasks by that time. The candidates are the next task of each scheduling class, and the earliest
        submitted tasks, which include those that higher priorities overtake. The result can therefore be too recent.
        """
        store = self._store
        oldest: dict[QueueAddress, Task] = {}
        heads = (store.by_seq[seq] for seq, _ in store.ready.class_heads())
        earliest = (store.tasks.records[task] for task in islice(store.seqs.above(0), OLDEST_SCAN))
        for task in chain(heads, earliest):
            if task.state is State.READY:
                known = oldest.setdefault((task.namespace, task.queue), task)
                if task.ready_elapsed < known.ready_elapsed:
                    oldest[task.namespace, task.queue] = task
        return oldest


def split_count_key(key: str) -> tuple[State, str]:
    """Return the state and the queue name in a key of `NamespaceCounts.by_queue`."""
    state = next(state for state in LIVE_STATES if key.startswith(state))
    return state, key[len(state) :]
