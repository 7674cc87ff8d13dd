"""The ownership of namespaces in a sharded cluster.

Every namespace starts in the default shard. It changes its owner in two steps: the owner commits a transfer, and the
recipient later copies that record into its own log. Between the two steps, no shard serves the namespace.

Invariants:
- Only the owner of a namespace creates the record of its next epoch, so at most one shard owns it at any time.
- A shard accepts no write to a namespace that it does not own, and transfers no namespace that holds data.
- The fencing tokens and key-value versions of a namespace keep increasing across a transfer.
- A shard is served by the Raft group that the other shards first recorded for it, until a group takes over through a
  recovery or restore. That group issues higher fencing tokens. A group that learns of its replacement serves nothing.
"""

from collections.abc import Iterable, Mapping
from functools import partial

from msgspec.structs import replace

from quorate.consensus.fsm.history.retention import footprint_of, is_retained
from quorate.consensus.fsm.records.core import ShardRecord
from quorate.consensus.fsm.recovery import FALLBACK_JUMP, TOKENS_PER_MS, token_floor
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.bounds import TOKEN_CEILING
from quorate.consensus.protocol.commands import (
    ActivateShard,
    OwnerRecord,
    RecordOwners,
    Refused,
    Rejection,
    ShardGroup,
    ShardIdentity,
    TransferNamespace,
)
from quorate.consensus.protocol.commands.cluster import MAX_EPOCH, MAX_GROUPS, MAX_OWNER_RECORDS
from quorate.consensus.protocol.commands.outcomes import rejection_of

MAX_INHERITED_TOKEN = TOKEN_CEILING - (1 << 46)
"""The highest token that a shard takes over from another. It leaves enough tokens for the shard's own use."""
MAX_GENERATION = 1 << 47


def identify(store: Store, identity: ShardIdentity) -> None:
    """Record which shard this Raft group is, unless that is already known.

    A group that has run without shards has served all namespaces, so it continues without waiting for other shards.
    """
    if not store.shard.records:
        # Every namespace starts in the default shard, so a new default shard stays inactive until it has learned from
        # the other shards which namespaces they own. A group with registered handlers is not new.
        is_active = identity.name != identity.default or bool(store.handlers.records)
        group = ShardGroup(identity.name, identity.group_id)
        store.shard.put(ShardRecord(identity.name, identity.default, group, is_active))


def _local(store: Store) -> ShardRecord:
    """Return the shard that this Raft group is, or reject the command if it is none."""
    if not store.shard.records:
        raise Rejection("not_sharded")
    return store.shard.records[""]


def activate(store: Store, command: ActivateShard) -> None:
    """Let this shard serve its namespaces.

    If the command reports a recovery that the shard has not recorded yet, this Raft group first takes the shard over
    from the group that served it before the recovery.
    """
    local = _local(store)
    if command.recovery_ms > local.recovery_ms:
        local = _take_over(store, local, command.recovery_ms)
    store.shard.put(replace(local, is_active=True))


def _take_over(store: Store, local: ShardRecord, recovery_ms: int) -> ShardRecord:
    """Return the record of a shard whose recovered group replaces the group that is known to serve it.

    `local` is this shard's current record. The Raft group with the highest *generation* serves a shard, so this group
    gets a higher one, normally the Unix time of the recovery (`recovery_ms`). The function also raises the counters of
    fencing tokens and key-value versions above those of all earlier generations.
    """
    known_generation = local.groups.get(local.name, local.group).generation
    if recovery_ms > known_generation:
        generation = recovery_ms
    else:  # A clock was wrong at this or an earlier recovery, but the generation must still rise.
        # `FALLBACK_JUMP` is a number of fencing tokens. The division converts it to milliseconds of generation.
        generation = min(known_generation + FALLBACK_JUMP // TOKENS_PER_MS, MAX_GENERATION)
    store.now.fence = max(store.now.fence, token_floor(generation))
    store.now.version = max(store.now.version, token_floor(generation))
    group = replace(local.group, generation=generation)
    groups = {**local.groups, local.name: group}
    return replace(local, group=group, groups=groups, recovery_ms=recovery_ms, is_replaced=False)


def find_data(store: Store, namespace: str) -> str:
    """Return a kind of data that the namespace holds, or "" if it has none outside the task history."""
    if store.live_in(namespace) or namespace in store.staging.index.namespaces:
        return "tasks"
    if namespace in store.values.keys:
        return "keys"
    if namespace in store.namespaces.records:
        return "settings"
    pauses = [name for kind, name in store.pauses.records if kind in ("namespace", "queue")]
    ended_tasks = (
        tombstone.record for tombstone in store.history.tombstones.records.values() if tombstone.namespace == namespace
    )
    # The remaining kinds have no index by namespace, so they are scanned lazily in this order. The ended tasks come
    # last, because their tombstones must be decoded.
    namespaces_by_kind: dict[str, Iterable[str]] = {
        "schedules": (its_namespace for its_namespace, _ in store.schedules.records),
        "locks": (its_namespace for _, its_namespace, _ in store.locks.primitives.records),
        "barriers": (generation.namespace for generation in store.barriers.generations.records.values()),
        "votes": (vote.namespace for vote in store.barriers.votes.records.values()),
        "conflicts": (conflict.namespace for conflict in store.reconciliation.conflicts.records.values()),
        "pauses": (name.partition("/")[0] for name in pauses),
        "tasks": (
            task.namespace for task in ended_tasks if task is not None and is_retained(store, footprint_of(task))
        ),
    }
    for kind, namespaces in namespaces_by_kind.items():
        if namespace in namespaces:
            return kind
    return ""


def transfer(store: Store, command: TransferNamespace) -> None:
    """Give a namespace without data to another shard.

    The owner record includes this shard's latest fencing token and key-value version, so that the recipient can
    continue above them. The command is rejected if the namespace has data. The history is not replicated state, so the
    proposer has searched it for the namespace's finished tasks. The command is also rejected if that search, made at
    the log index `lookup_index`, may have missed a task that has moved to the history since.
    """
    namespace = command.namespace
    now = store.now
    # This rejects the command in a cluster without shards.
    _local(store)
    check_owned(store, (namespace,))
    if kind := find_data(store, namespace):
        raise Rejection("namespace_not_empty", field="namespace", namespace=namespace, kind=kind)
    store.check_lookup(command.lookup_index)
    epoch = _epoch_of(store, namespace) + 1
    adds_record = epoch == 1  # The epoch counts the transfers of the namespace. Later transfers replace the record.
    if epoch > MAX_EPOCH or (adds_record and len(store.owners.records) >= MAX_OWNER_RECORDS):
        raise Rejection("too_many_namespaces.transfers", limit=MAX_OWNER_RECORDS)
    _put_owner(store, OwnerRecord(namespace, command.to, epoch, store.wall_ms, now.fence, now.version))


def record_owners(store: Store, command: RecordOwners) -> None:
    """Adopt what other shards know about the groups of the shards and the owners of the namespaces.

    If another Raft group has replaced this one after a recovery, this one stops serving. An owner record is adopted
    only if its epoch, which increases with each transfer of the namespace, is above the known one.
    """
    local = _local(store)
    now = store.now
    if len(store.owners.records.keys() | {record.namespace for record in command.owners}) > MAX_OWNER_RECORDS:
        raise Rejection("too_many_namespaces.transfers", limit=MAX_OWNER_RECORDS)
    groups = dict(local.groups)
    for group in command.groups:
        if group.replaces(groups.get(group.shard)):
            groups[group.shard] = group
    if len(groups) > MAX_GROUPS:
        raise Rejection("too_many_namespaces.shards", limit=MAX_GROUPS)
    if groups != local.groups:
        store.shard.put(replace(local, groups=groups, is_replaced=groups.get(local.name, local.group) != local.group))
    for record in command.owners:
        if record.epoch > _epoch_of(store, record.namespace):
            _put_owner(store, record)
            if record.owner == local.name:
                # The namespace's tokens and versions must keep increasing in this shard. The upper limit leaves this
                # shard enough numbers for its own use.
                now.fence = max(now.fence, min(record.fence, MAX_INHERITED_TOKEN))
                now.version = max(now.version, min(record.version, MAX_INHERITED_TOKEN))


def _put_owner(store: Store, record: OwnerRecord) -> None:
    """Store the owner of a namespace, and raise the revision so that peers drop what they have cached."""
    local = store.shard.records[""]
    store.shard.put(replace(local, revision=local.revision + 1))
    store.owners.put(record)


def _epoch_of(store: Store, namespace: str) -> int:
    """Return how often a namespace is known to have been transferred."""
    record = store.owners.records.get(namespace)
    return 0 if record is None else record.epoch


class ShardQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.owners: Mapping[str, OwnerRecord] = store.owners.records
        """The latest known transfer of each namespace."""
        self.find_data = partial(find_data, store)

    @property
    def local(self) -> ShardRecord | None:
        """The shard that this Raft group is, or None if the cluster is not sharded."""
        return self._store.shard.records.get("")

    def check_owned(self, namespace: str) -> Refused | None:
        """Return a rejection if this shard may not serve the namespace."""
        return rejection_of(check_owned, self._store, (namespace,))
