"""Upload the task results that were produced during a network partition to the Raft log, in order.

Invariants:

- A result is resent until it is committed. The state machine counts the results received from each partition, so
  resends, crashes and further partitions never apply a result twice.
- The local log of a network partition is deleted once all of its results are committed.
"""

from collections.abc import Sequence
from math import inf

from msgspec.structs import replace

from quorate.consensus.execution.attempts import AttemptManager, staging_error
from quorate.consensus.fsm.resources.blobs import blobs_in
from quorate.consensus.islands.island_mode import Island, without_values
from quorate.consensus.islands.offline_log import EpisodeLog
from quorate.consensus.islands.outbox import Outbox
from quorate.consensus.protocol.commands import Done, FinishOp, Outcome, Refused, SetError, SetResult, StageTasks
from quorate.consensus.protocol.commands.reconciliation import OfflineResult, Reconcile
from quorate.consensus.protocol.levels import pack
from quorate.consensus.replica.lookup import find_finished, look_up_submission
from quorate.consensus.replica.proposer import MAX_OP_BYTES
from quorate.consensus.replica.replica import Replica
from quorate.conversion.blobs import BlobId, namespace_of, size_of

BATCH_RESULTS = 250
"""The maximum number of results per command. Applying one result blocks every peer's event loop for about 0.1 ms."""
BATCH_BYTES = 1 << 20
MAX_RESULT_BYTES = MAX_OP_BYTES - (64 << 10)
"""The maximum size of one result, leaving space for the rest of the command."""
UPLOAD_TIMEOUT_S = 10.0
PAUSE_S = 0.5


class ResultUploader:
    def __init__(self, replica: Replica, attempts: AttemptManager, outbox: Outbox, island: Island) -> None:
        self._replica = replica
        self._attempts = attempts
        self._outbox = outbox
        self._island = island
        self._in_flight = False
        self._pause_until = -inf
        self.last_rejection = ""
        """The reason why the last upload was rejected, or ""."""

    def step(self, now: float) -> None:
        offline_log = self._island.offline_log
        if self._in_flight or not offline_log.episodes or now < self._pause_until:
            return
        can_upload = self._replica.has_responsive_leader(now) and self._replica.history_complete
        if not (can_upload and any(self._upload(episode, now) for episode in list(offline_log.episodes.values()))):
            self._pause_until = now + PAUSE_S

    def wake_at(self) -> float:
        return self._pause_until if self._island.offline_log.episodes and not self._in_flight else inf

    def _upload(self, episode: EpisodeLog, now: float) -> bool:
        """Propose the next batch of results from a network partition.

        Return False if there is nothing to upload yet.
        """
        island = self._island
        is_over = episode is not island.offline_log.current or (bool(episode.healed_ms) and not island.has_pending_work)
        if not episode.results:
            if is_over:
                island.offline_log.delete(episode)
            return False
        prepared = self._batch(episode.results[episode.uploaded : episode.durable])
        results = episode.results[episode.uploaded : episode.uploaded + len(prepared)]
        last = is_over and episode.uploaded + len(results) == len(episode.results)
        if not results and not last:
            return False
        episode.closing = last
        self._in_flight = True

        def on_outcome(outcome: Outcome, _index: int) -> None:
            self._replica.ports.failpoints.hit("offline.uploaded")
            self._in_flight = False
            self._replica.ticker.request_tick()
            self._on_outcome(episode, results, outcome, last=last)

        header = episode.describe(self._replica.settings.me)
        self._replica.ports.failpoints.hit("offline.upload")
        command = Reconcile(header, episode.uploaded, prepared, last, self._replica.machine.index)
        self._replica.propose(command, now + UPLOAD_TIMEOUT_S, on_outcome)
        return True

    def _on_outcome(
        self, episode: EpisodeLog, results: Sequence[OfflineResult], outcome: Outcome, *, last: bool
    ) -> None:
        if not isinstance(outcome, Done):
            if isinstance(outcome, Refused) and outcome.reason == "gap":
                # The cluster no longer remembers this upload, so start again from the first result.
                episode.uploaded = 0
            elif isinstance(outcome, Refused) and outcome.reason in ("unknown_blob", "blob_lost", "quota"):
                self._discard_rejected(episode, results, outcome)
            self.last_rejection = f"{outcome.reason}: {outcome.detail}" if isinstance(outcome, Refused) else ""
            self._pause_until = self._replica.now() + PAUSE_S
            return
        self.last_rejection = ""
        committed = results[: len(outcome.value)]
        episode.uploaded += len(committed)
        statuses = dict(zip([result.task for result in committed], outcome.value, strict=True))
        for result in committed:
            self._attempts.on_reconciled(result.task, result.fence)
        self._outbox.mark_reconciled([task for task, status in statuses.items() if status == "imported"])
        if last and len(committed) == len(results):
            self._replica.ports.failpoints.hit("offline.delete")
            self._island.offline_log.delete(episode)

    def _discard_rejected(self, episode: EpisodeLog, batch: Sequence[OfflineResult], rejection: Refused) -> None:
        """Give up a blob that is lost or exceeds its quota, so that it does not hold up the other results."""
        blobs = [blob for blob in blobs_in(*batch) if blob in rejection.detail]
        if rejection.code == "quota.blobs":
            unregistered = sorted(set(blobs_in(*batch)) - self._replica.machine.blobs.records.keys(), key=size_of)
            blobs = [blob for blob in unregistered if namespace_of(blob) == rejection.arguments["namespace"]][-1:]
        episode.results[:] = [_without_blobs(result, set(blobs), rejection.detail) for result in episode.results]

    def _batch(self, results: Sequence[OfflineResult]) -> tuple[OfflineResult, ...]:
        """Return the next batch to upload: as many of the first `results` as fit in one command, but at least one."""
        batch: list[OfflineResult] = []
        size = 0
        for result in results[:BATCH_RESULTS]:
            prepared = self._attach_history(result)
            result_bytes = len(pack(prepared))
            # As in normal operation, a result and its staged side effects must fit in one command.
            if result_bytes > MAX_RESULT_BYTES:
                error = staging_error(Refused("too_large", f"the result is too large ({result_bytes:,} bytes)"))
                prepared = replace(prepared, ops=(SetError(error, None),))
            size += result_bytes
            if batch and size > BATCH_BYTES:
                break
            batch.append(prepared)
        return tuple(batch)

    def _attach_history(self, result: OfflineResult) -> OfflineResult:
        """Add local task history to a result from a network partition, so that the cluster can detect conflicts."""
        record = find_finished(self._replica, result.task, result.new)
        packed = b"" if record is None else pack(record)
        return replace(result, ops=self._resolve_staged(result.ops), record=packed)

    def _resolve_staged(self, ops: tuple[FinishOp, ...]) -> tuple[FinishOp, ...]:
        resolved: list[FinishOp] = []
        for op in ops:
            if isinstance(op, StageTasks):
                lookup = look_up_submission(self._replica, op.tasks)
                if isinstance(lookup, Refused):
                    return (SetError(staging_error(lookup), None),)
                resolved.append(StageTasks(lookup.new_tasks, self._replica.machine.index, lookup.found))
            else:
                resolved.append(op)
        return tuple(resolved)


def _without_blobs(result: OfflineResult, blobs: set[BlobId], problem: str) -> OfflineResult:
    """Remove the references to some blobs. A task that loses its arguments fails, unless it has already succeeded."""
    is_failed = not blobs.isdisjoint(blobs_in(*result.ops))
    if result.new is not None and not blobs.isdisjoint(blobs_in(result.new)):
        options = result.new.options if blobs.isdisjoint(blobs_in(replace(result.new, args=b""))) else None
        result = replace(result, new=replace(result.new, args=b"{}", options=options))
        is_failed |= not any(isinstance(op, SetResult) for op in result.ops)
    return without_values(result, problem) if is_failed else result
