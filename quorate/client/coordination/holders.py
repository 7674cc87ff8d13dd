"""Watch the leader of an election or the members of a group, and distribute keys among those members."""

import contextlib
from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial
from typing import Any, TypeVar

import msgspec

from quorate.api import events as events_api
from quorate.api import locks as locks_api
from quorate.api.events import LAST_EVENT_OF_ENTRY, LockEventInfo
from quorate.api.locks import HolderInfo
from quorate.client.protocol.messages import build_request
from quorate.client.sessions.specs import LockSpec
from quorate.client.transport.http import HttpTransport
from quorate.scheduling.model.task import TaskId
from quorate.scheduling.placement.strategies import affinity

T = TypeVar("T")
Holders = tuple[HolderInfo, ...]
_KNOWN_CHANGES = ("granted", "proclaimed", "released", "lost", "broken")


def owner_of(key: str, members: Sequence[HolderInfo]) -> HolderInfo | None:
    """Assign a key to a member by rendezvous hashing (Thaler and Ravishankar, 1998).

    All callers with the same members get the same answer. When a member joins or leaves, only its own keys move. The
    hash uses member names, so a member that rejoins under the same name gets its keys back.

    Args:
        key: The key to assign, such as a shard name.
        members: The result of a membership's `members` method.

    Returns:
        The member that owns the key, or None if there are no members.
    """
    return max(members, key=lambda member: (affinity(TaskId(key), member.owner), member.owner), default=None)


async def watch_holders(
    transport: HttpTransport, spec: LockSpec, select: Callable[[Holders], T]
) -> AsyncGenerator[T, None]:
    """Watch the leader of an election or the members of a group.

    Apply `select` to the list of current leaders or members, and yield its result at the start and after every change.
    """
    name = spec.names[0]
    filters = {"primitive": spec.kind, "name": name, "namespace": spec.namespace}
    read_holders = partial(transport.send, build_request(locks_api.GET, name, query=spec.query))
    holders: Holders | None = None
    while True:
        response = await transport.retry_during_outage(read_holders)
        previous = holders
        holders = tuple(locks_api.GET.decode(response.body).holders)
        if previous is None or _summarize(holders) != _summarize(previous):
            yield select(holders)
        # An event's ID is "<log index>.<position>". Skip all events up to the log index that the response reflects.
        after = f"{response.headers['Quorate-Index']}.{LAST_EVENT_OF_ENTRY}"
        async with contextlib.aclosing(transport.events(after, filters)) as events:
            async for event in events:
                if event.kind == "gap":
                    break  # events were missed, so read the current state again
                if event.kind != "lock":
                    continue
                change = events_api.STREAM.decode_as(msgspec.json.encode(event.data), LockEventInfo)
                concerns_holder = bool(change.fence)  # A waiter has no fencing token.
                if concerns_holder and change.kind not in _KNOWN_CHANGES:
                    break  # A newer peer has reported an unknown kind of change, so read the current state again.
                previous = holders
                holders = _apply_event(change, holders)
                if holders != previous:
                    yield select(holders)


def _summarize(holders: Holders) -> dict[int | None, Any]:
    """Return what a watcher compares: the fencing token and the published value of each holder."""
    return {holder.fence: holder.value for holder in holders}


def _apply_event(event: LockEventInfo, holders: Holders) -> Holders:
    """Return the holders after an event, which adds, updates or removes the holder with its fencing token.

    "granted" adds a holder, and "proclaimed" replaces its published value. Any other kind removes the holder, so the
    caller must not pass an event about a holder unless its kind is in `_KNOWN_CHANGES`.

    An event lacks some fields of `HolderInfo`, which get placeholder values.
    """
    others = [holder for holder in holders if holder.fence != event.fence]
    if event.kind not in ("granted", "proclaimed"):
        return tuple(others)
    not_in_event: dict[str, Any] = {"permits": None, "priority": 0, "principal": ""}
    updated = HolderInfo(event.session, event.owner, event.fence, since=event.at, value=event.data, **not_in_event)
    return tuple(sorted([*others, updated], key=lambda holder: holder.fence or 0))
