"""Mistakes in starting, reading files, applying entries and answering requests."""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import StateMachine, codec, dispatch
from quorate.consensus.fsm import snapshot as fsm_snapshot
from quorate.consensus.fsm.proposal_dedup import ProposalDedup
from quorate.consensus.fsm.snapshot import StoreLoader
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import submit as tasks_submit
from quorate.consensus.protocol.commands import Applied, Done, Submit
from quorate.consensus.raft import components, recovery
from quorate.consensus.raft.apply import Applier
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.raft.raft import Raft
from quorate.consensus.replica import history
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.proposer import PendingOp, Proposer
from quorate.consensus.storage import snapshot, wal_format, wal_recovery
from quorate.consensus.storage.snapshot import SnapshotParser
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher

# --- starting (S3, S6, S12, L5) ---


def forget_the_log_at_a_start(patch: Patcher) -> None:
    """Recovery takes everything after the snapshot for a torn tail."""
    recover = wal_recovery.recover

    def forgetful(*args: Any) -> Any:
        log = recover(*args)
        log.entries = []
        return log

    patch.setattr(recovery, "recover", forgetful)


def drop_the_log_after_a_snapshot_at_a_start(patch: Patcher) -> None:
    """Where there is a snapshot, the journal is not asked whether it goes on from it (S3)."""
    patch.setattr(recovery, "_continues", always(False))


def believe_changed_bytes(patch: Patcher) -> None:
    """No record of the journal has a checksum (S12)."""
    patch.setattr(wal_format, "crc32", always(0))


def believe_a_damaged_snapshot(patch: Patcher) -> None:
    """No frame of a snapshot has a checksum, and neither the digest at its end nor the hash of the state in it is
    compared (L5). Three guards: all fall.
    """
    take = SnapshotParser._frame

    def credulous(self: SnapshotParser, kind: int, payload: bytes, chunks: list[bytes]) -> None:
        take(self, kind, self._digest.digest() if kind == snapshot._END else payload, chunks)

    patch.setattr(snapshot, "crc32", always(0))
    patch.setattr(SnapshotParser, "_frame", credulous)
    patch.setattr(fsm_snapshot, "CorruptStateError", _IgnoredError)
    finish = StoreLoader.finish

    def finish_anyhow(self: StoreLoader) -> Store:
        try:
            return finish(self)
        except _IgnoredError:
            return self.store

    patch.setattr(StoreLoader, "finish", finish_anyhow)


class _IgnoredError(Exception):
    """In place of the word that a snapshot is damaged."""


def live_again_under_the_same_number(patch: Patcher) -> None:
    """A restarted process numbers its operations from one, as its last life did (S6)."""
    next_life = components._next_identity

    def same(found: Any, given: Any) -> Any:
        identity = next_life(found, given)
        return identity if found is None else replace(identity, incarnation=found.incarnation)

    patch.setattr(components, "_next_identity", same)


def begin_every_folder_as_life_1(patch: Patcher) -> None:
    """A wiped disk begins to count its lives anew."""
    patch.setattr(components, "_first_incarnation", always(1))


# --- applying (S9, S10, S11) ---


def run_an_entry_again_after_an_error(patch: Patcher) -> None:
    """An entry counts as applied when it has come through (S9, S10). Two guards stand here (it is counted before it
    runs, the peer stops): both fall.
    """

    def run(self: Applier, command: bytes, index: int, term: int) -> None:
        if command[:1] == REGULAR:
            self._apply(index, term, command[1:])
        self._state.applied_index = index

    step = Raft.step

    def undeterred(self: Raft) -> None:
        self._p.applier.running = None
        step(self)

    patch.setattr(Applier, "_run", run)
    patch.setattr(Raft, "step", undeterred)


def pass_over_without_counting(patch: Patcher) -> None:
    """What is no regular command is skipped, and all after it is counted one short (S11)."""

    def run(self: Applier, command: bytes, index: int, term: int) -> None:
        if command[:1] == REGULAR:
            self._state.applied_index += 1
            self._apply(index, term, command[1:])

    patch.setattr(Applier, "_run", run)


def raise_on_data(patch: Patcher) -> None:
    """`apply` lets the decoder's exceptions out."""
    patch.setattr(codec, "_DECODE_ERRORS", ())


def report_a_mark_that_was_not_crossed(patch: Patcher) -> None:
    """A peer that started from a snapshot reports its hash for a mark before it."""
    applied = DivergenceDetector.on_applied

    def hasty(self: DivergenceDetector, before: int, index: int, machine: StateMachine) -> None:
        applied(self, -1 if not self.latest[0] else before, index, machine)

    patch.setattr(DivergenceDetector, "on_applied", hasty)


# --- asking again ---


def forget_what_was_answered(patch: Patcher) -> None:
    """The deduplication record is not kept."""
    patch.setattr(ProposalDedup, "apply_once", lambda _self, op, carry_out: carry_out(op))


def forget_keys(patch: Patcher) -> None:
    """A key of a live task is as good as new."""
    patch.setattr(tasks_submit, "_first_with_key", always(None))


def forget_keys_of_history(patch: Patcher) -> None:
    """A key of an ended task is as good as new."""
    patch.setattr(history, "_find_by_key", always(None))


def let_a_key_be_reused(patch: Patcher) -> None:
    """Of an ended task's key nobody compares what it was used for."""
    used_before = history._find_by_key

    def lenient(peer: Any, task: Any) -> Any:
        first = used_before(peer, task)
        return None if first is None else replace(first, digest=task.digest)

    patch.setattr(history, "_find_by_key", lenient)


def look_into_old_history(patch: Patcher) -> None:
    """How far the submitter had read makes no difference."""
    submit = tasks_submit.submit

    def credulous(store: Store, command: Submit) -> Applied:
        return submit(store, replace(command, lookup_index=store.now.index))

    patch.setitem(dispatch.APPLY, Submit, credulous)


# --- what is told ---


def answer_before_it_is_applied(patch: Patcher) -> None:
    """Sent to the leader is told as done."""
    sent = Proposer.mark_sent

    def sent_and_done(self: Proposer, pending: PendingOp, now: float) -> None:
        sent(self, pending, now)
        if not pending.reserved:
            command = msgspec.msgpack.decode(msgspec.msgpack.decode(pending.data)[4])
            self.on_applied(pending.number, Done([command[1][0][0]]), 0)

    patch.setattr(Proposer, "mark_sent", sent_and_done)


def tell_unknown_as_refused(patch: Patcher) -> None:
    """What may stand in a log is told as surely not done."""
    expire = Proposer.expire

    def optimistic(self: Proposer, now: float) -> None:
        for pending in self.pending.values():
            pending.sends_in_doubt = 0
        expire(self, now)

    patch.setattr(Proposer, "expire", optimistic)


def tell_refused_as_done(patch: Patcher) -> None:
    """What the state refused is told as done."""
    applied = Proposer.on_applied

    def cheerful(self: Proposer, number: int, outcome: Applied, index: int) -> None:
        applied(self, number, outcome if isinstance(outcome, Done) else Done(["0" * 26]), index)

    patch.setattr(Proposer, "on_applied", cheerful)


def never_answer(patch: Patcher) -> None:
    """What is not done by its deadline is forgotten without a word."""
    expire = Proposer.expire

    def silent(self: Proposer, now: float) -> None:
        for pending in self.pending.values():
            pending.reply = always(None)
        expire(self, now)

    patch.setattr(Proposer, "expire", silent)


def take_one_refusal_for_all(patch: Patcher) -> None:
    """A leader that turned an operation away clears what was sent to another one before."""
    not_taken = Proposer.on_rejected

    def hasty(self: Proposer, numbers: Sequence[int], why: str, now: float) -> None:
        for number in numbers:
            if number in self.pending:
                self.pending[number].sends_in_doubt = 1
        not_taken(self, numbers, why, now)

    patch.setattr(Proposer, "on_rejected", hasty)
