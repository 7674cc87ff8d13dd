"""Mistakes in votes and configurations."""

from typing import Any

from quorate.consensus.protocol.messages import RequestVoteReply
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.pysyncobj_adapter import Engine
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.storage.wal import WriteAheadLog
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


def grant_two_votes_in_a_term(patch: Patcher) -> None:
    """A voter forgets whom it promised."""
    on_request_vote = ElectionManager.on_request_vote

    def forgetful(self: ElectionManager, frm: str, message: Any) -> None:
        self._log.vote = None
        on_request_vote(self, frm, message)

    patch.setattr(ElectionManager, "on_request_vote", forgetful)


def vote_before_it_is_flushed(patch: Patcher) -> None:
    """The answer leaves while the disk has not yet heard of it (S12)."""
    on_request_vote = ElectionManager.on_request_vote

    def hasty(self: ElectionManager, frm: str, message: Any) -> None:
        gated = self._gate.send
        self._gate.send = self._wire.send  # type: ignore[method-assign]  # for this one call
        on_request_vote(self, frm, message)
        self._gate.send = gated  # type: ignore[method-assign]  # as it was

    patch.setattr(ElectionManager, "on_request_vote", hasty)


def vote_for_whom_lacks_entries(patch: Patcher) -> None:
    """Whoever asks is up to date."""
    patch.setattr(ElectionManager, "_is_up_to_date", always(True))


def let_a_wiped_disk_vote(patch: Patcher) -> None:
    """A disk id means nothing: the name is enough."""
    patch.setattr(VoterEligibility, "voter", property(always(True)))
    patch.setattr(VoterEligibility, "can_campaign", property(always(True), always(None)), raising=False)
    patch.setattr(VoterEligibility, "eligible", property(lambda self: {*self._heard}, always(None)), raising=False)


def count_a_vote_as_often_as_it_comes(patch: Patcher) -> None:
    """Votes are counted without the voter (S15)."""

    def on_vote(self: ElectionManager, _frm: str, message: RequestVoteReply) -> None:
        engine = self._engine
        current = not self.adopt_higher_term(message.term) and message.term == self._state.term
        if current and message.granted and engine.role == "candidate":
            engine.count_vote()

    patch.setattr(ElectionManager, "on_vote", on_vote)


def forget_a_configuration_at_a_start(patch: Patcher) -> None:
    """Until its entry is committed again, a restarted peer obeys the founding (S7)."""
    begin = RaftLog.__init__

    def forgetful(self: RaftLog, journal: Any, state: Any, base: Any, entries: Any, config: Any) -> None:
        begin(self, journal, state, base, entries, config)
        self._configs = [config]

    patch.setattr(RaftLog, "__init__", forgetful)


def write_no_vote(patch: Patcher) -> None:
    """The term is written, and not whom the vote went to."""
    promise = WriteAheadLog.save_hard_state
    patch.setattr(WriteAheadLog, "save_hard_state", lambda self, term, _vote: promise(self, term, None))


def lead_without_a_majority(patch: Patcher) -> None:
    """A leader takes everybody for present."""
    hears_too_few = Engine.check_quorum_failed

    def hears_everybody(self: Engine, now: float) -> bool:
        for peer in self._roster.others:
            self.record_response(peer)
        return hears_too_few(self, now)

    patch.setattr(Engine, "check_quorum_failed", hears_everybody)
