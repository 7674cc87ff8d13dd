"""The rules for checkpoints: an attempt resumes from the newest valid one, or from the one that an operator chose."""

from msgspec import Struct

from quorate.consensus.protocol import commands as c
from quorate.consensus.protocol.events import Event, TaskEvent
from quorate.conversion.blobs import value_size
from quorate.netsim.rules.model import CANCELLED, RUNNING, SUCCEEDED, Model, TaskModel
from quorate.netsim.rules.outcomes import change
from quorate.netsim.rules.rule import Contract, Effects, Rejections, Rule, add_rejections, contract, permitted_if
from quorate.scheduling.model.effects import Checkpoint, checksum_of
from quorate.scheduling.model.types import TaskId


class Saved(Struct):
    states: dict[int, bytes] = {}
    rejected: set[int] = set()
    last: int = 0
    chosen: int = 0
    chosen_at: int = 0
    """The highest fencing token at the time of the choice."""


class Checkpoints(Rule):
    guarantee = "E9"

    def __init__(self, model: Model) -> None:
        super().__init__(model)
        self._saved: dict[TaskId, Saved] = {}

    def _reject(self, checkpoint: Checkpoint) -> Rejections:
        limits = self.model.store.bounds
        used = sum(
            len(state)
            for task, saved in self._saved.items()
            if task in self.model.live
            for state in saved.states.values()
        )
        return {
            "checkpoint_too_large": value_size(checkpoint.state) > limits.checkpoint_bytes,
            "checksum": checksum_of(checkpoint.state) != checkpoint.checksum,
            "too_many_bytes.checkpoints": used + len(checkpoint.state) > limits.checkpoint_total_bytes,
        }

    def _add(self, task: TaskModel, checkpoint: Checkpoint) -> int:
        saved = self._saved.setdefault(task.id, Saved())
        if saved.chosen and task.fence > saved.chosen_at:  # This attempt has resumed from the chosen one.
            saved.states = {number: state for number, state in saved.states.items() if number <= saved.chosen}
            saved.chosen = 0
        surplus = max(0, len(saved.states) + 1 - self.model.store.bounds.checkpoints_per_task)
        for number in [number for number in saved.states if number != saved.chosen][:surplus]:
            del saved.states[number]
        saved.last += 1
        saved.states[saved.last] = checkpoint.state
        return saved.last

    @contract(c.SaveCheckpoint)
    def save(self, command: c.SaveCheckpoint) -> Contract:
        task = self.model.find_attempt(command.task, command.fence)
        done = yield self._reject(command.checkpoint) if task else {"stale_fence": True}
        assert task is not None
        self.require(done.value == [str(self._add(task, command.checkpoint))], "a checkpoint has the wrong number")

    @contract(Effects)
    def save_with_result(self, effects: Effects) -> Contract:
        if checkpoints := [op for op in effects.ops if isinstance(op, Checkpoint)]:
            rejections: Rejections = {}
            for checkpoint in checkpoints:
                add_rejections(rejections, self._reject(checkpoint))
            yield rejections
            number = self._add(effects.task, checkpoints[-1])
            record = self.model.machine.kv.checkpoints(effects.task.id)
            self.require(
                record and record.saved[-1].number == number, "task {} has lost its last checkpoint", effects.task.id
            )

    @contract(c.RejectCheckpoint)
    def reject(self, command: c.RejectCheckpoint) -> Contract:
        task = self.model.find_attempt(command.task, command.fence)
        saved = self._saved.get(command.task, Saved())
        yield {"stale_fence": task is None, "unknown_checkpoint": command.number not in saved.states}
        assert task is not None
        saved.rejected.add(command.number)
        self.model.expect(task, change("checkpoint_rejected", RUNNING))

    @contract(c.RestoreCheckpoint)
    def choose(self, command: c.RestoreCheckpoint) -> Contract:
        model = self.model
        task, saved = model.tasks.get(command.task), self._saved.get(command.task, Saved())
        is_missing = command.task not in model.live and model.machine.kv.checkpoints(command.task) is None
        if task is not None and task.state is SUCCEEDED:
            yield {"already_ended.checkpoint": True, "unknown_checkpoint": None}
            return
        # A result from a minority partition can revive a task that has succeeded. Its old checkpoints stay final.
        was_revived = permitted_if(task is not None and task.was_adopted)
        yield {
            "unknown_checkpoint": is_missing or command.number not in saved.states,
            "already_ended.checkpoint": was_revived,
        }
        assert task is not None
        saved.rejected.discard(command.number)
        saved.chosen, saved.chosen_at = command.number, model.store.now.fence
        if not task.has_ended:
            model.expect(task, change("restoring", task.state))

    def on_event(self, event: Event) -> None:
        if not isinstance(event, TaskEvent):
            return
        model = self.model
        if event.kind == "reconciled" and (record := model.machine.kv.checkpoints(event.task)):
            # An offline result can revive a task that has succeeded so recently that it still has its checkpoints.
            states = {each.number: each.state for each in record.saved}
            rejected = {each.number for each in record.saved if each.rejected}
            self._saved.setdefault(event.task, Saved(states, rejected, record.last, record.chosen, record.chosen_at))
        if (saved := self._saved.get(event.task)) is None:
            return
        is_lost = event.kind == "retried" and model.machine.kv.checkpoints(event.task) is None
        if is_lost and not model.tasks[event.task].has_ended:
            had_archive = any(old.id == event.task and model.has_archive(old) for old in model.revived)
            self.require(
                not had_archive or event.record.end_seq, "the retry of task {} has lost its checkpoints", event.task
            )
        if is_lost or event.kind == "submitted" or event.state in (SUCCEEDED, CANCELLED):
            del self._saved[event.task]
        elif event.kind == "running":
            numbers = [
                each
                for each in reversed(saved.states)
                if each not in saved.rejected and each <= (saved.chosen or saved.last)
            ]
            actual = [(each.number, each.state) for each in model.machine.kv.resume_candidates(event.task)]
            is_right = actual == [(number, saved.states[number]) for number in numbers]
            self.require(is_right, "task {} must resume from the checkpoints {}", event.task, numbers)
