"""Namespaces: what a tenant may have at once, how often it may submit, and its weight.

Law: a quota is looked at before anything is changed, for the whole request; so it is never exceeded, and a refusal
takes nothing. Live and running tasks are counted as they come and go; only the bucket of submissions is stored.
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
"""One submission, in the bucket: a rate of 1 per second adds 1 per millisecond."""
DONE = Done()


def set_namespace(store: Store, command: SetNamespace) -> Applied:
    """One that is given nothing but what every namespace has needs no record."""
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
    """What was used up stays used up: setting a namespace again is no way around its rate."""
    full = changed.burst * TOKEN
    return full if known is None or not known.rate else min(full, _tokens(store, known))


def _tokens(store: Store, space: NamespaceRecord) -> int:
    return min(space.burst * TOKEN, space.tokens + (store.now.elapsed - space.filled_elapsed) * space.rate)


def check_quotas(store: Store, tasks: Iterable[NewTask]) -> Refused | None:
    """Whether the namespaces of these new tasks take them, all of them."""
    for name, count in sorted(Counter([task.namespace for task in tasks]).items()):
        space = store.namespaces.records.get(name)
        refused = _check_quota(store, space, count) if space is not None else None
        if refused is not None:
            return refused
    return None


def _check_quota(store: Store, space: NamespaceRecord, count: int) -> Refused | None:
    if space.closed:
        return Refused(
            "namespace_closed", f"namespace {quoted(space.name)} is closed: it takes no submissions", "namespace"
        )
    if space.live and count > space.live:
        detail = f"namespace {quoted(space.name)} may have {space.live} live tasks, got {count}; send fewer at a time"
        return Refused("quota_burst", detail, "namespace")
    live = store.live_in(space.name)
    if space.live and live + count > space.live:
        detail = (
            f"namespace {quoted(space.name)} has {live} live tasks of {space.live} it may have, and {count} are asked"
        )
        return Refused("quota", detail, "namespace")
    if space.rate and count > space.burst:
        detail = (
            f"namespace {quoted(space.name)} may submit {space.burst} tasks at once, got {count}; send fewer at a time"
        )
        return Refused("quota_burst", detail, "namespace")
    if space.rate and _tokens(store, space) < count * TOKEN:
        detail = f"namespace {quoted(space.name)} may submit {space.rate} tasks per second; wait a little"
        return Refused("quota_rate", detail, "namespace")
    return None


def consume_tokens(store: Store, tasks: Iterable[NewTask]) -> None:
    """These are taken in: they cost what they cost."""
    for name, count in sorted(Counter([task.namespace for task in tasks]).items()):
        space = store.namespaces.records.get(name)
        if space is not None and space.rate:
            store.namespaces.touch(name)
            space.tokens, space.filled_elapsed = max(0, _tokens(store, space) - count * TOKEN), store.now.elapsed


def blocking_reason(store: Store, task: Task, _session: PeerSession | None) -> str:
    """A gate: the namespace runs as much as it may."""
    if not store.namespaces.records:
        return ""
    space = store.namespaces.records.get(task.namespace)
    if space is None or not space.running:
        return ""
    return "quota" if store.running_in(task.namespace) >= space.running else ""
