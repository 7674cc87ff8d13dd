"""The Raft configuration: the members of the cluster, their roles and the revoked credentials.

Invariants:

- A configuration takes effect as soon as it is appended to the log (Raft thesis, section 4.1).
- A voter is identified by peer ID and disk ID. A peer with a new disk is a different voter, because it has lost its
  votes.
- Consecutive configurations differ by at most one voter, so their majorities overlap.
- A temporary peer is always a nonvoter, and leaves room for a full set of voters.
"""

import functools
from collections.abc import Iterable, Mapping
from typing import Annotated, Literal

import msgspec

from quorate.consensus.protocol.bounds import MAX_MEMBERS, Address, Explanation, Identifier, Index, Name, PeerName
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.protocol.revocations import MAX_REVOCATIONS, Revocation

Role = Literal["voter", "learner", "nonvoter"]
"""A `learner` is promoted to voter once it has caught up. A `nonvoter` replicates and runs tasks but never votes."""

MAX_VOTERS = 15
"""The maximum number of voters, and therefore of peers in a cluster file, which all vote after bootstrap."""
MAX_TEMPORARY = 48


def is_temporary(peer: PeerId) -> bool:
    """Return whether an ID is that of a temporary peer (see `admin/temporary_peers.py`).

    The ID says so itself, because the state machine and old timelines must know it without the configuration.
    """
    return "." in peer


class RaftMember(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    disk: Identifier
    """The ID of the data directory with which the peer is allowed to vote, or "" if it has never been a voter."""
    role: Role = "voter"
    address: Address = ""
    """The Raft address as `host:port`, or "" to use the cluster file."""


Members = Annotated[dict[PeerName, RaftMember], msgspec.Meta(max_length=MAX_MEMBERS)]


class RaftConfig(msgspec.Struct, frozen=True, array_like=True, dict=True, forbid_unknown_fields=True):
    """The members and revocations as of log entry `index`. Index 0 is the bootstrap configuration."""

    index: Index
    members: Members
    revocations: Annotated[dict[Name, Revocation], msgspec.Meta(max_length=MAX_REVOCATIONS)] = {}

    @functools.cached_property
    def voters(self) -> dict[PeerId, str]:
        """The disk ID of each voter."""
        return {peer: member.disk for peer, member in self.members.items() if member.role == "voter"}

    @functools.cached_property
    def permanent(self) -> dict[PeerId, RaftMember]:
        """The members that are not temporary."""
        return {peer: member for peer, member in self.members.items() if not is_temporary(peer)}

    def is_voter(self, peer: PeerId, disk: str | None) -> bool:
        """Return whether the configuration lists `peer` as a voter and records `disk` as its data directory ID."""
        member = self.members.get(peer)
        return member is not None and member.role == "voter" and member.disk == disk


def next_disk_id(disk: str, generation: int) -> str:
    """Return the disk ID that a reverted data directory takes. It begins with the directory's first ID."""
    return f"{directory_of(disk)}.{generation}"


def directory_of(disk: str) -> str:
    """Return the ID with which a data directory was created."""
    return disk.partition(".")[0]


def generation_of(disk: str) -> int:
    """Return a number that orders the disk IDs of one data directory."""
    suffix = disk.partition(".")[2]
    return int(suffix) if suffix.isdecimal() else 0


def initial_config(disks: Mapping[PeerId, str]) -> RaftConfig:
    """Build the bootstrap configuration. Absent peers, which have an empty disk ID, start as learners."""
    return RaftConfig(
        0, {peer: RaftMember(disk, "voter" if disk else "learner") for peer, disk in sorted(disks.items())}
    )


def majority_of(voters: Iterable[PeerId]) -> int:
    return len(tuple(voters)) // 2 + 1


class ConfChange(msgspec.Struct, frozen=True, array_like=True, tag="member"):
    """The desired role of a peer, or None to remove it. An empty `address` keeps the current one."""

    peer: PeerName
    role: Role | None
    address: Address = ""


class ConfChangeRejection(msgspec.Struct, frozen=True, array_like=True):
    """A rejected membership change, with a machine-readable `reason` and a human-readable `detail`."""

    reason: Identifier
    detail: Explanation


def apply_change(
    members: Mapping[PeerId, RaftMember], change: ConfChange
) -> dict[PeerId, RaftMember] | ConfChangeRejection:
    """Return the members after a change. A new voter starts as a learner, and the leader promotes it later."""
    peer = change.peer
    member = members.get(change.peer)
    if change.role is None:
        if member is None:
            return ConfChangeRejection("unknown_peer", f"{peer!r} is not a member of this cluster")
        after = {other: entry for other, entry in members.items() if other != peer}
    elif is_temporary(peer) and change != ConfChange(peer, "nonvoter"):
        return ConfChangeRejection("temporary_peer", f"{peer!r} is a worker, which has neither a vote nor an address")
    else:
        voted = member is not None and member.role == "voter"
        role: Role = "learner" if change.role == "voter" and not voted else change.role
        disk = member.disk if member is not None else ""
        address = change.address or (member.address if member is not None else "")
        after = {**members, peer: RaftMember(disk, role, address)}
    if len(after) > MAX_MEMBERS:
        return ConfChangeRejection("too_many", f"a cluster can have at most {MAX_MEMBERS} peers")
    if sum(map(is_temporary, after)) > MAX_TEMPORARY:
        return ConfChangeRejection("too_many", f"a cluster can have at most {MAX_TEMPORARY} workers")
    if sum(entry.role != "nonvoter" for entry in after.values()) > MAX_VOTERS:
        return ConfChangeRejection(
            "too_many", f"a cluster can have at most {MAX_VOTERS} voters; add the peer with --nonvoter"
        )
    if not any(entry.role == "voter" for entry in after.values()):
        return ConfChangeRejection("last_voter", f"{peer!r} is the only voter; add another voter first")
    return after
