"""Deliberate bugs in elections and Raft configuration recovery."""

from typing import Any

from quorate.consensus.protocol.messages import RequestVoteReply
from quorate.consensus.raft.core.forks import ForkDetector
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.core.voters import VoterEligibility
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.storage.wal import WriteAheadLog
from tests.mutation.mutants.engine import mutate_pysyncobj
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher, override_instance_attribute


def grant_two_votes_in_a_term(patch: Patcher) -> None:
    """Grant a vote without checking whether one was already granted in this term."""
    mutate_pysyncobj(patch, {"self.__votedForNodeId is not None": "False"})


def send_vote_before_flush(patch: Patcher) -> None:
    """Send a vote before it is flushed to disk."""
    on_request_vote = ElectionManager.on_request_vote

    def mutated(self: ElectionManager, sender: str, message: Any) -> None:
        gated = self._gate.send
        self._gate.send = self._wire.send  # type: ignore[method-assign]
        on_request_vote(self, sender, message)
        self._gate.send = gated  # type: ignore[method-assign]

    patch.setattr(ElectionManager, "on_request_vote", mutated)


def skip_log_up_to_date_check(patch: Patcher) -> None:
    """Vote for a candidate without comparing logs."""
    patch.setattr(ElectionManager, "_is_up_to_date", always(True))
    mutate_pysyncobj(patch, {"lastLogTerm <": "False and 0 <", "lastLogIdx <": "False and 0 <"})


def compare_log_index_before_term(patch: Patcher) -> None:
    """Prefer the longer log in an election, even if its last entry is from an earlier term."""

    def is_up_to_date(self: ElectionManager, message: Any) -> bool:
        return bool((message.last_index, message.last_term) >= (self._state.last_index, self._log.last_term))

    patch.setattr(ElectionManager, "_is_up_to_date", is_up_to_date)
    patch.setattr(ForkDetector, "voter_ahead_of", always(None))  # This second comparison would hide the bug.
    swapped = "(lastLogIdx, lastLogTerm) < (self.state.last_index, self.log.last_term)"
    mutate_pysyncobj(patch, {"lastLogTerm < self.__getCurrentLogTerm()": swapped})


def let_a_wiped_disk_vote(patch: Patcher) -> None:
    """Ignore disk IDs, so that a peer can vote after losing its data."""
    patch.setattr(VoterEligibility, "voter", property(always(True)))
    override_instance_attribute(patch, VoterEligibility, "can_campaign", property(always(True), always(None)))
    override_instance_attribute(
        patch, VoterEligibility, "eligible", property(lambda self: {*self.identities}, always(None))
    )


def count_duplicate_votes(patch: Patcher) -> None:
    """Count vote messages instead of distinct voters."""
    on_vote = ElectionManager.on_vote

    def mutated(self: ElectionManager, sender: str, message: RequestVoteReply) -> None:
        self._vote_terms.clear()
        on_vote(self, sender, message)

    patch.setattr(ElectionManager, "on_vote", mutated)


def ignore_logged_config_on_startup(patch: Patcher) -> None:
    """Ignore the configuration entries in the log at startup."""
    original_init = RaftLog.__init__

    def mutated(self: RaftLog, *arguments: Any) -> None:
        original_init(self, *arguments)
        self._configs = self._configs[:1]

    patch.setattr(RaftLog, "__init__", mutated)


def persist_term_without_vote(patch: Patcher) -> None:
    """Persist the term but not the vote."""
    original = WriteAheadLog.save_hard_state
    patch.setattr(WriteAheadLog, "save_hard_state", lambda self, term, _vote: original(self, term, None))
