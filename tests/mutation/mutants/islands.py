"""Mutants of peer behaviour in an island (a minority partition)."""

from msgspec.structs import replace

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.islands import outbox
from quorate.consensus.islands.exchange import IslandExchange
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.islands.runner import OfflineJob, OfflineRunner
from quorate.consensus.protocol.messages import AssignmentReply
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_outbox_in_memory(patch: Patcher) -> None:
    """Do not write outbox entries to disk."""
    patch.setattr(outbox, "_write_entry", always([]))


def assign_island_work_on_every_peer(patch: Patcher) -> None:
    """Let each peer of an island assign its own outbox tasks, without a coordinator."""

    def share(self: IslandExchange, _now: float) -> None:
        unassigned = self.assignments.unassigned(self._island.is_runnable)
        if unassigned:
            self.on_assignment_reply(self._me, AssignmentReply({candidate.task: self._me for candidate in unassigned}))

    patch.setattr(IslandExchange, "request_assignments", share)


def delay_session_loss_in_island(patch: Patcher) -> None:
    """Do not signal handlers in an island until the full session TTL has passed."""
    patch.setattr(Proctor, "distrust", always(None))


def enter_island_mode_early(patch: Patcher) -> None:
    """Enter island mode after a few missed heartbeats."""
    original = Island._check_quorum

    def mutated(self: Island, now: float) -> None:
        original(self, now)
        if not self.active and self._replica.raft.bootstrapped and self.without_quorum_s > 0.3:
            self._enter(now)
        self._check_at = now + 0.1

    patch.setattr(Island, "_check_quorum", mutated)


def give_island_attempts_a_fence(patch: Patcher) -> None:
    """Give a fencing token to attempts that were not granted through the log."""
    original = OfflineRunner._start

    def fenced(self: OfflineRunner, order: OfflineJob) -> None:
        order.attempt = replace(order.attempt, fence=1)
        original(self, order)

    patch.setattr(OfflineRunner, "_start", fenced)
