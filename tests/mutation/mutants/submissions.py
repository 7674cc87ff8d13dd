"""Deliberate bugs in unique keys and delays."""

from msgspec.structs import replace

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import submit
from quorate.scheduling.model.task import NewTask, Task, TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_unique_keys(patch: Patcher) -> None:
    """Create a task even if an unfinished task has the same unique key."""
    patch.setattr(submit, "_first_with_unique_key", always(None))


def ignore_unique_key_on_manual_retry(patch: Patcher) -> None:
    """Retry a failed task even if another unfinished task has taken its unique key."""
    patch.setattr(submit, "_check_unique_key", always(None))


def skip_record_of_duplicate(patch: Patcher) -> None:
    """Do not record the idempotency key of a submission that returned an existing task."""
    patch.setattr(submit, "record_duplicate", always(None))


def ignore_delay(patch: Patcher) -> None:
    """Make a delayed task ready at once."""
    new_record = submit._new_record

    def mutated(store: Store, new: NewTask, args: bytes, after: tuple[TaskId, ...]) -> Task:
        return new_record(store, replace(new, delay_ms=0), args, after)

    patch.setattr(submit, "_new_record", mutated)
