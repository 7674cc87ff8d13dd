"""Commands that open, update and close the session of a peer."""

from typing import Annotated

import msgspec

from quorate.consensus.protocol.commands.shards import ShardIdentity
from quorate.scheduling.cron.schedule import DeclaredSchedule
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import Amount
from quorate.scheduling.model.schedules import MAX_DECLARED
from quorate.scheduling.model.task import Count, Ms
from quorate.scheduling.model.ulid import KEY_BYTES
from quorate.scheduling.placement.resources import MAX_RESOURCES

MAX_SLOTS = 12_000
"""The maximum number of attempts per peer.

If the peer fails, one log entry must requeue all of them. This is comparable to applying the largest submission.
"""

MAX_LABELS = 64
MAX_STRATEGIES = 100
MAX_VERSIONS = 16
"""The maximum number of versions of one handler on one peer."""

Name = Annotated[str, msgspec.Meta(min_length=1, max_length=64)]
LabelText = Annotated[str, msgspec.Meta(max_length=256)]
HandlerName = Annotated[str, msgspec.Meta(min_length=1, max_length=128)]
Versions = Annotated[tuple[Name, ...], msgspec.Meta(min_length=1, max_length=MAX_VERSIONS)]
Slots = Annotated[int, msgspec.Meta(ge=0, le=MAX_SLOTS)]


class PeerDescriptor(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The address, handlers and capacity that a peer advertises when it opens its session."""

    http: str
    """The URL of the peer's HTTP API, or "" if it has none."""
    slots: Slots
    """The number of attempts that the peer can hold: its workers plus prefetched tasks."""
    handlers: tuple[str, ...]
    region: str = ""
    capabilities: tuple[str, ...] = ()
    version: str = ""
    declared: Annotated[tuple[Declaration, ...], msgspec.Meta(max_length=10_000)] = ()
    """The default task options that the peer's handlers declare. The cluster keeps them after the session ends."""
    resources: Annotated[dict[Name, Amount], msgspec.Meta(max_length=MAX_RESOURCES)] = {}
    """The peer's capacity for each resource, multiplied by 1,000. For example, two CPUs are stored as 2000."""
    labels: Annotated[dict[Name, LabelText], msgspec.Meta(max_length=MAX_LABELS)] = {}
    cost: Amount = 0
    """The relative cost of running a task on this peer, in thousandths."""
    strategies: Annotated[tuple[Name, ...], msgspec.Meta(max_length=MAX_STRATEGIES)] = ()
    """The placement strategy plugins installed on the peer."""
    schedules: Annotated[tuple[DeclaredSchedule, ...], msgspec.Meta(max_length=MAX_DECLARED)] = ()
    """All schedules that the peer's code declares. `Peer.describe` moves them here from `declared`."""
    versions: Annotated[dict[HandlerName, Versions], msgspec.Meta(max_length=10_000)] = {}
    """The available versions of each handler that has a non-default version."""
    threads: Slots = 0
    """The number of sync attempts that the peer can execute at once, or 0 if it prefetches none."""
    async_slots: Slots = 0
    """How many of the peer's slots are for async handlers only, or 0 if all handlers share the slots."""


class OpenSession(
    msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, forbid_unknown_fields=True, tag="open"
):
    """Open a peer's session, or update the handlers and capacity that it advertises.

    If the peer has restarted, the tasks that it was running before the restart are requeued.
    """

    peer: str
    incarnation: Count
    ttl_ms: Ms
    info: PeerDescriptor
    id_key: Annotated[bytes, msgspec.Meta(max_length=KEY_BYTES)] = b""
    """The secret from which IDs are derived. It is ignored if the cluster already has one."""
    shard: ShardIdentity | None = None
    """The shard that the peer's cluster file assigns it to. It is ignored if the Raft group already is a shard."""


class UpdateSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="update"):
    """Set a peer's number of slots and record that the peer is responsive. This does not renew the session."""

    peer: str
    incarnation: Count
    slots: Slots


class CloseSession(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="close"):
    """Close a peer's session gracefully. Its attempts are requeued without counting as a peer failure."""

    peer: str
    incarnation: Count
