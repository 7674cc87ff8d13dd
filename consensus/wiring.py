"""Raft, with what it asks of its peer and tells it."""

from typing import TYPE_CHECKING

from quorate.consensus.protocol.ports import Disk
from quorate.consensus.raft import Raft
from quorate.consensus.whole_state import WholeState

if TYPE_CHECKING:
    from quorate.consensus.peer import Peer


def raft_of(peer: "Peer", disk: Disk, *, found: bool) -> Raft:
    settings, ports, whole_state = peer.settings, peer.ports, WholeState(peer)
    return Raft(
        me=settings.me,
        listed=settings.voters,
        address=settings.address,
        cluster=settings.cluster,
        settings=settings.raft,
        clock=ports.clock,
        entropy=ports.entropy,
        disk=disk,
        send=peer.send,
        apply=peer.apply,
        can_apply=peer.can_apply,
        begin_snapshot=lambda: peer.machine.begin_snapshot(),  # noqa: PLW0108  # another machine may take its place
        install_begin=whole_state.begin,
        install_feed=whole_state.feed,
        install_finish=whole_state.finish,
        state_hash=lambda: peer.divergence.latest,
        on_hashes=lambda *hashes: peer.divergence.compare(*hashes),  # noqa: PLW0108  # it is made of Raft
        force_bootstrap=found,
        failpoints=ports.failpoints,
    )
