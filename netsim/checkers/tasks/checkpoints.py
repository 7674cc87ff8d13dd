"""An attempt begins from the newest checkpoint that its predecessors saved while they were its holders.

Law: by the log, a checkpoint counts if its fence was that of the running attempt. What a handler is handed first is the
newest of those at its grant; what was saved in the very entry of the grant may be or not.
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
        """Of the running attempts."""
        self._newest: dict[TaskId, frozenset[bytes]] = {}
        """What may be the newest checkpoint; b"": none."""
        self._overridden: set[TaskId] = set()
        """Somebody has rejected one, or chosen one: of these nothing is said."""
        self._expected: dict[int, frozenset[bytes]] = {}
        """By fence, what the attempt begins from."""
        self._read = 0
        self._early: list[StartedAttempt] = []

    def read(self, line: LedgerEntry) -> None:
        held = dict.fromkeys([event.task for event in line.tasks], -1)
        for command in line.commands:
            if isinstance(command, SaveCheckpoint):
                self._on_save(command, is_certain=command.task not in held)
            elif isinstance(command, RejectCheckpoint | RestoreCheckpoint):
                self._overridden.add(command.task)
        for event in line.tasks:
            self._on_event(event)
        began = [*self._early, *self._world.started_attempts[self._read :]]
        self._read, self._early = len(self._world.started_attempts), []
        for one in began:
            self._check_start(one)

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
                if fence in self._expected:  # before its peer had begun it, and with it went what was saved
                    self._expected[fence] |= NO_CHECKPOINT

    def _check_start(self, began: StartedAttempt) -> None:
        attempt = began.attempt
        expected = self._expected.pop(attempt.fence, None)
        if expected is None:
            if attempt.task not in self._overridden:
                self._early.append(began)
            return
        handed = attempt.saved[0].state if attempt.saved else b""
        if handed not in expected:
            what = f"{began.peer} begins {attempt.task} under fence {attempt.fence} from {handed!r}"
            saved = " or ".join(map(repr, sorted(expected)))
            raise Violation(self.name, f"{what}; what was saved last is {saved}")
