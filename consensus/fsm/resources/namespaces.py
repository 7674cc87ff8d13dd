"""Namespace quotas, submission rate limits and fair-share weights.

Invariant: quotas are checked for the whole request before any change, so they are never exceeded and a rejected request
consumes nothing. Task counts are derived; only the token bucket is stored.
"""

from collections import Counter
from collections.abc import Iterable

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.namespaces import NamespaceRecord
from quorate.consensus.fsm.store.quotes import quoted
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands.namespaces import MAX_NAMESPACES, MAX_QUEUE_WEIGHTS, SetNamespace
from quorate.consensus.protocol.commands.outcomes import Applied, Done, Refused
from quorate.scheduling.model.task import NewTask, Task

TOKEN = 1_000
"""Cost of one submission in the token bucket. At this scale, a rate of 1 per second adds 1 per millisecond."""
DONE = Done()


def set_namespace(store: Store, command: SetNamespace) -> Applied:
    """Replace a namespace's settings. A namespace with only default settings has no record."""
    if not command.name:
        return Refused("malformed", "a namespace has a name", "name")
    if len(command.queues) > MAX_QUEUE_WEIGHTS:
        detail = f"got weights for {len(command.queues)} queues, expected at most {MAX_QUEUE_WEIGHTS}"
        return Refused("too_many_queues", detail, "queues")
    known = store.namespaces.records.get(command.name)
    if command == SetNamespace(command.name):
        if known is not None:
            store.namespaces.drop(command.name)
        return DONE
    if known is None and len(store.namespaces.records) >= MAX_NAMESPACES:
        return Refused("too_many_namespaces", f"there are {MAX_NAMESPACES} namespaces with settings already")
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
    )
    changed.tokens, changed.filled_elapsed = _initial_tokens(store, known, changed), store.now.elapsed
    store.namespaces.put(command.name, changed)
    return DONE


def _initial_tokens(store: Store, known: NamespaceRecord | None, changed: NamespaceRecord) -> int:
    """Carry over the token bucket's level, so that updating a namespace cannot bypass its rate limit."""
    full = changed.burst * TOKEN
    return full if known is None or not known.rate else min(full, _tokens(store, known))


def _tokens(store: Store, namespace: NamespaceRecord) -> int:
    return min(
        namespace.burst * TOKEN, namespace.tokens + (store.now.elapsed - namespace.filled_elapsed) * namespace.rate
    )


def check_quotas(store: Store, tasks: Iterable[NewTask]) -> Refused | None:
    """Return a rejection if the new tasks would exceed a quota of any of their namespaces."""
    for name, count in sorted(Counter([task.namespace for task in tasks]).items()):
        namespace = store.namespaces.records.get(name)
        rejection = _check_quota(store, namespace, count) if namespace is not None else None
        if rejection is not None:
            return rejection
    return None


def _check_quota(store: Store, namespace: NamespaceRecord, count: int) -> Refused | None:
    if namespace.closed:
        return Refused(
            "namespace_closed", f"namespace {quoted(namespace.name)} is closed: it takes no submissions", "namespace"
        )
    if namespace.live and count > namespace.live:
        detail = f"namespace {quoted(namespace.name)} may have {namespace.live} live tasks, got {count}; send fewer at a time"
        return Refused("quota_burst", detail, "namespace")
    live = store.live_in(namespace.name)
    if namespace.live and live + count > namespace.live:
        detail = f"namespace {quoted(namespace.name)} has {live} live tasks of {namespace.live} it may have, and {count} are asked"
        return Refused("quota", detail, "namespace")
    if namespace.rate and count > namespace.burst:
        detail = f"namespace {quoted(namespace.name)} may submit {namespace.burst} tasks at once, got {count}; send fewer at a time"
        return Refused("quota_burst", detail, "namespace")
    if namespace.rate and _tokens(store, namespace) < count * TOKEN:
        detail = f"namespace {quoted(namespace.name)} may submit {namespace.rate} tasks per second; wait a little"
        return Refused("quota_rate", detail, "namespace")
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
    return "quota" if store.running_in(task.namespace) >= namespace.running else ""
