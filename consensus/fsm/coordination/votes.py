"""Application-level votes, in which named voters accept or reject a value.

Invariants:
- Each voter votes once.
- A vote is decided once, as soon as the missing ballots cannot change the result and at the latest when it times out.
  The decision stays readable for the retention period.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.records.coordination import OPEN, VoteRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.protocol.commands import Applied, Done, Refused, reject
from quorate.consensus.protocol.commands.coordination import CastVote, CloseVote, OpenVote
from quorate.consensus.protocol.events import BarrierEvent
from quorate.scheduling.policy.votes import VoteDecision, decide_vote, default_quorum

MAX_VOTES = 10_000


def open_vote(store: Store, command: OpenVote) -> Applied:
    now = store.now
    until = now.elapsed + command.timeout_ms
    vote = VoteRecord(
        0, command.namespace, command.name, command.value, command.voters, command.rule, command.quorum,
        command.retention_ms, until, now.stamp, command.principal,
    )  # fmt: skip
    total = vote.tally.total
    vote.quorum = vote.quorum or default_quorum(vote.rule, total)
    known = _find(store, command.namespace, command.name)
    if known is not None:
        is_same = all(getattr(known, field) == getattr(vote, field) for field in ("value", "voters", "rule", "quorum"))
        return result_of(known) if is_same else reject("exists", field="name", name=vote.name, state=known.state)
    if len({voter.name for voter in vote.voters}) < len(vote.voters):
        return reject("malformed.duplicate_voters", field="voters")
    if vote.quorum > total:
        return reject("malformed.quorum", field="quorum", quorum=vote.quorum, total=total)
    if len(store.votes.records) >= MAX_VOTES:
        return reject("too_many_votes", limit=MAX_VOTES)
    if store.live_bytes + vote.size > store.bounds.live_bytes:
        return reject("too_many_bytes", field="value", limit=store.bounds.live_bytes)
    now.tickets += 1
    vote.number = now.tickets
    store.votes.put(vote.number, vote)
    store.attach_vote(vote)
    return result_of(vote)


def cast(store: Store, command: CastVote) -> Applied:
    vote = _find(store, command.namespace, command.name)
    if vote is None:
        return _not_found(command.name)
    voter = next((candidate for candidate in vote.voters if candidate.name == command.voter), None)
    if voter is None:
        return reject("unknown_voter", field="voter", voter=command.voter, name=vote.name)
    before = vote.cast.get(voter.name)
    if before is not None:
        if before == command.choice:
            return result_of(vote)
        return reject("already_voted", field="choice", voter=voter.name, choice=before)
    if vote.state != OPEN:
        return reject("decided.vote", field="name", name=vote.name, state=vote.state)
    store.votes.touch(vote.number)
    vote.cast = {**vote.cast, voter.name: command.choice}
    if voter.may_veto and command.choice == "no":
        _decide(store, vote, "rejected", f"vetoed by {voter.name}")
    else:
        _decide_if_clear(store, vote, is_over=False)
    return result_of(vote)


def close(store: Store, command: CloseVote) -> Applied:
    vote = _find(store, command.namespace, command.name)
    if vote is None:
        return _not_found(command.name)
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    return result_of(vote)


def result_of(vote: VoteRecord) -> Done:
    return Done([str(vote.number), vote.state, vote.detail])


def _decide_if_clear(store: Store, vote: VoteRecord, *, is_over: bool) -> None:
    tally = vote.tally
    decision = decide_vote(vote.rule, vote.quorum, tally, is_over=is_over)
    if decision is None:
        return
    detail = f"{tally.yes} for, {tally.no} against, {tally.abstained} abstained, of {tally.total}"
    if decision == "undecided":
        detail += f"; the quorum is {vote.quorum}"
    _decide(store, vote, decision, detail)


def _decide(store: Store, vote: VoteRecord, decision: VoteDecision, detail: str) -> None:
    store.votes.touch(vote.number)
    store.vote_index.remove(vote)
    vote.state, vote.detail, vote.until = decision, detail, store.now.elapsed + vote.retention_ms
    store.vote_index.add(vote)
    store.events.append(
        BarrierEvent(
            decision, "vote", vote.namespace, vote.name, vote.number, len(vote.cast), len(vote.voters), detail,
            store.now.stamp,
        )
    )  # fmt: skip


def expire_one(store: Store) -> bool:
    """Decide one vote that has timed out, or delete one past its retention. Return False if none is due."""
    timers = store.vote_index.timers.head
    if not timers or timers[0][0] > store.now.elapsed:
        return False
    vote = store.votes.records[timers[0][1]]
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    else:
        store.detach_vote(vote)
        store.votes.drop(vote.number)
    return True


def _find(store: Store, namespace: str, name: str) -> VoteRecord | None:
    number = store.vote_index.by_address.get(("vote", namespace, name))
    return None if number is None else store.votes.records[number]


def _not_found(name: str) -> Refused:
    return reject("not_found.vote", field="name", name=name)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {OpenVote: open_vote, CastVote: cast, CloseVote: close}
