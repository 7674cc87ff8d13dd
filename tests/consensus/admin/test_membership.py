"""Tests for membership requests, cleanup after removal, and automatic voter replacement."""

from types import SimpleNamespace
from typing import Any

from quorate.consensus.admin.membership import MembershipManager, RemovedPeerCleanup, VoterReplacer
from quorate.consensus.protocol.commands import Outcome, Resume
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import ConfChangeReply, ConfChangeRequest
from quorate.consensus.replica.ticker import Ticker

UPGRADES: Any = SimpleNamespace(is_compatible=lambda peer: peer == "d")


def config(index: int, members: str) -> SimpleNamespace:
    return SimpleNamespace(index=index, members=dict.fromkeys(members))


def request_removal(incarnation: int, replies: list[Outcome]) -> tuple[MembershipManager, ConfChangeRequest]:
    """Ask a new `MembershipManager` to remove peer `c`. Return the manager and the request it sends to the leader."""
    sent: list[Any] = []

    def send(_to: str, message: Any) -> bool:
        sent.append(message)
        return True

    replica: Any = SimpleNamespace(
        ticker=Ticker(),
        settings=SimpleNamespace(me="b", replace_voter_after_s=0.0),
        raft=SimpleNamespace(
            leader="a",
            contacts=SimpleNamespace(version=0),
            removed=False,
            ready_to_serve=False,
            config=config(1, "abc"),
        ),
        proposer=SimpleNamespace(incarnation=incarnation),
        send=send,
    )
    membership = MembershipManager(replica, UPGRADES)
    membership.change(ConfChange("c", None), 10.0, lambda outcome, _index: replies.append(outcome))
    membership.step(0.0)
    (message,) = sent
    return membership, message


def test_restarted_peer_ignores_reply_to_membership_request_sent_before_the_restart() -> None:
    replies: list[Outcome] = []
    _, before = request_removal(7, replies)
    membership, now = request_removal(8, replies)
    membership.on_reply("a", ConfChangeReply(before.number, 12, None))
    assert not replies
    membership.on_reply("a", ConfChangeReply(now.number, 13, None))
    assert len(replies) == 1


def test_leader_clears_paused_status_of_peer_after_its_removal_from_cluster_commits() -> None:
    proposed: list[Any] = []
    raft = SimpleNamespace(config=config(0, ""), applied_index=1, ready_to_serve=False)
    replica: Any = SimpleNamespace(
        raft=raft,
        machine=SimpleNamespace(pauses={("peer", "b"): None, ("peer", "c"): None}),
        propose=lambda command, *_: proposed.append(command),
        now=lambda: 0.0,
    )
    cleanup = RemovedPeerCleanup(replica)
    raft.config = config(0, "abc")  # The cluster is bootstrapped.
    cleanup.step()
    raft.config = config(5, "ab")
    cleanup.step()
    raft.applied_index = 5
    cleanup.step()
    assert not proposed, "only the leader deletes the pause"
    raft.ready_to_serve = True
    cleanup.step()
    cleanup.step()
    assert proposed == [Resume("peer", "c")]


def test_offline_voter_is_replaced_by_compatible_nonvoter() -> None:
    changes: list[ConfChange] = []
    roles = {"a": "voter", "b": "voter", "c": "voter", "d": "nonvoter", "e": "nonvoter"}
    members = {peer: SimpleNamespace(role=role) for peer, role in roles.items()}
    replica: Any = SimpleNamespace(
        settings=SimpleNamespace(replace_voter_after_s=5.0),
        machine=SimpleNamespace(sessions="abde", pauses={}),
        raft=SimpleNamespace(
            config=SimpleNamespace(voters="abc", permanent=members),
            ready_to_serve=True,
            connected_peers=lambda: "bde",
            match_index=lambda _peer: 7,
            change=changes.append,
        ),
    )
    replacer = VoterReplacer(replica, UPGRADES)
    replacer.step(0.0)
    replacer.step(6.0)
    assert changes == [ConfChange("d", "voter")]
