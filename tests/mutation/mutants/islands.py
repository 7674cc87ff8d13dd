"""Deliberate bugs in peer behaviour in an island (a minority partition)."""

from msgspec.structs import replace

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.islands import outbox
from quorate.consensus.islands.island_mode import Island
from quorate.consensus.islands.runner import OfflineJob, OfflineRunner
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_outbox_in_memory(patch: Patcher) -> None:
    """Keep the tasks that a peer accepts without a quorum (its outbox) in memory instead of on disk."""
    patch.setattr(outbox, "_write_entry", always([]))


def resend_forgotten_outbox_entries(patch: Patcher) -> None:
    """Rely on the idempotency keys of an entry with an unknown outcome, even after they may have expired."""
    patch.setattr(outbox.Outbox, "may_be_forgotten", always(False))


def discard_island_results(patch: Patcher) -> None:
    """Treat every task that has run in a minority partition as unfinished, so that it runs again."""
    original = Island._on_job_done
    patch.setattr(Island, "_on_job_done", lambda self, job, result: original(self, job, None if job.new else result))


def delay_session_loss_in_island(patch: Patcher) -> None:
    """When a peer loses the quorum, do not notify its running handlers until the full session TTL has passed."""
    patch.setattr(Proctor, "distrust", always(None))


def enter_island_mode_early(patch: Patcher) -> None:
    """Make a peer conclude that it is in a minority partition after only a few missed heartbeats."""
    original = Island._check_quorum

    def mutated(self: Island, now: float) -> None:
        original(self, now)
        if not self.active and self._replica.raft.bootstrapped and self.without_quorum_s > 0.3:
            self._enter(now)
        self._check_at = now + 0.1

    patch.setattr(Island, "_check_quorum", mutated)


def give_island_attempts_a_fence(patch: Patcher) -> None:
    """Give a fencing token to attempts that run in a minority partition, although no quorum authorized them."""
    original = OfflineRunner._start

    def fenced(self: OfflineRunner, order: OfflineJob) -> None:
        order.attempt = replace(order.attempt, fence=1)
        original(self, order)

    patch.setattr(OfflineRunner, "_start", fenced)
