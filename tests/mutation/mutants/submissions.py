"""Deliberate bugs in unique keys, debouncing and delays."""

from msgspec.structs import replace

from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import submit
from quorate.scheduling.model.task import NewTask, Task
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_unique_keys(patch: Patcher) -> None:
    """Create a task even if an unfinished task has the same unique key."""
    patch.setattr(submit, "_find_with_unique_key", always(None))


def keep_first_debounced_arguments(patch: Patcher) -> None:
    """Postpone a debounced task without replacing its arguments."""
    replace_submission = submit.replace_submission

    def mutated(store: Store, task: Task, new: NewTask) -> None:
        replace_submission(store, task, replace(new, args=task.args))

    patch.setattr(submit, "replace_submission", mutated)
