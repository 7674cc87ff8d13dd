"""Changes of members, as the peer that was asked follows them."""

from types import SimpleNamespace
from typing import Any

from quorate.consensus.admin.membership import MembershipManager, RemovedPeerCleanup, VoterReplacer
from quorate.consensus.protocol.commands import Outcome, Resume
from quorate.consensus.protocol.members import ConfChange
from quorate.consensus.protocol.messages import ConfChangeReply, ConfChangeRequest
from quorate.consensus.replica.ticker import Ticker


def config(index: int, members: str) -> SimpleNamespace:
    return SimpleNamespace(index=index, members=dict.fromkeys(members))


def request_removal(incarnation: int, replies: list[Outcome]) -> tuple[MembershipManager, ConfChangeRequest]:
    """Somebody asks this peer, in that life of it, to remove c; what it says to the leader."""
    sent: list[Any] = []

    def send(_to: str, message: Any) -> bool:
        sent.append(message)
        return True

    peer: Any = SimpleNamespace(
        agenda=Ticker(),
        settings=SimpleNamespace(me="b", replace_voter_after_s=0.0),
        raft=SimpleNamespace(
            leader="a", contacts_edition=0, removed=False, ready_to_serve=False, config=config(1, "abc")
        ),
        proposer=SimpleNamespace(incarnation=incarnation),
        send=send,
    )
    membership = MembershipManager(peer)
    membership.change(ConfChange("c", None), 10.0, lambda outcome, _index: replies.append(outcome))
    membership.step(0.0)
    (message,) = sent
    return membership, message


def test_an_answer_to_an_earlier_life_is_none_to_this_one() -> None:
    """Numbered from 1 in each life, a wish would count as done because another one is."""
    replies: list[Outcome] = []
    _, before = request_removal(7, replies)
    membership, now = request_removal(8, replies)
    membership.on_reply(ConfChangeReply(before.number, 12, None))
    assert not replies
    membership.on_reply(ConfChangeReply(now.number, 13, None))
    assert len(replies) == 1


def test_a_peer_that_is_removed_takes_its_pause_along_though_it_was_the_leader() -> None:
    """Once it is committed, not before. Who comes under its id later would run nothing, for no reason to be seen."""
    offered: list[Any] = []
    raft = SimpleNamespace(config=config(0, ""), applied_index=1, ready_to_serve=False)
    peer: Any = SimpleNamespace(
        raft=raft,
        machine=SimpleNamespace(pauses={("peer", "b"): None, ("peer", "c"): None}),
        proposer=SimpleNamespace(offer=lambda command, *_: offered.append(command)),
        now=lambda: 0.0,
    )
    departed = RemovedPeerCleanup(peer)
    raft.config = config(0, "abc")  # founded
    departed.step()
    raft.config = config(5, "ab")
    departed.step()
    raft.applied_index = 5
    departed.step()
    assert not offered, "somebody else leads"
    raft.ready_to_serve = True
    departed.step()
    departed.step()
    assert offered == [Resume("peer", "c")]


def test_a_voter_that_is_away_is_replaced_by_a_peer_that_knows_the_clusters_level() -> None:
    """Another would be turned away as soon as it connects anew, and its vote with it."""
    changes: list[ConfChange] = []
    roles = {"a": "voter", "b": "voter", "c": "voter", "d": "nonvoter", "e": "nonvoter"}
    members = {peer: SimpleNamespace(role=role) for peer, role in roles.items()}
    peer: Any = SimpleNamespace(
        settings=SimpleNamespace(replace_voter_after_s=5.0),
        machine=SimpleNamespace(sessions="abde", pauses={}),
        raft=SimpleNamespace(
            config=SimpleNamespace(voters="abc", members=members),
            connected_peers=lambda: "bde",
            held_by=lambda _peer: 7,
            change=changes.append,
        ),
        upgrading=SimpleNamespace(fits=lambda one: one == "d"),
    )
    replacing = VoterReplacer(peer)
    replacing.step(0.0)
    replacing.step(6.0)
    assert changes == [ConfChange("d", "voter")]
