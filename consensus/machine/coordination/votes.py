"""Votes: named voters accept or reject a value.

Laws: a voter votes once. A decision is made once, as early as nothing could change it and at the latest when time is
over; it is told to whoever asks later until it is forgotten.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.commands import Applied, Done, Refused
from quorate.consensus.commands.votes import Cast, CloseVote, Propose
from quorate.consensus.events import GatheringEvent
from quorate.consensus.machine.coordination.vote_records import OPEN, Vote
from quorate.consensus.machine.quoting import quoted
from quorate.consensus.machine.store import Store
from quorate.scheduling.voting import Decision, decided, usual_quorum

MAX_VOTES = 10_000


def propose(store: Store, command: Propose) -> Applied:
    now = store.now
    until = now.elapsed + command.patience_ms
    vote = Vote(
        0, command.namespace, command.name, command.value, command.voters, command.rule, command.quorum,
        command.kept_ms, until, now.stamp, command.principal,
    )  # fmt: skip
    total = vote.tally.total
    vote.quorum = vote.quorum or usual_quorum(vote.rule, total)
    known = _find(store, command.namespace, command.name)
    if known is not None:
        is_same = all(getattr(known, field) == getattr(vote, field) for field in ("value", "voters", "rule", "quorum"))
        detail = f"another vote has the name {quoted(vote.name)}; it is {known.state}, and remembered for a while"
        return told(known) if is_same else Refused("exists", detail, "name")
    if len({voter.name for voter in vote.voters}) < len(vote.voters):
        return Refused("malformed", "expected each voter once", "voters")
    if vote.quorum > total:
        return Refused(
            "malformed", f"a quorum of {vote.quorum} is more than all voters have together, {total}", "quorum"
        )
    if len(store.votes.records) >= MAX_VOTES:
        return Refused("too_many_votes", f"there are {MAX_VOTES:,} votes already")
    if store.live_bytes + vote.size > store.bounds.live_bytes:
        return Refused("too_many_bytes", f"it would be over the limit of {store.bounds.live_bytes} bytes", "value")
    now.places += 1
    vote.number = now.places
    store.votes.put(vote.number, vote)
    store.attach_vote(vote)
    return told(vote)


def cast(store: Store, command: Cast) -> Applied:
    vote = _find(store, command.namespace, command.name)
    if vote is None:
        return _not_found(command.name)
    voter = next((one for one in vote.voters if one.name == command.voter), None)
    if voter is None:
        return Refused("no_voter", f"{quoted(command.voter)} is not among the voters of {quoted(vote.name)}", "voter")
    before = vote.cast.get(voter.name)
    if before is not None:
        if before == command.choice:
            return told(vote)
        return Refused("voted", f"{quoted(voter.name)} has voted {before} already", "choice")
    if vote.state != OPEN:
        return Refused("decided", f"it was {vote.state} before {quoted(voter.name)} voted", "name")
    store.votes.touch(vote.number)
    vote.cast = {**vote.cast, voter.name: command.choice}
    if voter.may_veto and command.choice == "no":
        _decide(store, vote, "rejected", f"{voter.name} has a veto")
    else:
        _decide_if_clear(store, vote, is_over=False)
    return told(vote)


def close(store: Store, command: CloseVote) -> Applied:
    vote = _find(store, command.namespace, command.name)
    if vote is None:
        return _not_found(command.name)
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    return told(vote)


def told(vote: Vote) -> Done:
    return Done([str(vote.number), vote.state, vote.detail])


def _decide_if_clear(store: Store, vote: Vote, *, is_over: bool) -> None:
    tally = vote.tally
    decision = decided(vote.rule, vote.quorum, tally, is_over=is_over)
    if decision is None:
        return
    detail = f"{tally.yes} for, {tally.no} against, {tally.abstained} abstained, of {tally.total}"
    if decision == "undecided":
        detail += f"; {vote.quorum} had to vote"
    _decide(store, vote, decision, detail)


def _decide(store: Store, vote: Vote, decision: Decision, detail: str) -> None:
    store.votes.touch(vote.number)
    store.voting.leave(vote)
    vote.state, vote.detail, vote.until = decision, detail, store.now.elapsed + vote.kept_ms
    store.voting.enter(vote)
    store.events.append(
        GatheringEvent(
            decision, "vote", vote.namespace, vote.name, vote.number, len(vote.cast), len(vote.voters), detail,
            store.now.stamp,
        )
    )  # fmt: skip


def pass_time_one(store: Store) -> bool:
    """As derived work: a vote whose time is over, or one that was told long enough."""
    ending = store.voting.ending.head
    if not ending or ending[0][0] > store.now.elapsed:
        return False
    vote = store.votes.records[ending[0][1]]
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    else:
        store.detach_vote(vote)
        store.votes.drop(vote.number)
    return True


def _find(store: Store, namespace: str, name: str) -> Vote | None:
    number = store.voting.of.get(("vote", namespace, name))
    return None if number is None else store.votes.records[number]


def _not_found(name: str) -> Refused:
    return Refused("not_found", f"there is no vote {quoted(name)} (any more)", "name")


APPLY: dict[type, Callable[[Store, Any], Applied]] = {Propose: propose, Cast: cast, CloseVote: close}
