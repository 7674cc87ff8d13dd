"""Who belongs to the cluster, and who of them votes: the configuration, as it stands in the log.

Laws:
- In force is the newest one in the log, from the moment it is appended (Ongaro's thesis, section 4.1).
- A voter is a peer id *and* a disk id: the same peer on another disk is another voter, which remembers none of the
  votes of the first.
- Of two that follow each other, the voters differ by one at most: any majority of the one meets any of the other.
"""

import functools
from collections.abc import Iterable, Mapping
from typing import Literal

import msgspec

from quorate.consensus.protocol.ports import PeerId

Role = Literal["voter", "learner", "nonvoter"]
"""`learner`: catches up, and then votes by itself. `nonvoter`: follows and runs tasks, and never votes."""

MAX_MEMBERS = 64
MAX_VOTERS = 9
"""More make every commit slower, and survive nothing that nine do not."""


class RaftMember(msgspec.Struct, frozen=True, array_like=True):
    disk: str
    """Whose votes and acknowledgements count; "" while no disk of it ever voted."""
    role: Role = "voter"
    address: str = ""
    """`host:port` for other peers; "": as the cluster file says."""


class RaftConfig(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """`index`: of the entry that says so (0: the founding)."""

    index: int
    members: dict[PeerId, RaftMember]

    @functools.cached_property
    def voters(self) -> dict[PeerId, str]:
        """The disk of each."""
        return {peer: member.disk for peer, member in self.members.items() if member.role == "voter"}

    def is_voter(self, peer: PeerId, disk: str | None) -> bool:
        """That peer, with that disk."""
        member = self.members.get(peer)
        return member is not None and member.role == "voter" and member.disk == disk


def initial_config(disks: Mapping[PeerId, str]) -> RaftConfig:
    """Configuration 0. Whoever was not there ("" for its disk) learns first."""
    return RaftConfig(
        0, {peer: RaftMember(disk, "voter" if disk else "learner") for peer, disk in sorted(disks.items())}
    )


def majority_of(voters: Iterable[PeerId]) -> int:
    return len(tuple(voters)) // 2 + 1


class ConfChange(msgspec.Struct, frozen=True, array_like=True):
    """What somebody wants of one peer: to be a member in that role, or (None) none any more. `address`: "" leaves it as
    it is."""

    peer: PeerId
    role: Role | None
    address: str = ""


class ConfChangeRejection(msgspec.Struct, frozen=True, array_like=True):
    """Why not. `reason`: a word for programs."""

    reason: str
    detail: str


def apply_change(
    members: Mapping[PeerId, RaftMember], change: ConfChange
) -> dict[PeerId, RaftMember] | ConfChangeRejection:
    """What follows next; equal to `members` if that is how it is already. A voter is a learner first: what it lacks is
    seen to by the leader.
    """
    peer, member = change.peer, members.get(change.peer)
    if change.role is None:
        if member is None:
            return ConfChangeRejection("unknown_peer", f"{peer!r} is not a member of this cluster")
        after = {other: each for other, each in members.items() if other != peer}
    else:
        voted = member is not None and member.role == "voter"
        role: Role = "learner" if change.role == "voter" and not voted else change.role
        disk = member.disk if member is not None else ""
        address = change.address or (member.address if member is not None else "")
        after = {**members, peer: RaftMember(disk, role, address)}
    if len(after) > MAX_MEMBERS:
        return ConfChangeRejection("too_many", f"a cluster has at most {MAX_MEMBERS} peers")
    if sum(each.role != "nonvoter" for each in after.values()) > MAX_VOTERS:
        return ConfChangeRejection(
            "too_many", f"at most {MAX_VOTERS} peers vote; add it as one that does not: --nonvoter"
        )
    if not any(each.role == "voter" for each in after.values()):
        return ConfChangeRejection("last_voter", f"{peer!r} is the only one that votes; add another voter first")
    return after
