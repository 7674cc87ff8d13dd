"""Descriptions of the coordination primitives, and the owner names under which they are acquired.

The owner is the calling thread, greenlet or asyncio task. The cluster uses it for reentrancy and deadlock detection.
"""

import asyncio
import itertools
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from quorate.conversion.durations import Duration, to_seconds
from quorate.scheduling.model.limits import PrimitiveKind

TicketKey = tuple[str, ...]
"""Identifies the cluster's record of one holder or waiter of a lock. Reentrant acquisitions share one record."""


class LockSpec(NamedTuple):
    """The parameters of a lock, semaphore, election, membership or ring.

    Attributes:
        names: Names in acquisition order.
        options: Request fields specific to `kind`.
        renew_interval_s: Session renewal interval, or None to derive it from the TTL.
    """

    kind: PrimitiveKind
    names: tuple[str, ...]
    namespace: str
    ttl_s: float
    options: Mapping[str, Any] = {}
    renew_interval_s: float | None = None

    def __str__(self) -> str:
        return f"{self.kind} {', '.join(map(repr, self.names))}"

    @property
    def query(self) -> dict[str, str]:
        """The query parameters that select this kind of lock and its namespace."""
        return {"namespace": self.namespace, "kind": self.kind}

    def tickets(self, owner: str, key: str) -> list[TicketKey]:
        """Return the key of the ticket that records a request as a holder or waiter, one for each lock name.

        If an owner acquires a lock again while holding it, both requests share a ticket. Semaphores are not reentrant,
        so their tickets also include `key`, the idempotency key of the request.
        """
        discriminator = key if self.kind == "semaphore" else ""
        return [(self.kind, self.namespace, name, owner, discriminator) for name in self.names]


def lock_spec(kind: PrimitiveKind, names: Sequence[str], namespace: str, ttl: Duration, **options: Any) -> LockSpec:
    """Describe a lock. Its names are sorted, because a global acquisition order prevents deadlocks."""
    if not names or not all(names):
        raise ValueError(f"name: got {names!r}, expected one or more non-empty names")
    return LockSpec(kind, tuple(sorted(set(names))), namespace, to_seconds(ttl), options)


_threads = threading.local()
_owners: WeakKeyDictionary[object, str] = WeakKeyDictionary()
"""The name of each greenlet and asyncio task."""
_numbers = itertools.count(1)
MAX_OWNER_LENGTH = 100


def thread_owner() -> str:
    """Return a unique owner name for the current thread or greenlet.

    OS thread IDs are unsuitable because they are reused.
    """
    greenlet = sys.modules["greenlet"].getcurrent() if "greenlet" in sys.modules else None
    if greenlet is not None and greenlet.parent is not None:  # A thread's main greenlet has no parent.
        # The thread-local `_threads` is shared by all greenlets of a thread if gevent patched `threading` after this
        # module was imported. The name of a greenlet is therefore stored in the dictionary `_owners`.
        return _owners.get(greenlet) or _owners.setdefault(greenlet, _make_owner(threading.current_thread().name))
    if not hasattr(_threads, "owner"):
        _threads.owner = _make_owner(threading.current_thread().name)
    return str(_threads.owner)


def task_owner() -> str:
    """Return a unique owner name for the current asyncio task."""
    task = asyncio.current_task()
    assert task is not None, "async locks and barriers must be used from inside an asyncio task"
    return _owners.get(task) or _owners.setdefault(task, _make_owner(task.get_name()))


def _make_owner(name: str) -> str:
    """Return a printable form of a name, with a number that makes it unique in this process."""
    printable = "".join(letter if letter.isprintable() else "?" for letter in name[:MAX_OWNER_LENGTH])
    return f"{printable} #{next(_numbers)}"
