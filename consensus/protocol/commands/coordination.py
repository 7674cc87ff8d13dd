"""Commands for client sessions, locks, barriers and votes."""

from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.commands.entry import LogStruct
from quorate.scheduling.model.limits import (
    DEFAULT_RETENTION_MS,
    MAX_LOCK_NAMES,
    MAX_TTL_MS,
    MAX_VOTER_WEIGHT,
    MAX_VOTERS,
    MIN_TTL_MS,
    BarrierStyle,
    BarrierTimeoutMs,
    OnDeath,
    Parties,
    Party,
    PrimitiveKind,
    RetentionMs,
)
from quorate.scheduling.model.task import Ms, Priority
from quorate.scheduling.model.types import FencingToken
from quorate.scheduling.policy.votes import Choice, VoteRule

DATA_BYTES_MAX = 4_096
MAX_KEEPALIVES = 1_000
"""The maximum number of client sessions that one message or command renews."""
EXCLUSIVE = 0
"""The value of `Acquire.share` that requests exclusive access instead of a number of permits."""
UNLIMITED = 1 << 40
"""The number of permits of a read lock, which is high enough never to be reached."""

MEMBERS_MAX = 1_000
"""The maximum size of a membership group. Watchers receive the whole member list."""
SessionId = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_-]{1,64}$")]
LeaseId = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
"""The ID of the lease that a lock is tied to.

It is either a client session ID or, for a running task, `<task ID>.<fencing token>`. Session IDs contain no dot, so the
two forms cannot be confused.
"""
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
Owner = Annotated[str, msgspec.Meta(max_length=128)]
Key = Annotated[str, msgspec.Meta(min_length=1, max_length=256)]
Share = Annotated[int, msgspec.Meta(ge=EXCLUSIVE, le=UNLIMITED)]
Data = Annotated[bytes, msgspec.Meta(max_length=DATA_BYTES_MAX)]
Text = Annotated[str, msgspec.Meta(max_length=256)]


class OpenClientSession(LogStruct, frozen=True, tag="open_client"):
    """Open a client session, or renew it if the ID already exists."""

    id: SessionId
    ttl_ms: Annotated[int, msgspec.Meta(ge=MIN_TTL_MS, le=MAX_TTL_MS)]
    label: Text = ""
    """A human-readable name for the client."""
    principal: Text = ""
    renew_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TTL_MS)] = 0
    """The interval between the client's keepalives, or 0 if it is unknown."""


class RenewClientSessions(LogStruct, frozen=True, tag="renew_clients"):
    """Give a full TTL to sessions that the log records as silent. Sessions that have ended are skipped."""

    ids: Annotated[tuple[SessionId, ...], msgspec.Meta(max_length=MAX_KEEPALIVES)]


class CloseClientSession(LogStruct, frozen=True, tag="close_client"):
    """Close a client session and release its locks. With `only_idle`, do so only if the session is not in use."""

    id: SessionId
    only_idle: bool = False


class RequestCommand(LogStruct, frozen=True):
    """A command for an owner's request for one or more locks."""

    kind: PrimitiveKind
    namespace: Text
    names: Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_LOCK_NAMES)]
    lease: LeaseId
    owner: Owner


class HolderCommand(LogStruct, frozen=True):
    """A command from the owner that holds a lock with the fencing token `fence`."""

    kind: PrimitiveKind
    namespace: Text
    name: Name
    lease: LeaseId
    owner: Owner
    fence: FencingToken


class Acquire(RequestCommand, frozen=True, tag="acquire"):
    """Acquire one or more locks for (`lease`, `owner`), queueing if necessary.

    Several names are acquired in the given order, all or none. `key` is an idempotency key; a new key from the same
    owner acquires the lock reentrantly.

    Result: the request number, followed by one fencing token per name once all of them are granted.
    """

    key: Key
    share: Share = EXCLUSIVE
    limit: Annotated[int, msgspec.Meta(ge=1, le=UNLIMITED)] = UNLIMITED
    """The total number of permits of the semaphore. The first request for the semaphore sets it."""
    priority: Priority = 0
    wait_ms: Ms = 0
    """How many milliseconds to wait for the lock. With 0, the request fails immediately if the lock is taken."""
    delay_ms: Annotated[int, msgspec.Meta(ge=0, le=3600 * 1000)] = 0
    """The lock delay: how long the lock stays unavailable after its holder's lease expires."""
    data: Data = b""
    principal: Text = ""
    hold_ms: Annotated[int, msgspec.Meta(ge=0, le=MAX_TTL_MS)] = 0
    """The time after which the lock is revoked. 0 means no limit."""


class Release(HolderCommand, frozen=True, tag="release"):
    """Release a lock, given its fencing token.

    If the owner acquired the lock several times, `key` selects one acquisition by its idempotency key. An empty `key`
    releases all of them.
    """

    key: Annotated[str, msgspec.Meta(max_length=256)] = ""


class Withdraw(RequestCommand, frozen=True, tag="withdraw"):
    """Cancel the lock request whose idempotency key is `key`, and release the lock if it was already granted.

    An empty `key` cancels all of the owner's requests for the locks in `names`. A missing request is not an error.
    Result: the IDs of the removed holder and waiter records.
    """

    key: Annotated[str, msgspec.Meta(max_length=256)]


class Proclaim(HolderCommand, frozen=True, tag="proclaim"):
    """Replace the data that the current holder has attached to a lock or election."""

    data: Data


class ForceRelease(LogStruct, frozen=True, tag="force_release"):
    """Revoke a lock on an operator's request and record the reason.

    `fence` is the fencing token of the holder to revoke. If it is 0, up to 100 holders are revoked, oldest first.
    A holder keeps others out until it releases the lock or its lease ends, unless `is_immediate` is set.
    Result: the revoked fencing tokens.
    """

    kind: PrimitiveKind
    namespace: Text
    name: Name
    fence: FencingToken
    reason: Text
    principal: Text
    is_immediate: bool = False


OptionalLeaseId = Annotated[str, msgspec.Meta(max_length=64)]
"""The lease that a barrier arrival is tied to, or "" if the arrival should count even after its client dies."""


class NamedCommand(LogStruct, frozen=True):
    """A command for a barrier or a vote."""

    namespace: Text
    name: Name


class Arrive(NamedCommand, frozen=True, tag="arrive"):
    """Record that `party` has arrived at a barrier.

    The first arrival sets the parameters of the barrier's current generation (round), and later arrivals must match
    them. `key` is an idempotency key. Result: the generation's number, state and detail.
    """

    party: Party
    key: Key
    lease: OptionalLeaseId
    parties: Parties
    timeout_ms: BarrierTimeoutMs
    """The time within which all parties must arrive. The shortest timeout of any party applies."""
    on_death: OnDeath = "break"
    style: BarrierStyle = "cyclic"
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class Depart(NamedCommand, frozen=True, tag="depart"):
    """Record that the participant `party` is ready to leave a double barrier, which synchronizes entry and exit.

    A participant that departs while it is still waiting to enter is treated as failed. `key` is an idempotency key.
    Result: the number, state and detail message of the barrier's current round.
    """

    party: Party
    key: Key
    timeout_ms: BarrierTimeoutMs


class ResolveBarrier(NamedCommand, frozen=True, tag="resolve_barrier"):
    """Force a barrier to release its waiters, either successfully or with an error.

    If a single-use barrier has already released its waiters, this command instead resets it for reuse.
    """

    outcome: Literal["passed", "broken"]
    reason: Text
    principal: Text


class Voter(LogStruct, frozen=True, gc=False):
    """A participant in a vote. If `may_veto` is set, its "no" rejects the proposal."""

    name: Party
    weight: Annotated[int, msgspec.Meta(ge=1, le=MAX_VOTER_WEIGHT)] = 1
    may_veto: bool = False


class OpenVote(NamedCommand, frozen=True, tag="open_vote"):
    """Open a vote on a proposed value. Repeating the command returns the existing vote.

    Result: the vote's ID number, its state and a detail message.
    """

    value: Data
    """The proposed value, as JSON."""
    voters: Annotated[tuple[Voter, ...], msgspec.Meta(min_length=1, max_length=MAX_VOTERS)]
    rule: VoteRule
    quorum: Annotated[int, msgspec.Meta(ge=0, le=MAX_VOTERS * MAX_VOTER_WEIGHT)]
    """The total voter weight that must take part, including abstentions. 0 selects the voting rule's default."""
    timeout_ms: BarrierTimeoutMs
    """The time after which the vote is decided by the ballots cast so far."""
    retention_ms: RetentionMs = DEFAULT_RETENTION_MS
    principal: Text = ""


class CastVote(NamedCommand, frozen=True, tag="cast"):
    """Cast one voter's ballot. An identical repeat has no effect. The result is as in `OpenVote`."""

    voter: Party
    choice: Choice
    principal: Text = ""


class CloseVote(NamedCommand, frozen=True, tag="close_vote"):
    """Decide a vote now, without the missing ballots. The result is as in `OpenVote`."""

    principal: Text = ""
