"""Helpers for building and uploading results produced in a minority partition."""

from quorate.consensus.protocol.commands import (
    FinishOp,
    OfflineResult,
    PartitionEpisode,
    Reconcile,
    SetError,
    SetResult,
)
from quorate.scheduling.model.options import OnConflict, PartitionOptions
from quorate.scheduling.model.task import NewTask, TaskError, TaskOptions
from tests.consensus.fsm.harness import START_MS, LogHarness, id_of, new

FAILED = SetError(TaskError("Broken", "it broke there"), None)


def stamp(ms: int) -> int:
    """Return the hybrid logical clock timestamp `ms` milliseconds after the start of the log."""
    return START_MS + ms << 16


def with_rule(rule: OnConflict, **overrides: object) -> TaskOptions:
    return TaskOptions(partition=PartitionOptions(run=True, on_conflict=rule, **overrides))  # type: ignore[arg-type]


def offline_result(
    task: int | NewTask, *ops: FinishOp, fence: int = 0, ended: int = 50, peer: str = "b", attempts: int = 1
) -> OfflineResult:
    """Build the result of a task that ran on a peer that was cut off from the majority.

    `task` is either a task submitted during the network partition, or the number of a task that the peer claimed before
    the partition.
    """
    name, new_task = (id_of(task), None) if isinstance(task, int) else (task.id, task)
    return OfflineResult(
        name, new_task, fence, peer, attempts, stamp(ended - 10), stamp(ended), ops or (SetResult(b'"island"'),)
    )


def episode(peer: str = "b", offset_ms: int = 10) -> PartitionEpisode:
    return PartitionEpisode(peer, START_MS + offset_ms, START_MS + 1_000, (peer,))


def upload(
    log: LogHarness, *results: OfflineResult, first: int = 0, last: bool = True, of: PartitionEpisode | None = None
) -> list[str]:
    """Upload task results produced during a network partition.

    Return how the cluster handled each result, such as "imported", "duplicate" or "conflict".
    """
    return log.done(Reconcile(of or episode(), first, results, last, log.machine.index))


def outbox_task(number: int, **overrides: object) -> NewTask:
    """Build a task with an idempotency key, like one that a peer stores locally while it has no quorum."""
    return new(number, **{"key": f"k{number}", "digest": b"same", **overrides})
