"""Check that an attempt resumes from the latest valid checkpoint of its task.

A checkpoint is valid if it was saved under the fencing token of the running attempt. A new attempt must receive the
latest valid checkpoint that existed when the task was assigned to its peer. If one log entry both saves a checkpoint
and assigns the task, either that checkpoint or the previous one is accepted.
"""

from quorate.consensus.protocol.commands import RejectCheckpoint, RestoreCheckpoint, SaveCheckpoint
from quorate.consensus.protocol.events import TaskEvent
from quorate.netsim.checkers.core.ledger import Ledger, LedgerChecker, LedgerEntry
from quorate.netsim.scenario.violation import Violation
from quorate.netsim.world.workers import StartedAttempt
from quorate.netsim.world.world import World
from quorate.scheduling.model.task import State, TaskId

NO_CHECKPOINT = frozenset({b""})


class CheckpointResumes(LedgerChecker):
    name = "checkpoint_resumes"

    def __init__(self, world: World, ledger: Ledger) -> None:
        super().__init__(ledger)
        self._world = world
        self._fences: dict[TaskId, int] = {}
        """The fencing token of each running attempt."""
        self._newest: dict[TaskId, frozenset[bytes]] = {}
        """For each task, the checkpoints that could be its latest one. Empty bytes stand for no checkpoint.

        There can be several, because the checker cannot see the order of changes within one log entry.
        """
        self._overridden: set[TaskId] = set()
        """Tasks that the checker skips because a command rejected one of their checkpoints or restored an older one.
        """
        self._expected: dict[int, frozenset[bytes]] = {}
        """Maps a fencing token to the checkpoints from which that attempt may resume."""
        self._read = 0
        self._unconfirmed: list[StartedAttempt] = []

    def read(self, entry: LedgerEntry) -> None:
        changed_tasks = {event.task for event in entry.tasks}
        for command in entry.commands:
            if isinstance(command, SaveCheckpoint):
                self._on_save(command, is_certain=command.task not in changed_tasks)
            elif isinstance(command, RejectCheckpoint | RestoreCheckpoint):
                self._overridden.add(command.task)
        for event in entry.tasks:
            self._on_event(event)
        starts = [*self._unconfirmed, *self._world.started_attempts[self._read :]]
        self._read, self._unconfirmed = len(self._world.started_attempts), []
        for start in starts:
            self._check_start(start)

    def _on_save(self, save: SaveCheckpoint, *, is_certain: bool) -> None:
        if self._fences.get(save.task) != save.fence:
            return
        before = self._newest.get(save.task, NO_CHECKPOINT)
        new = frozenset({save.checkpoint.state})
        self._newest[save.task] = new if is_certain else before | new

    def _on_event(self, event: TaskEvent) -> None:
        if event.kind == "running":
            self._fences[event.task] = event.fence
            if event.task not in self._overridden:
                self._expected[event.fence] = self._newest.get(event.task, NO_CHECKPOINT)
        elif event.state is not State.RUNNING:
            fence = self._fences.pop(event.task, 0)
            if event.state is State.CANCELLED:
                self._newest.pop(event.task, None)
                if fence in self._expected:  # Cancelling deletes checkpoints, so the handler may start without one.
                    self._expected[fence] |= NO_CHECKPOINT

    def _check_start(self, start: StartedAttempt) -> None:
        attempt = start.attempt
        expected = self._expected.pop(attempt.fence, None)
        if expected is None:
            if attempt.task not in self._overridden:
                self._unconfirmed.append(start)
            return
        received = attempt.checkpoints[0].state if attempt.checkpoints else b""
        if received not in expected:
            saved = " or ".join(map(repr, sorted(expected)))
            raise Violation(
                self.name,
                (
                    f"peer {start.peer} resumes task {attempt.task} (fencing token {attempt.fence}) from "
                    f"checkpoint {received!r}, but the latest checkpoint is {saved}"
                ),
            )
