"""After a cut: the log hears what this peer's islands did, branch by branch, in order.

Laws:
- A deed is told until the log says what became of it; the state knows how far it has heard a branch, so that neither a
  repetition nor a kill nor another cut makes anything happen twice.
- A branch is dropped here when the log has all of it.
"""

from collections.abc import Collection, Sequence
from typing import Protocol

import msgspec

from quorate.consensus.fsm import StateMachine
from quorate.consensus.islands.island import Island
from quorate.consensus.islands.offline_log import EpisodeLog
from quorate.consensus.protocol.commands import Done, FinishOp, Outcome, Refused, SetError, StageTasks
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, Reconcile
from quorate.consensus.protocol.ports import Ports
from quorate.consensus.raft import Raft
from quorate.consensus.replica.history import find_finished, look_up_submission
from quorate.consensus.replica.proposer import MAX_OP_BYTES, Proposer
from quorate.consensus.replica.settings import PeerSettings
from quorate.consensus.replica.ticker import Ticker
from quorate.scheduling.model.task import Task, TaskError, TaskId

BATCH_RESULTS = 250
"""Each costs every peer about a tenth of a millisecond, and no loop may stand still for long."""
BATCH_BYTES = 1 << 20
MAX_RESULT_BYTES = MAX_OP_BYTES - (64 << 10)
"""Beside it stand the branch and who tells of it."""
UPLOAD_TIMEOUT_S = 10.0
PAUSE_S = 0.5
MAX_LEADER_SILENCE_S = 1.0
"""Nothing is told unless a leader, or a majority, was heard so lately."""


class Settling(Protocol):
    def mark_reconciled(self, tasks: Collection[TaskId]) -> None:
        """The cluster has them under the very ids that were given here."""


class Attempting(Protocol):
    def on_reconciled(self, task: TaskId, fence: int) -> None:
        """The log has heard how it ended."""


class Surroundings(Protocol):
    ticker: Ticker
    settings: PeerSettings
    machine: StateMachine
    ports: Ports
    raft: Raft
    proposer: Proposer
    island: Island

    @property
    def outbox(self) -> Settling: ...

    @property
    def attempts(self) -> Attempting: ...

    @property
    def history_complete(self) -> bool: ...

    def now(self) -> float: ...

    def find(self, task: TaskId) -> Task | None: ...


class ResultUploader:
    def __init__(self, peer: Surroundings) -> None:
        self._peer = peer
        self._in_flight = False
        self._pause_until = float("-inf")
        self.last_rejection = ""
        """Why the log does not take the next deed, "" if it does."""

    def step(self, now: float) -> None:
        diary = self._peer.island.offline_log
        if self._in_flight or not diary.episodes or now < self._pause_until:
            return
        raft = self._peer.raft
        if raft.leader is None or now - raft.leader_contact > MAX_LEADER_SILENCE_S or not self._peer.history_complete:
            self._pause_until = now + PAUSE_S
            return
        for entries in list(diary.episodes.values()):
            if self._upload(entries, now):
                return
        self._pause_until = now + PAUSE_S

    def wake_at(self) -> float:
        return self._pause_until if self._peer.island.offline_log.episodes and not self._in_flight else float("inf")

    def _upload(self, entries: EpisodeLog, now: float) -> bool:
        """What there is to tell of this branch now; False: nothing."""
        island = self._peer.island
        is_over = entries is not island.offline_log.current or (bool(entries.healed_ms) and not island.has_pending_work)
        if not entries.results:
            if is_over:
                island.offline_log.delete(entries)
            return False
        looked_at = self._peer.machine.index
        told = self._batch(entries.results[entries.uploaded : entries.durable])
        deeds = entries.results[entries.uploaded : entries.uploaded + len(told)]
        last = is_over and entries.uploaded + len(deeds) == len(entries.results)
        if not deeds and not last:
            return False
        entries.closing = last
        self._in_flight = True

        def answered(outcome: Outcome, _index: int) -> None:
            self._peer.ports.failpoints.hit("deed.heard")
            self._in_flight = False
            self._peer.ticker.request_tick()
            self._on_outcome(entries, deeds, outcome, last=last)

        branch = entries.describe(self._peer.settings.me)
        self._peer.ports.failpoints.hit("deed.tell")
        self._peer.proposer.propose(
            Reconcile(branch, entries.uploaded, told, last, looked_at), now + UPLOAD_TIMEOUT_S, answered
        )
        return True

    def _on_outcome(self, entries: EpisodeLog, deeds: Sequence[OfflineResult], outcome: Outcome, *, last: bool) -> None:
        if not isinstance(outcome, Done):
            if isinstance(outcome, Refused) and outcome.reason == "gap":
                entries.uploaded = 0  # the cluster has forgotten what it heard
            self.last_rejection = f"{outcome.reason}: {outcome.detail}" if isinstance(outcome, Refused) else ""
            self._pause_until = self._peer.now() + PAUSE_S
            return
        self.last_rejection = ""
        heard = deeds[: len(outcome.value)]
        entries.uploaded += len(heard)
        became = dict(zip([deed.task for deed in heard], outcome.value, strict=True))
        for deed in heard:
            self._peer.attempts.on_reconciled(deed.task, deed.fence)
        self._peer.outbox.mark_reconciled([task for task, word in became.items() if word == "taken"])
        if last and len(heard) == len(deeds):
            self._peer.ports.failpoints.hit("branch.drop")
            self._peer.island.offline_log.delete(entries)

    def _batch(self, deeds: Sequence[OfflineResult]) -> tuple[OfflineResult, ...]:
        """The first of them, looked up, as many as go into one operation; one at least."""
        batch: list[OfflineResult] = []
        size = 0
        for deed in deeds[:BATCH_RESULTS]:
            told = self._attach_history(deed)
            own = len(msgspec.msgpack.encode(told))
            if own > MAX_RESULT_BYTES:  # what was staged has to go into one operation, here as in the cluster
                told = msgspec.structs.replace(told, ops=(_staging_error("too_large", f"it takes {own:,} bytes"),))
            size += own
            if batch and size > BATCH_BYTES:
                break
            batch.append(told)
        return tuple(batch)

    def _attach_history(self, deed: OfflineResult) -> OfflineResult:
        """With what only history knows of it."""
        record = find_finished(self._peer, deed.task, deed.new)
        packed = b"" if record is None else msgspec.msgpack.encode(record)
        return msgspec.structs.replace(deed, ops=self._resolve_staged(deed.ops), record=packed)

    def _resolve_staged(self, ops: tuple[FinishOp, ...]) -> tuple[FinishOp, ...]:
        if not any(isinstance(op, StageTasks) for op in ops):
            return ops
        made: list[FinishOp] = []
        for op in ops:
            if isinstance(op, StageTasks):
                looked = look_up_submission(self._peer, op.tasks)
                if isinstance(looked, Refused):
                    return (_staging_error(looked.reason, looked.detail),)
                made.append(StageTasks(looked.new_tasks, self._peer.machine.index, looked.found))
            else:
                made.append(op)
        return tuple(made)


def _staging_error(reason: str, detail: str) -> SetError:
    """The end of an attempt whose staged submission cannot be taken in."""
    return SetError(TaskError("StagedRefused", f"a staged submission was refused: {reason}: {detail}", reason), None)
