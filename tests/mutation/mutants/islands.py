"""Mistakes of peers that reach no majority."""

from msgspec.structs import replace

from quorate.consensus.execution.proctor import Proctor
from quorate.consensus.islands import outbox
from quorate.consensus.islands.exchange import IslandExchange
from quorate.consensus.islands.island import Island
from quorate.consensus.islands.runner import OfflineJob, OfflineRunner
from quorate.consensus.protocol.messages import AssignmentReply
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def keep_letters_in_memory(patch: Patcher) -> None:
    """What a site gives to its peer is written nowhere."""
    patch.setattr(outbox, "_write_entry", always([]))


def let_everybody_lead(patch: Patcher) -> None:
    """Each peer of an island gives out the work of its own outbox."""

    def share(self: IslandExchange, _now: float) -> None:
        sought = self.assignments.unassigned(self._island.is_runnable)
        if sought:
            self.on_assignment_reply(self._me, AssignmentReply({want.task: self._me for want in sought}))

    patch.setattr(IslandExchange, "request_assignments", share)


def trust_the_session_while_it_lasts(patch: Patcher) -> None:
    """Nobody on an island is told before the whole time of the session is over."""
    patch.setattr(Proctor, "distrust", always(None))


def call_every_silence_an_island(patch: Patcher) -> None:
    """A heartbeat or two are late, and the peer goes on without the log."""
    look = Island._check_quorum

    def hasty(self: Island, now: float) -> None:
        look(self, now)
        if not self.active and self._peer.raft.bootstrapped and self.without_quorum_s > 0.3:
            self._enter(now)
        self._check_at = now + 0.1

    patch.setattr(Island, "_check_quorum", hasty)


def begin_with_a_fence(patch: Patcher) -> None:
    """Attempts on an island bear a number that a guard could take for a fence."""
    begin = OfflineRunner._start

    def fenced(self: OfflineRunner, order: OfflineJob) -> None:
        order.attempt = replace(order.attempt, fence=1)
        begin(self, order)

    patch.setattr(OfflineRunner, "_start", fenced)
