"""Deliberate bugs in disaster recovery."""

from collections.abc import Iterable

from quorate.consensus.admin import restore
from quorate.consensus.admin.supersession import SupersessionDetector
from quorate.consensus.fsm import recovery
from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft.bootstrap import Bootstrap
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def accept_peers_of_old_cluster(patch: Patcher) -> None:
    """Accept any peer with the same cluster name, even one from before the cluster was bootstrapped again."""
    patch.setattr(Bootstrap, "check_hello", always(None))
    patch.setattr(SupersessionDetector, "on_lineage", always(None))


def restore_with_absent_voters(patch: Patcher) -> None:
    """Make all members voters in a restored cluster, although only one has the data."""

    def all_voters(me: PeerId, disk: str, members: Iterable[PeerId], _known: object) -> dict[PeerId, RaftMember]:
        return {peer: RaftMember(disk if peer == me else "") for peer in sorted(members)}

    patch.setattr(restore, "_single_voter_members", all_voters)


def keep_fencing_tokens(patch: Patcher) -> None:
    """Continue with the survivor's next fencing token, which the old cluster may have issued already."""
    patch.setattr(recovery, "_jump", lambda last, _floor: last)


def raise_fencing_tokens_by_constant(patch: Patcher) -> None:
    """Add a fixed margin, so that two restores of one backup issue the same tokens."""
    patch.setattr(recovery, "_jump", lambda last, _floor: last + recovery.FALLBACK_JUMP)
