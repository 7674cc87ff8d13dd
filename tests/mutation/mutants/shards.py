"""Deliberate bugs in the ownership of namespaces."""

from msgspec.structs import replace

from quorate.consensus.fsm import dispatch
from quorate.consensus.fsm.reconciliation import upload
from quorate.consensus.fsm.resources import kv, shards
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import eligibility, submit
from quorate.consensus.protocol.commands import (
    Acquire,
    Command,
    RecordOwners,
    SetSchedule,
    TransferNamespace,
)
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def accept_tasks_in_foreign_namespace(patch: Patcher) -> None:
    """Accept a task without checking that this shard owns its namespace."""
    patch.setattr(submit, "check_owned", always(None))


def accept_keys_in_foreign_namespace(patch: Patcher) -> None:
    """Write a key without checking that this shard owns its namespace."""
    patch.setattr(kv, "check_owned", always(None))


def _skip_ownership_check(patch: Patcher, skipped: type) -> None:
    namespaces_of = dispatch._namespaces_created_in

    def mutated(command: Command) -> tuple[str, ...]:
        return () if isinstance(command, skipped) else namespaces_of(command)

    patch.setattr(dispatch, "_namespaces_created_in", mutated)


def accept_locks_in_foreign_namespace(patch: Patcher) -> None:
    """Grant a lock without checking that this shard owns its namespace."""
    _skip_ownership_check(patch, Acquire)


def accept_schedules_in_foreign_namespace(patch: Patcher) -> None:
    """Create a schedule without checking that this shard owns its namespace."""
    _skip_ownership_check(patch, SetSchedule)


def _overlook_data(patch: Patcher, overlooked: str) -> None:
    find_data = shards.find_data

    def mutated(store: Store, namespace: str) -> str:
        kind = find_data(store, namespace)
        return "" if kind == overlooked else kind

    patch.setattr(shards, "find_data", mutated)


def transfer_namespace_with_tasks(patch: Patcher) -> None:
    """Give away a namespace that still has tasks."""
    _overlook_data(patch, "tasks")


def transfer_namespace_with_keys(patch: Patcher) -> None:
    """Give away a namespace that still has keys."""
    _overlook_data(patch, "keys")


def transfer_namespace_with_locks(patch: Patcher) -> None:
    """Give away a namespace in which a lock is held."""
    _overlook_data(patch, "locks")


def transfer_namespace_with_schedules(patch: Patcher) -> None:
    """Give away a namespace that still has schedules."""
    _overlook_data(patch, "schedules")


def accept_stale_owner_record(patch: Patcher) -> None:
    """Take over another shard's ownership record without comparing its epoch."""
    record_owners = shards.record_owners

    def mutated(store: Store, command: RecordOwners) -> None:
        record_owners(store, command)
        for record in command.owners:
            store.owners.put(record)

    patch.setitem(dispatch.APPLY, RecordOwners, mutated)


def _ignore_inherited(patch: Patcher, counter: str) -> None:
    record_owners = shards.record_owners

    def mutated(store: Store, command: RecordOwners) -> None:
        before = getattr(store.now, counter)
        record_owners(store, command)
        setattr(store.now, counter, before)

    patch.setitem(dispatch.APPLY, RecordOwners, mutated)


def ignore_inherited_fencing_token(patch: Patcher) -> None:
    """Continue with this shard's own fencing tokens after receiving a namespace."""
    _ignore_inherited(patch, "fence")


def ignore_inherited_key_version(patch: Patcher) -> None:
    """Continue with this shard's own key versions after receiving a namespace."""
    _ignore_inherited(patch, "version")


def transfer_without_fencing_token(patch: Patcher) -> None:
    """Omit the last fencing token from the record of a transfer."""

    def mutated(store: Store, command: TransferNamespace) -> None:
        shards.transfer(store, command)
        store.owners.put(replace(store.owners.records[command.namespace], fence=0))

    patch.setitem(dispatch.APPLY, TransferNamespace, mutated)


def import_offline_task_into_foreign_namespace(patch: Patcher) -> None:
    """Import a task that ran in a minority partition without checking that this shard still owns its namespace."""
    patch.setattr(upload, "check_owned", always(None))


def start_tasks_in_replaced_group(patch: Patcher) -> None:
    """Keep starting tasks although another Raft group serves the shard."""
    patch.setattr(eligibility, "is_replaced", always(False))


def accept_unrelated_group(patch: Patcher) -> None:
    """Let a Raft group of the same generation replace the recorded group of a shard."""
    record_owners = shards.record_owners

    def mutated(store: Store, command: RecordOwners) -> None:
        local = store.shard.records[""]
        if local.groups and command.groups:
            store.shard.put(replace(local, groups={}))
            command = replace(command, groups=command.groups[-1:])
        record_owners(store, command)

    patch.setitem(dispatch.APPLY, RecordOwners, mutated)
