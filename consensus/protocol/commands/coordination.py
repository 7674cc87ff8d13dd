"""What is asked of sessions of outside clients, and of places: in a line for a lock, at a barrier, in a membership."""

from typing import Annotated, Literal

import msgspec

from quorate.scheduling.model.task import Count, Ms, Priority

MIN_TTL_MS = 1_000
MAX_TTL_MS = 24 * 3600 * 1000
MAX_NAMES = 16
"""Locks that one request may take together."""
DATA_BYTES_MAX = 4_096
EXCLUSIVE = 0
"""The share of who wants all there is: nobody else beside it."""
UNLIMITED = 1 << 40
"""The limit of a lock that readers share: more than there can be."""

PrimitiveKind = Literal["lock", "semaphore", "election", "membership", "ring"]
MEMBERS_MAX = 1_000
"""Of one membership: whoever watches it is told of each."""
SessionId = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_-]{1,64}$")]
LeaseId = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
"""What a place hangs on: a session's id, or `<task>.<fence>` of a running attempt (no session's id has a dot)."""
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
Owner = Annotated[str, msgspec.Meta(max_length=128)]
Key = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
Share = Annotated[int, msgspec.Meta(ge=EXCLUSIVE, le=UNLIMITED)]
Data = Annotated[bytes, msgspec.Meta(max_length=DATA_BYTES_MAX)]
Text = Annotated[str, msgspec.Meta(max_length=256)]


class OpenClientSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="begin"):
    """The life sign of an outside client. The same id again renews it."""

    id: SessionId
    ttl_ms: Annotated[int, msgspec.Meta(ge=MIN_TTL_MS, le=MAX_TTL_MS)]
    label: Text = ""
    """What it calls itself, for people."""
    principal: Text = ""


class RenewClientSessions(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="keep"):
    """Renews each. Done value: those that there are not (any more)."""

    ids: Annotated[tuple[SessionId, ...], msgspec.Meta(max_length=10_000)]


class CloseClientSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="end"):
    """In peace: what hangs on it is let go, without anybody having died. `only_idle`: if nothing does."""

    id: SessionId
    only_idle: bool = False


class Acquire(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="acquire"):
    """A place for (`life`, `owner`), held as soon as its turn comes. Several names: one after the other in this order,
    held together or not at all.

    `key` names the request: the same again is the same place; another by the same owner holds it once more.
    Done value: the place's number, and its fence or "0" while it waits.
    """

    kind: PrimitiveKind
    namespace: Text
    names: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_NAMES)]
    lease: LeaseId
    owner: Owner
    key: Key
    share: Share = EXCLUSIVE
    limit: Annotated[int, msgspec.Meta(ge=1, le=UNLIMITED)] = UNLIMITED
    """Of all shares together. Whoever comes first says it."""
    priority: Priority = 0
    wait_ms: Ms = 0
    """How long it may wait, by elapsed time; 0: not at all."""
    delay_ms: Annotated[int, msgspec.Meta(ge=0, le=3600 * 1000)] = 0
    """If its owner dies, nobody gets it for so long."""
    data: Data = b""
    principal: Text = ""
    hold_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TTL_MS)] = 0
    """Then it is taken away, and the next has it; 0: it may be held for as long as its owner lives."""


class Release(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="release"):
    """By its owner, under its fence. `key`: only what that request took; "": all of it."""

    kind: PrimitiveKind
    namespace: Text
    name: Name
    lease: LeaseId
    owner: Owner
    fence: Count
    key: Annotated[str, msgspec.Meta(max_length=256)] = ""


class Withdraw(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="withdraw"):
    """Takes back the request `key`, whether it waits or was granted unheard; "": all that the owner has there. That
    there is none is no error. Done value: the numbers of the places that are gone."""

    kind: PrimitiveKind
    namespace: Text
    names: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_NAMES)]
    lease: LeaseId
    owner: Owner
    key: Annotated[str, msgspec.Meta(max_length=256)]


class Proclaim(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="proclaim"):
    """The holder says something else with its place than when it took it."""

    kind: PrimitiveKind
    namespace: Text
    name: Name
    lease: LeaseId
    owner: Owner
    fence: Count
    data: Data


class ForceRelease(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="break"):
    """A person takes it from its holder, which is remembered. `fence` 0: from all holders."""

    kind: PrimitiveKind
    namespace: Text
    name: Name
    fence: Count
    reason: Text
    principal: Text
