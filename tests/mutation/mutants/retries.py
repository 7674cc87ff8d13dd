"""Deliberate bugs in the manual retries of workflows."""

import dataclasses
from collections.abc import Callable

from msgspec.structs import replace

from quorate.consensus.fsm.tasks import retries
from quorate.consensus.fsm.workflows import rewind
from quorate.node.workflows import body
from quorate.scheduling.model.journal import Raised
from quorate.scheduling.model.retries import RetryPoint
from quorate.scheduling.workflows import replay
from quorate.scheduling.workflows.rewind import FailedRun, plan_rewind
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def _change_plan(patch: Patcher, change: Callable[[FailedRun, Raised], Raised]) -> None:
    patch.setattr(replay, "plan_rewind", lambda run: change(run, plan_rewind(run)))


def overlook_calls_after_error(patch: Patcher) -> None:
    """Consider a retry safe, although the workflow has made a call after its error."""
    patch.setattr(RetryPoint, "is_safe", property(lambda point: not (point.kept or point.repeats or point.expired)))


def overlook_uncompensated_calls(patch: Patcher) -> None:
    """Consider a retry safe, although it keeps a call of a saga that follows an undone call."""
    patch.setattr(RetryPoint, "is_safe", property(lambda point: not (point.after_error or point.expired)))


def inherit_error_position_from_child(patch: Patcher) -> None:
    """Record with a child's error where the child handled it, so that its parent takes that position for its own."""
    patch.setattr(body, "_HANDLED_AT", "_quorate_handled_at")


def rewind_to_start_of_workflow(patch: Patcher) -> None:
    """Discard every call in a retry, including those before the failure."""
    _change_plan(
        patch,
        lambda run, raised: replace(raised, repeated=(), watched=(), discarded=tuple([call.id for call in run.calls])),
    )


def keep_ids_of_discarded_calls(patch: Patcher) -> None:
    """Run the calls of a compensated saga again with their old IDs."""
    _change_plan(patch, lambda _run, raised: replace(raised, repeated=raised.repeated + raised.discarded, discarded=()))


def replace_uncompensated_failures(patch: Patcher) -> None:
    """Give a new ID to a failed call in a saga, although no compensation has undone it."""
    _change_plan(
        patch,
        lambda _run, raised: replace(raised, repeated=(), watched=(), discarded=raised.discarded + raised.repeated),
    )


def overlook_changed_arguments(patch: Patcher) -> None:
    """Give a new ID to a failed call in a saga if it receives the new result of an undone call."""
    _change_plan(patch, lambda _run, raised: replace(raised, watched=()))


def keep_results_of_undone_calls(patch: Patcher) -> None:
    """Continue at the failed call of a saga, as if its compensations had undone nothing."""

    def change(run: FailedRun, _raised: Raised) -> Raised:
        compensations = tuple([call.id for call in run.calls if call.record.undoes])
        return replace(plan_rewind(dataclasses.replace(run, failed_sagas=())), discarded=compensations)

    _change_plan(patch, change)


def start_again_without_choice(patch: Patcher) -> None:
    """Give every retried workflow a new journal."""
    reopen = rewind.reopen
    patch.setattr(rewind, "reopen", lambda store, task, _choice: reopen(store, task, "start"))


def retry_call_without_its_workflow(patch: Patcher) -> None:
    """Retry a failed call alone, although its workflow has received the error."""
    patch.setattr(retries, "has_failed_for_caller", always(False))
