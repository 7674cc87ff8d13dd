"""Deliberate bugs in unique keys, debouncing and delays."""

from msgspec.structs import replace

from quorate.consensus.fsm.lifecycle import timers
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import submit
from quorate.scheduling.model.options import TaskOptions
from quorate.scheduling.model.task import Lineage, NewTask, Task, TaskId
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_unique_keys(patch: Patcher) -> None:
    """Create a task even if an unfinished task has the same unique key."""
    patch.setattr(submit, "_find_with_unique_key", always(None))


def ignore_unique_key_on_manual_retry(patch: Patcher) -> None:
    """Start a retried task at once, even if another unfinished task has taken its unique key."""
    patch.setattr(Task, "key_turn", 0)


def skip_record_of_duplicate(patch: Patcher) -> None:
    """Do not record the idempotency key of a submission that returned an existing task."""
    patch.setattr(submit, "record_duplicate", always(None))


def keep_first_debounced_arguments(patch: Patcher) -> None:
    """Postpone a debounced task without replacing its arguments."""
    replace_submission = submit.replace_submission

    def mutated(store: Store, task: Task, new: NewTask) -> None:
        replace_submission(store, task, replace(new, args=task.args))

    patch.setattr(submit, "replace_submission", mutated)


def debounce_into_started_task(patch: Patcher) -> None:
    """Return a debounced task that has already started, which loses the new arguments."""
    debounce = submit._debounce
    patch.setattr(submit, "_debounce", lambda *arguments: debounce(*arguments) or True)


def ignore_debounce_limit(patch: Patcher) -> None:
    """Count `debounce_max` from the latest submission instead of the first."""
    postpone = timers._postpone

    def mutated(store: Store, task: Task, options: TaskOptions) -> None:
        if task.runtime is not None:
            task.runtime.delay = replace(task.runtime.delay, limit_age=0)
        postpone(store, task, options)

    patch.setattr(timers, "_postpone", mutated)


def ignore_delay(patch: Patcher) -> None:
    """Make a delayed task ready at once."""
    new_record = submit._new_record

    def mutated(store: Store, new: NewTask, args: bytes, after: tuple[TaskId, ...], lineage: Lineage | None) -> Task:
        return new_record(store, replace(new, delay_ms=0), args, after, lineage)

    patch.setattr(submit, "_new_record", mutated)
