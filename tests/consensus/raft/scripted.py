"""Put a `SoloRaft` into a given role, and play the other peers through its public methods."""

from typing import Any

from msgspec.structs import replace

from quorate.consensus.protocol.members import RaftMember
from quorate.consensus.protocol.messages import (
    AppendEntries,
    AppendEntriesReply,
    Hello,
    PreVote,
    PreVoteReply,
    SnapshotChunk,
)
from quorate.consensus.raft import RaftSettings
from quorate.consensus.raft.core.log import encode_config
from tests.consensus.raft.lab import SMALL
from tests.consensus.raft.solo import SoloRaft, snapshot_file

CLUSTER_SIZES = [(2, 1), (3, 1), (4, 2), (5, 2)]
"""Pairs of a number of voters and the number of other voters that a peer needs for a majority."""


def follower(peers: int = 3, entries: int = 0, commit: int = 1, settings: RaftSettings = SMALL) -> SoloRaft:
    """Return a follower of b in term 1 that has flushed `entries` entries, starting at index 2."""
    solo = SoloRaft(peers, settings=settings).bootstrapped()
    solo.append("b", 1, (1, 0), [b"%d" % index for index in range(2, entries + 2)], commit)
    solo.settle()
    solo.sent.clear()
    return solo


def elected(peers: int = 3, settings: RaftSettings = SMALL) -> SoloRaft:
    """Return the leader of term 1. No follower has acknowledged its first entry, which has index 2."""
    solo = SoloRaft(peers, settings=settings).bootstrapped()
    solo.become_leader()
    return solo


def leader(peers: int = 3, settings: RaftSettings = SMALL) -> SoloRaft:
    """Return the leader of term 1, whose first entry every follower has acknowledged."""
    solo = elected(peers, settings)
    acknowledge(solo, *solo.voters[1:])
    assert solo.raft.ready_to_serve
    return solo


def start_pre_vote(solo: SoloRaft) -> PreVote:
    """Let the election timer expire, and return the resulting pre-vote request."""
    solo.now += SMALL.election_max_s + 0.01
    solo.step()
    return solo.all(PreVote)[-1]


def campaign(solo: SoloRaft) -> None:
    """Make the peer a candidate in the next term."""
    term = start_pre_vote(solo).term
    for peer in solo.voters[1:]:
        solo.deliver(peer, PreVoteReply(term, granted=True, term=solo.raft.term))
    solo.settle()
    assert solo.raft.term == term


def reply(solo: SoloRaft, sender: str, **changes: Any) -> None:
    """Accept the latest append to `sender`. `changes` overrides fields of the reply."""
    append = solo.all(AppendEntries, sender)[-1]
    match, voter = append.prev_index + len(append.entries), sender in solo.raft.voters
    message = AppendEntriesReply(append.term, True, match, voter, append.epoch, append.probe, 0)
    solo.deliver(sender, replace(message, **changes))


def acknowledge(solo: SoloRaft, *senders: str, **changes: Any) -> None:
    """Let each sender accept its latest append, and let the leader process the replies."""
    solo.settle()
    for sender in senders:
        reply(solo, sender, **changes)
    solo.settle()


def run_leader(solo: SoloRaft, seconds: float, *responsive: str, **changes: Any) -> None:
    """Advance time while the `responsive` followers answer the leader's heartbeats."""
    end = solo.now + seconds
    while solo.now < end:
        solo.now = min(end, solo.now + 0.11)
        solo.step()
        for peer in responsive:
            reply(solo, peer, **changes)
        solo.step()
        solo.flush()


def hello(solo: SoloRaft, peer: str, disk: str = "", incarnation: int = 1, address: str = "") -> Hello:
    own = solo.raft.hello()
    return replace(own, peer=peer, disk=disk or f"disk of {peer}", incarnation=incarnation, address=address)


def connect(solo: SoloRaft, peer: str, disk: str = "", incarnation: int = 1, address: str = "") -> None:
    """Open or replace the connection to a peer."""
    solo.raft.disconnected(peer)
    assert solo.raft.on_hello(hello(solo, peer, disk, incarnation, address)) is None
    solo.raft.connected(peer)


def restart(solo: SoloRaft) -> SoloRaft:
    """Cut the power, which loses the unfinished disk writes, and start a new process on the same disk."""
    solo.disk.batches.clear()
    solo.disk.lose_power()
    restarted = SoloRaft(len(solo.voters), solo.disk, solo.raft.settings)
    for peer in sorted(restarted.raft.contacts.peers):
        connect(restarted, peer)
    return restarted


def append_config(solo: SoloRaft, *, commit: bool, **changes: RaftMember | None) -> int:
    """Append a configuration from the current leader and return its index. None removes a member."""
    raft = solo.raft
    members = {peer: member for peer, member in {**raft.config.members, **changes}.items() if member is not None}
    index = raft.last_index + 1
    entry = (encode_config(members, raft.config.revocations), index, raft.term)
    assert raft.leader is not None
    solo.deliver(
        raft.leader, AppendEntries(raft.term, index - 1, raft.log.last_term, index if commit else 1, 0, 0, [entry])
    )
    solo.settle()
    return index


def snapshot(solo: SoloRaft, index: int, index_term: int = 1, term: int = 1) -> SnapshotChunk:
    """Return a whole snapshot in one chunk. Its entries are those that `follower` appends."""
    items = [(at, index_term, b"%d" % at) for at in range(2, index + 1)]
    data = snapshot_file(index, index_term, items, solo.raft.hello().disks)
    return SnapshotChunk(term, index, index_term, 0, len(data), data, 0, 0)
