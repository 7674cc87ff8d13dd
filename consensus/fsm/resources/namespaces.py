"""Namespace quotas, submission rate limits and fair-share weights.

Invariant: quotas are checked for all tasks of a request before any task is created. A quota is therefore never
exceeded, and a rejected request uses up none of it. Quota usage is computed from the unfinished and staged tasks; only
the token bucket of the rate limit is stored.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

from quorate.consensus.fsm.records.core import PeerSession
from quorate.consensus.fsm.records.resources import NamespaceRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import Rejection
from quorate.consensus.protocol.commands.resources import MAX_NAMESPACES, SetNamespace
from quorate.scheduling.model.limits import MAX_QUEUE_WEIGHTS
from quorate.scheduling.model.task import NewTask, Task

QUOTA = "quota"
TOKEN = 1_000
"""Number of tokens that one submitted task takes from the namespace's rate limit bucket.

With this value, a limit of N tasks per second refills exactly N tokens per millisecond.
"""


def set_namespace(store: Store, command: SetNamespace) -> None:
    """Replace a namespace's settings. A namespace with only default settings has no record."""
    if not command.name:
        raise Rejection("malformed.namespace_name", field="name")
    if len(command.queues) > MAX_QUEUE_WEIGHTS:
        raise Rejection("too_many_queues", field="queues", count=len(command.queues), limit=MAX_QUEUE_WEIGHTS)
    known = store.namespaces.records.get(command.name)
    if command == SetNamespace(command.name):  # All settings have their defaults.
        if known is not None:
            store.namespaces.drop(command.name)
        return
    if known is None and len(store.namespaces.records) >= MAX_NAMESPACES:
        raise Rejection("too_many_namespaces", limit=MAX_NAMESPACES)
    burst = command.burst or command.rate
    queues = dict(sorted(command.queues.items()))
    changed = record_from(command, NamespaceRecord, burst=burst, queues=queues, filled_elapsed=store.now.elapsed)
    changed.tokens = burst * TOKEN
    if known is not None and known.rate:
        # The tokens are carried over, so that a client cannot refill the bucket by updating the namespace.
        changed.tokens = min(changed.tokens, _tokens(store, known))
    store.namespaces.put(changed)


def _tokens(store: Store, namespace: NamespaceRecord) -> int:
    """Return the number of tokens that the bucket of a namespace's rate limit has now."""
    refilled = (store.now.elapsed - namespace.filled_elapsed) * namespace.rate
    return min(namespace.burst * TOKEN, namespace.tokens + refilled)


def check_quotas(store: Store, tasks: Iterable[NewTask], *, is_only_child: bool = False) -> None:
    """Reject new tasks that would exceed a quota of any of their namespaces.

    `is_only_child` says that a workflow without unfinished children submits exactly one. That child may exceed the
    quota of unfinished tasks (`live`) if started workflows and throttled tasks alone fill it. Without this exemption,
    every workflow would wait for room for its next call, and none could end to make that room.
    """
    for namespace, count in _count_by_namespace(store, tasks):
        _check_quota(store, namespace, count, is_only_child)


def check_open(store: Store, name: str) -> None:
    """Reject new work for a namespace that an operator has closed."""
    namespace = store.namespaces.records.get(name)
    if namespace is not None and namespace.closed:
        raise Rejection("namespace_closed", field="namespace", namespace=name)


def _count_by_namespace(store: Store, tasks: Iterable[NewTask]) -> list[tuple[NamespaceRecord, int]]:
    """Count new tasks for each namespace that has settings, in the order of the names."""
    known = store.namespaces.records
    counts = Counter([task.namespace for task in tasks])
    return [(known[name], count) for name, count in sorted(counts.items()) if name in known]


def _check_quota(store: Store, namespace: NamespaceRecord, count: int, is_only_child: bool) -> None:
    """Reject `count` new tasks if their namespace is closed, has too many unfinished tasks or exceeds its rate.

    `namespace.live` limits the unfinished tasks, and `namespace.rate` the submissions per second. 0 means no limit.
    Each limit has two checks. The burst check rejects a request that is too large even for an idle namespace. The
    second check rejects a request that can succeed later.
    """
    name = namespace.name
    check_open(store, name)
    _check_live_burst(namespace, count)
    live = store.live_in(name) + store.staging.index.namespaces.get(name, 0)
    # `check_quotas` explains this exemption.
    is_exempt = is_only_child and _is_filled_by_workflows(store, namespace)
    if namespace.live and live + count > namespace.live and not is_exempt:
        raise Rejection("quota", field="namespace", namespace=name, live=live, count=count, limit=namespace.live)
    _check_rate_burst(namespace, count)
    if namespace.rate and _tokens(store, namespace) < count * TOKEN:
        raise Rejection("quota_rate", field="namespace", namespace=name, rate=namespace.rate)


def _is_filled_by_workflows(store: Store, namespace: NamespaceRecord) -> bool:
    """Return whether started workflows and throttled tasks alone use up the `live` quota of a namespace."""
    counts = store.namespace_counts.get(namespace.name)
    throttled = store.throttle_index.held_back.get(namespace.name, 0)
    return counts is not None and counts.workflows + throttled >= namespace.live


def check_bursts(known: Mapping[str, NamespaceRecord], counts: Mapping[str, int]) -> None:
    """Reject a request that has more tasks for a namespace than its `live` quota or its burst size.

    Such a request could not succeed even in an idle namespace. `known` has the settings of the namespaces, and `counts`
    the number of new tasks in each.
    """
    for name in sorted(counts.keys() & known.keys()):
        _check_live_burst(known[name], counts[name])
        _check_rate_burst(known[name], counts[name])


def _check_live_burst(namespace: NamespaceRecord, count: int) -> None:
    if namespace.live and count > namespace.live:
        name = namespace.name
        raise Rejection("quota_burst.live", field="namespace", count=count, limit=namespace.live, namespace=name)


def _check_rate_burst(namespace: NamespaceRecord, count: int) -> None:
    if namespace.rate and count > namespace.burst:
        raise Rejection("quota_burst", field="namespace", count=count, limit=namespace.burst, namespace=namespace.name)


def consume_tokens(store: Store, tasks: Iterable[NewTask]) -> None:
    """Charge accepted tasks to the rate limits of their namespaces."""
    for namespace, count in _count_by_namespace(store, tasks):
        if namespace.rate:
            store.namespaces.touch(namespace.name)
            namespace.tokens = max(0, _tokens(store, namespace) - count * TOKEN)
            namespace.filled_elapsed = store.now.elapsed


def blocking_reason(store: Store, task: Task, _session: PeerSession | None) -> str:
    """Return `quota` if the task's namespace has reached its limit of running tasks, otherwise ""."""
    namespace = store.namespaces.records.get(task.namespace)
    return QUOTA if namespace is not None and 0 < namespace.running <= store.attempts_in(task.namespace) else ""
