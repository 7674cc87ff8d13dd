"""Deliberate bugs in the removal of workers (temporary peers) and in their lookups."""

from collections.abc import Sequence

from quorate.consensus.admin.temporary_peers import TemporaryPeers
from quorate.consensus.replica import lookup
from quorate.consensus.replica.remote_history import RemoteHistory
from quorate.consensus.replica.replica import Replica
from quorate.scheduling.model.task import TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_records_of_departed_workers(patch: Patcher) -> None:
    """Remove a departed worker from the members, but not from the replicated state."""
    patch.setattr(TemporaryPeers, "_forget", always(None))


def skip_remote_lookup_of_keys(patch: Patcher) -> None:
    """Let a worker recognize an idempotency key only while it is in the replicated state."""
    patch.setattr(RemoteHistory, "find_key", always(None))


def skip_lookup_of_dependencies(patch: Patcher) -> None:
    """Find a finished dependency only while it is in the replicated state."""
    look_up_ended = lookup.look_up_ended

    def look_up_recent(replica: Replica, tasks: Sequence[TaskId]) -> object:
        return look_up_ended(replica, [task for task in tasks if task in replica.machine.tombstones])

    patch.setattr(lookup, "look_up_ended", look_up_recent)
