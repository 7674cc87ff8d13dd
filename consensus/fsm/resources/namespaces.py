"""Namespace quotas, submission rate limits and fair-share weights.

Invariant: quotas are checked for all tasks of a request before any task is created. A quota is therefore never
exceeded, and a rejected request uses up none of it. Quota usage is computed from the task table; only the token bucket
of the rate limit is stored.
"""

from collections import Counter
from collections.abc import Iterable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import NamespaceRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.resources import MAX_NAMESPACES, SetNamespace
from quorate.scheduling.model.limits import MAX_QUEUE_WEIGHTS
from quorate.scheduling.model.task import NewTask, Task

TOKEN = 1_000
"""Number of tokens that one submitted task takes from the namespace's rate limit bucket.

With this value, a limit of N tasks per second refills exactly N tokens per millisecond.
"""
DONE = Done()


def set_namespace(store: Store, command: SetNamespace) -> Applied:
    """Replace a namespace's settings. A namespace with only default settings has no record."""
    if not command.name:
        return reject("malformed.namespace_name", field="name")
    if len(command.queues) > MAX_QUEUE_WEIGHTS:
        return reject("too_many_queues", field="queues", count=len(command.queues), limit=MAX_QUEUE_WEIGHTS)
    known = store.namespaces.records.get(command.name)
    if command == SetNamespace(command.name):
        if known is not None:
            store.namespaces.drop(command.name)
        return DONE
    if known is None and len(store.namespaces.records) >= MAX_NAMESPACES:
        return reject("too_many_namespaces", limit=MAX_NAMESPACES)
    changed = NamespaceRecord(
        command.name,
        command.weight,
        command.live,
        command.running,
        command.rate,
        command.burst or command.rate,
        command.closed,
        dict(sorted(command.queues.items())),
        command.retry,
        command.blob_bytes,
    )
    changed.tokens, changed.filled_elapsed = _initial_tokens(store, known, changed), store.now.elapsed
    store.namespaces.put(command.name, changed)
    return DONE


def _initial_tokens(store: Store, known: NamespaceRecord | None, changed: NamespaceRecord) -> int:
    """Return the number of rate limit tokens that a namespace has after its settings change.

    The previous number is carried over, so that a client cannot refill the bucket by updating the namespace.
    """
    full = changed.burst * TOKEN
    return full if known is None or not known.rate else min(full, _tokens(store, known))


def _tokens(store: Store, namespace: NamespaceRecord) -> int:
    return min(
        namespace.burst * TOKEN, namespace.tokens + (store.now.elapsed - namespace.filled_elapsed) * namespace.rate
    )


def check_quotas(store: Store, tasks: Iterable[NewTask], *, is_only_child: bool = False) -> Refused | None:
    """Return a rejection if the new tasks would exceed a quota of any of their namespaces.

    If started workflows alone fill the `live` quota, none of them could ever make a call and end. The only child of a
    workflow is then accepted beyond it.
    """
    for name, count in sorted(Counter([task.namespace for task in tasks]).items()):
        namespace = store.namespaces.records.get(name)
        rejection = _check_quota(store, namespace, count, is_only_child) if namespace is not None else None
        if rejection is not None:
            return rejection
    return None


def _check_quota(store: Store, namespace: NamespaceRecord, count: int, is_only_child: bool) -> Refused | None:
    if namespace.closed:
        return reject("namespace_closed", field="namespace", namespace=namespace.name)
    if namespace.live and count > namespace.live:
        return reject(
            "quota_burst.live", field="namespace", count=count, limit=namespace.live, namespace=namespace.name
        )
    live = store.live_in(namespace.name)
    is_exempt = is_only_child and live and store.namespace_counts[namespace.name].workflows >= namespace.live
    if namespace.live and live + count > namespace.live and not is_exempt:
        return reject(
            "quota", field="namespace", namespace=namespace.name, live=live, count=count, limit=namespace.live
        )
    if namespace.rate and count > namespace.burst:
        return reject("quota_burst", field="namespace", count=count, limit=namespace.burst, namespace=namespace.name)
    if namespace.rate and _tokens(store, namespace) < count * TOKEN:
        return reject("quota_rate", field="namespace", namespace=namespace.name, rate=namespace.rate)
    return None


def consume_tokens(store: Store, tasks: Iterable[NewTask]) -> None:
    """Charge accepted tasks to the rate limits of their namespaces."""
    for name, count in sorted(Counter([task.namespace for task in tasks]).items()):
        namespace = store.namespaces.records.get(name)
        if namespace is not None and namespace.rate:
            store.namespaces.touch(name)
            namespace.tokens, namespace.filled_elapsed = (
                max(0, _tokens(store, namespace) - count * TOKEN),
                store.now.elapsed,
            )


def blocking_reason(store: Store, task: Task, _session: PeerSession | None) -> str:
    """Return `quota` if the task's namespace has reached its limit of running tasks, otherwise ""."""
    if not store.namespaces.records:
        return ""
    namespace = store.namespaces.records.get(task.namespace)
    if namespace is None or not namespace.running:
        return ""
    return "quota" if store.attempts_in(task.namespace) >= namespace.running else ""
