"""Queries about the ownership of namespaces."""

from collections.abc import Mapping

from quorate.consensus.fsm.records.shards import ShardRecord
from quorate.consensus.fsm.resources import shards
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import OwnerRecord, Refused


class ShardQueries:
    def __init__(self, store: Store) -> None:
        self._store = store
        self.owners: Mapping[str, OwnerRecord] = store.owners.records
        """The latest known transfer of each namespace."""

    @property
    def local(self) -> ShardRecord | None:
        """The shard that this Raft group is, or None if the cluster is not sharded."""
        return self._store.shard.records.get("")

    def check_owned(self, namespace: str) -> Refused | None:
        """Return a rejection if this shard may not serve the namespace."""
        return check_owned(self._store, (namespace,))

    def find_data(self, namespace: str) -> str:
        """Return a kind of data that the namespace holds, or "". This does not search the task history."""
        return shards.find_data(self._store, namespace)
