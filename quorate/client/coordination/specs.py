"""What is asked for, and under which names peers serve it."""

import asyncio
import itertools
import threading
from collections.abc import Mapping, Sequence
from typing import Any, Literal, NamedTuple
from urllib.parse import quote
from weakref import WeakKeyDictionary

Slot = tuple[str, ...]
"""What a session has once, whoever holds it how often."""
LockKind = Literal["lock", "semaphore", "election", "membership", "ring"]
DEFAULT_NAMESPACE = "default"
TTL_S = 10.0
VERBS: Mapping[str, tuple[str, str]] = {
    "lock": ("acquire", "release"),
    "semaphore": ("acquire", "release"),
    "election": ("campaign", "resign"),
    "membership": ("join", "leave"),
    "ring": ("take", "pass"),
}
"""To get it, and to let it go."""


class LockSpec(NamedTuple):
    """names: in the order in which they are taken. terms: fields of the request that are the kind's own. every_s: how
    often the session is renewed, None for as often as its TTL suggests."""

    kind: LockKind
    names: tuple[str, ...]
    namespace: str
    ttl_s: float
    options: Mapping[str, Any] = {}
    renew_interval_s: float | None = None

    def slots(self, owner: str, key: str) -> list[Slot]:
        """What the cluster gives this owner once, by whichever request: permits of a semaphore add up."""
        once = key if self.kind == "semaphore" else ""
        return [(self.kind, self.namespace, name, owner, once) for name in self.names]


def _sort_names(names: Sequence[str]) -> tuple[str, ...]:
    """Whoever takes several in the same order as everybody else cannot wait for them in a circle."""
    if not names or not all(names):
        raise ValueError("name: expected at least one, and none of them empty")
    return tuple(sorted(set(names)))


def path_of(kind: str, name: str, *verb: str) -> str:
    return "/".join((f"/v1/{kind}s", quote(name, safe=""), *verb))


# --- who asks: a lock is re-entrant for its owner, and a circle of owners who wait for each other a deadlock ----------
_threads = threading.local()
_tasks: "WeakKeyDictionary[asyncio.Task[Any], str]" = WeakKeyDictionary()
_numbers = itertools.count(1)
MAX_OWNER_LENGTH = 100
MAX_PRIORITY = 100


def thread_owner() -> str:
    """Not by the system's number of it, which goes to another thread when this one has ended."""
    if not hasattr(_threads, "owner"):
        _threads.owner = _make_owner(threading.current_thread().name)
    return str(_threads.owner)


def task_owner() -> str:
    task = asyncio.current_task()
    assert task is not None, "called from a coroutine"
    if task not in _tasks:
        _tasks[task] = _make_owner(task.get_name())
    return _tasks[task]


def _make_owner(name: str) -> str:
    printable = "".join(letter if letter.isprintable() else "?" for letter in name[:MAX_OWNER_LENGTH])
    return f"{printable} #{next(_numbers)}"


# --- what each kind is asked with -------------------------------------------------------------------------------------
def lock_spec(names: Sequence[str], namespace: str, ttl: float, shared: bool, priority: int, delay: float) -> LockSpec:
    return LockSpec(
        "lock", _sort_names(names), namespace, ttl, {"shared": shared, "priority": priority, "delay": delay}
    )


def semaphore_spec(name: str, limit: int, permits: int, namespace: str, ttl: float, priority: int) -> LockSpec:
    terms = {"limit": limit, "permits": permits, "priority": priority}
    return LockSpec("semaphore", _sort_names([name]), namespace, ttl, terms)


def election_spec(
    name: str, value: Any, namespace: str, ttl: float, priority: int, region: str, prefer: Sequence[str]
) -> LockSpec:
    """Of several candidates the one whose region stands first in `prefer` has the highest priority."""
    if region in prefer:
        priority = min(MAX_PRIORITY, priority + len(prefer) - prefer.index(region))
    return LockSpec("election", _sort_names([name]), namespace, ttl, {"value": value, "priority": priority})


def membership_spec(name: str, value: Any, namespace: str, ttl: float) -> LockSpec:
    return LockSpec("membership", _sort_names([name]), namespace, ttl, {"value": value})


def ring_spec(name: str, priority: int, hold: float, namespace: str, ttl: float) -> LockSpec:
    return LockSpec("ring", _sort_names([name]), namespace, ttl, {"priority": priority, "hold": hold})
