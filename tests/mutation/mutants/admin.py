"""Deliberate bugs in leadership transfer and draining."""

from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.leader.transfer import ManualTransfers, PendingTransfer, TransferPolicy
from quorate.consensus.protocol.commands import Done, Outcome
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.raft import Raft
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def ignore_slow_disk(patch: Patcher) -> None:
    """Report zero disk latency in the health data that decides whether to replace the leader."""
    patch.setattr(Raft, "sustained_flush_ms", 0)


def ignore_event_loop_lag(patch: Patcher) -> None:
    """Ignore event-loop lag when deciding whether the leader is healthy enough to keep leading."""
    original = TransferPolicy.record_health

    def mutated(self: TransferPolicy, peer: PeerId, flush_ms: int, _loop_lag_ms: int, now: float) -> None:
        original(self, peer, flush_ms, 0, now)

    patch.setattr(TransferPolicy, "record_health", mutated)


def ignore_minimum_tenure(patch: Patcher) -> None:
    """Transfer leadership automatically before the leader has been in office for the configured minimum time."""
    step = TransferPolicy.step

    def mutated(self: TransferPolicy, now: float) -> None:
        self._rules = LeaderConfig(regions=self._rules.regions, min_tenure_s=0.0)
        step(self, now)

    patch.setattr(TransferPolicy, "step", mutated)


def ignore_preferred_region(patch: Patcher) -> None:
    """Ignore the preferred regions when choosing a leader."""
    patch.setattr(TransferPolicy, "_region_rank", always(0))


def acknowledge_transfer_early(patch: Patcher) -> None:
    """Report a leadership transfer as complete before the target leads."""

    def mutated(_self: ManualTransfers, _number: int, request: PendingTransfer, _now: float) -> Outcome:
        return Done([request.to])

    patch.setattr(ManualTransfers, "_advance", mutated)


def keep_leading_while_drained(patch: Patcher) -> None:
    """Let a leader keep its leadership while it is drained for maintenance, instead of transferring it."""
    patch.setattr(TransferPolicy, "leaving", property(lambda self: self._replica.stopping))


def never_requeue_on_drain(patch: Patcher) -> None:
    """Let tasks keep running on a draining peer after the drain timeout, instead of requeuing them."""
    patch.setattr(AttemptManager, "requeue_all", always(None))
