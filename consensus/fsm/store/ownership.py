"""The check that keeps a shard from writing to the namespaces of other shards. See `resources.shards`."""

from collections.abc import Iterable

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Rejection


def is_replaced(store: Store) -> bool:
    """Return whether another Raft group is known to serve this group's shard."""
    return bool(store.shard.records) and store.shard.records[""].is_replaced


def check_owned(store: Store, namespaces: Iterable[str]) -> None:
    """Reject a command unless this shard owns all the namespaces and is in service.

    A namespace without an owner record belongs to the default shard. An unsharded cluster owns every namespace.
    """
    local = store.shard.records.get("")  # The table's only record describes this shard. An unsharded cluster has none.
    if local is None:
        return
    for namespace in namespaces:
        record = store.owners.records.get(namespace)
        owner = local.default if record is None else record.owner
        if owner != local.name:
            raise Rejection("cross_shard", field="namespace", namespace=namespace, owner=owner, shard=local.name)
        if local.is_replaced:  # Another Raft group has taken over this shard after a recovery or restore.
            raise Rejection("wrong_shard.group", shard=local.name)
        if not local.is_active:
            # The other shards have not yet accepted this one as the default shard.
            raise Rejection("wrong_shard.new", shard=local.name)
