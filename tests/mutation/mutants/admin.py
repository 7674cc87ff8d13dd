"""Mistakes in what operators ask for, and in what spares them asking."""

from collections.abc import Iterable

from msgspec.structs import replace

from quorate.consensus.admin import restore
from quorate.consensus.admin.backup import BackupCallback, BackupService
from quorate.consensus.execution.attempts import AttemptManager
from quorate.consensus.leader.health import LeaderHealth, TimedDisk
from quorate.consensus.leader.transfer import ManualTransfers, PendingTransfer, TransferPolicy
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Done, Outcome
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.bootstrap import Bootstrap
from quorate.consensus.raft.compaction import Compaction
from quorate.consensus.replica.settings import LeadershipSettings
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def overlook_a_slow_disk(patch: Patcher) -> None:
    """Every disk is said to be quick."""
    patch.setattr(TimedDisk, "take_flush_ms", always(0))


def overlook_a_starved_loop(patch: Patcher) -> None:
    """Only disks are looked at."""
    heard = TransferPolicy.record_health

    def half_deaf(self: TransferPolicy, peer: PeerId, fitness: LeaderHealth, now: float) -> None:
        heard(self, peer, replace(fitness, loop_lag_ms=0), now)

    patch.setattr(TransferPolicy, "record_health", half_deaf)


def hand_on_without_rest(patch: Patcher) -> None:
    """A new leader hands on as soon as he has a reason."""
    step = TransferPolicy.step

    def restless(self: TransferPolicy, now: float) -> None:
        self._rules = LeadershipSettings(regions=self._rules.regions, min_tenure_s=0.0)
        step(self, now)

    patch.setattr(TransferPolicy, "step", restless)


def forget_where_the_leader_should_be(patch: Patcher) -> None:
    """One region is as good as another."""
    patch.setattr(TransferPolicy, "_region_rank", always(0))


def call_a_transfer_done_when_it_is_asked_for(patch: Patcher) -> None:
    """Nobody waits for the new leader."""

    def hasty(_self: ManualTransfers, _number: int, wish: PendingTransfer, _now: float) -> Outcome:
        return Done([wish.to])

    patch.setattr(ManualTransfers, "_advance", hasty)


def lead_on_while_drained(patch: Patcher) -> None:
    """Only who stops hands on leadership."""
    patch.setattr(Peer, "leaving", property(lambda self: self.stopping))


def keep_what_runs_on_a_drained_peer(patch: Patcher) -> None:
    """However long it takes."""
    patch.setattr(AttemptManager, "requeue_all", always(None))


def drop_a_snapshot_that_is_read(patch: Patcher) -> None:
    """Only transfers to other peers keep one."""
    patch.setattr(Compaction, "hold", always(_nothing))


def copy_whatever_snapshot_there_is(patch: Patcher) -> None:
    """However old it is."""
    ask = BackupService.request

    def hasty(self: BackupService, deadline: float, reply: BackupCallback) -> None:
        ask(self, deadline, reply)
        self._pending = [(1, deadline, reply) for _, deadline, reply in self._pending]

    patch.setattr(BackupService, "request", hasty)


def _nothing() -> None:
    """There is nothing to release."""


def talk_to_the_cluster_of_before(patch: Patcher) -> None:
    """A name is enough to belong together."""
    hear = Bootstrap._record_status

    def trusting(self: Bootstrap, peer: PeerId, founding: str, disk: str, claimed: dict[PeerId, str]) -> str | None:
        own = self._voters.identity.founding
        return hear(self, peer, own if own and founding else founding, disk, claimed)

    patch.setattr(Bootstrap, "_record_status", trusting)


def let_the_absent_vote_in_a_new_cluster(patch: Patcher) -> None:
    """Whoever begins it waits for the votes of those who have yet to come."""

    def together(me: PeerId, disk: str, members: Iterable[PeerId], _known: object) -> dict[PeerId, RaftMember]:
        return {peer: RaftMember(disk if peer == me else "") for peer in sorted(members)}

    patch.setattr(restore, "_single_voter_members", together)
