"""Deliberate bugs in peer behaviour in an island (a minority partition)."""

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.islands import outbox
from quorate.consensus.islands.island_mode import Island
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_outbox_in_memory(patch: Patcher) -> None:
    """Keep the tasks that a peer accepts without a quorum (its outbox) in memory instead of on disk."""
    patch.setattr(outbox, "_write_entry", always([]))


def discard_island_results(patch: Patcher) -> None:
    """Treat every task that has run in a minority partition as unfinished, so that it runs again."""
    original = Island._on_job_done
    patch.setattr(Island, "_on_job_done", lambda self, job, result: original(self, job, None if job.new else result))


def delay_session_loss_in_island(patch: Patcher) -> None:
    """When a peer loses the quorum, do not notify its running handlers until the full session TTL has passed."""
    patch.setattr(Proctor, "distrust", always(None))
