"""Islands for state-machine tests: what one did, and how it is told."""

from quorate.consensus.protocol.commands import (
    FinishOp,
    OfflineResult,
    PartitionEpisode,
    Reconcile,
    SetError,
    SetResult,
)
from quorate.scheduling.model.options import IslandOptions, OnConflict
from quorate.scheduling.model.task import NewTask, TaskError, TaskOptions
from tests.consensus.fsm.harness import START_MS, LogHarness, id_of, new

FAILED = SetError(TaskError("Broken", "it broke there"), None)


def stamp(ms: int) -> int:
    """After the start of the log."""
    return START_MS + ms << 16


def with_rule(rule: OnConflict, **more: object) -> TaskOptions:
    return TaskOptions(island=IslandOptions(run=True, on_conflict=rule, **more))  # type: ignore[arg-type]


def offline_result(
    task: int | NewTask, *ops: FinishOp, fence: int = 0, ended: int = 50, peer: str = "b", attempts: int = 1
) -> OfflineResult:
    """Of a task that an outbox accepted, or (by its number) of an attempt that the log had granted."""
    name, asked = (id_of(task), None) if isinstance(task, int) else (task.id, task)
    return OfflineResult(
        name, asked, fence, peer, attempts, stamp(ended - 10), stamp(ended), ops or (SetResult(b'"island"'),)
    )


def episode(peer: str = "b", cut: int = 10) -> PartitionEpisode:
    return PartitionEpisode(peer, START_MS + cut, START_MS + 1_000, (peer,))


def upload(
    log: LogHarness, *deeds: OfflineResult, first: int = 0, last: bool = True, of: PartitionEpisode | None = None
) -> list[str]:
    """What became of each."""
    return log.done(Reconcile(of or episode(), first, deeds, last, log.machine.index))


def outbox_task(number: int, **more: object) -> NewTask:
    """As an outbox accepts it."""
    return new(number, **{"key": f"k{number}", "digest": b"same", **more})
