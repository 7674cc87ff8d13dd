"""Application-level votes, in which named voters accept or reject a value.

Invariants:
- Each voter votes once.
- A vote is decided once, as soon as the missing ballots cannot change the result and at the latest when it times out.
  The decision stays readable for the retention period.
"""

from quorate.consensus.fsm.coordination.barriers import emit_outcome, result_of
from quorate.consensus.fsm.records.coordination import OPEN, VoteRecord
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.store.tables import record_from
from quorate.consensus.protocol.commands import Done, Rejection
from quorate.consensus.protocol.commands.coordination import CastVote, CloseVote, OpenVote
from quorate.scheduling.messages import Message, coded
from quorate.scheduling.policy.votes import VoteDecision, decide_vote, default_quorum

MAX_VOTES = 10_000


def open_vote(store: Store, command: OpenVote) -> Done:
    """Create a vote, or return the existing one with that name if it has the same settings."""
    until = store.now.elapsed + command.timeout_ms
    # The record is built first, so that its settings, including the default quorum, can be compared with those of an
    # existing vote. It receives its number only when it is stored.
    vote = record_from(command, VoteRecord, number=0, until=until, since=store.now.stamp)
    total = vote.tally.total
    vote.quorum = vote.quorum or default_quorum(vote.rule, total)
    if (known := find_vote(store, command.namespace, command.name)) is not None:
        if any(getattr(known, field) != getattr(vote, field) for field in ("value", "voters", "rule", "quorum")):
            raise Rejection("exists", field="name", name=vote.name, state=known.state)
        return result_of(known)
    if len({voter.name for voter in vote.voters}) < len(vote.voters):
        raise Rejection("malformed.duplicate_voters", field="voters")
    if vote.quorum > total:
        raise Rejection("malformed.quorum", field="quorum", quorum=vote.quorum, total=total)
    if len(store.barriers.votes.records) >= MAX_VOTES:
        raise Rejection("too_many_votes", limit=MAX_VOTES)
    store.check_live_bytes(vote.size, "value")
    vote.number = store.next_ticket()
    store.barriers.votes.put(vote)
    return result_of(vote)


def cast(store: Store, command: CastVote) -> Done:
    """Record a voter's choice, and decide the vote if that settles it. Repeating a choice changes nothing."""
    vote = _existing(store, command)
    voter = next((candidate for candidate in vote.voters if candidate.name == command.voter), None)
    if voter is None:
        raise Rejection("unknown_voter", field="voter", voter=command.voter, name=vote.name)
    before = vote.cast.get(voter.name)
    if before == command.choice:
        return result_of(vote)
    if before is not None:
        raise Rejection("already_voted", field="choice", voter=voter.name, choice=before)
    if vote.state != OPEN:
        raise Rejection("decided.vote", field="name", name=vote.name, state=vote.state)
    store.barriers.votes.touch(vote.number)
    vote.cast = {**vote.cast, voter.name: command.choice}
    if voter.may_veto and command.choice == "no":
        _decide(store, vote, "rejected", coded("vote.vetoed", voter=voter.name))
    else:
        _decide_if_clear(store, vote, is_over=False)
    return result_of(vote)


def close(store: Store, command: CloseVote) -> Done:
    """Decide a vote now, with the choices that have been cast."""
    vote = _existing(store, command)
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    return result_of(vote)


def _decide_if_clear(store: Store, vote: VoteRecord, *, is_over: bool) -> None:
    """Decide a vote if the missing ballots cannot change its result, or if it `is_over` (closed or timed out)."""
    tally = vote.tally
    decision = decide_vote(vote.rule, vote.quorum, tally, is_over=is_over)
    if decision is None:
        return  # The vote stays open.
    if decision == "undecided":  # The vote has ended without reaching `vote.quorum`.
        detail = coded(
            "vote.tally_below_quorum",
            yes=tally.yes,
            no=tally.no,
            abstained=tally.abstained,
            total=tally.total,
            quorum=vote.quorum,
        )
    else:
        detail = coded("vote.tally", yes=tally.yes, no=tally.no, abstained=tally.abstained, total=tally.total)
    _decide(store, vote, decision, detail)


def _decide(store: Store, vote: VoteRecord, decision: VoteDecision, detail: Message) -> None:
    """Store the decision of a vote, and begin its retention period."""
    with store.barriers.votes.edit(vote):
        vote.state = decision
        vote.detail = detail
        vote.until = store.now.elapsed + vote.retention_ms
    emit_outcome(store, vote, len(vote.cast), len(vote.voters))


def on_timer(store: Store, vote: VoteRecord) -> None:
    """Decide a vote that has timed out, or delete one that is past its retention."""
    if vote.state == OPEN:
        _decide_if_clear(store, vote, is_over=True)
    else:
        store.barriers.votes.drop(vote.number)


def find_vote(store: Store, namespace: str, name: str) -> VoteRecord | None:
    return store.barriers.votes.records.get(store.barriers.index.current.get(("vote", namespace, name), 0))


def _existing(store: Store, command: CastVote | CloseVote) -> VoteRecord:
    vote = find_vote(store, command.namespace, command.name)
    if vote is None:
        raise Rejection("not_found.vote", field="name", name=command.name)
    return vote
