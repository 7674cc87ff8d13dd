"""Deliberate bugs in startup, recovery, applying entries and replying to proposals."""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from quorate.consensus.fsm import codec, dispatch
from quorate.consensus.fsm import snapshot as fsm_snapshot
from quorate.consensus.fsm.proposal_dedup import ProposalDedup
from quorate.consensus.fsm.snapshot import StoreLoader
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import submit as tasks_submit
from quorate.consensus.protocol.commands import Applied, Done, Submit
from quorate.consensus.raft.apply import Applier
from quorate.consensus.raft.core import recovery
from quorate.consensus.raft.core.context import RaftCore
from quorate.consensus.raft.core.log import REGULAR
from quorate.consensus.raft.raft import Raft
from quorate.consensus.replica import lookup
from quorate.consensus.replica.proposer import PendingOp, Proposer
from quorate.consensus.storage import snapshot, wal_format, wal_recovery
from quorate.consensus.storage.snapshot import SnapshotParser
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher

# --- startup ---


def discard_wal_on_startup(patch: Patcher) -> None:
    """Treat every WAL entry as a torn write during recovery."""
    recover = wal_recovery.recover

    def mutated(*args: Any) -> Any:
        log = recover(*args)
        log.entries, log.digests = [], []
        return log

    patch.setattr(recovery, "recover", mutated)


def discard_wal_after_snapshot(patch: Patcher) -> None:
    """Ignore the WAL at startup if a snapshot exists."""
    patch.setattr(recovery, "_continues", always(False))


def skip_wal_checksums(patch: Patcher) -> None:
    """Disable the checksums of WAL records."""
    patch.setattr(wal_format, "crc32", always(0))


def skip_snapshot_verification(patch: Patcher) -> None:
    """Disable all three snapshot checks: frame checksums, the file digest and the state hash."""
    take = SnapshotParser._frame

    def mutated(self: SnapshotParser, kind: int, payload: bytes, chunks: list[bytes]) -> None:
        take(self, kind, self._digest.digest() if kind == snapshot._END else payload, chunks)

    patch.setattr(snapshot, "crc32", always(0))
    patch.setattr(SnapshotParser, "_frame", mutated)
    patch.setattr(fsm_snapshot, "CorruptStateError", _IgnoredError)
    finish = StoreLoader.verified_store

    def finish_unverified(self: StoreLoader) -> Store:
        try:
            return finish(self)
        except _IgnoredError:
            return self.store

    patch.setattr(StoreLoader, "verified_store", finish_unverified)


class _IgnoredError(Exception):
    """Replaces the corrupt-snapshot error so that the mutant can swallow it."""


def reuse_incarnation_after_restart(patch: Patcher) -> None:
    """Do not increment the peer's restart counter, so its new proposals are mistaken for duplicates of old ones."""
    original = RaftCore._next_identity

    def same(self: RaftCore, found: Any) -> Any:
        identity = original(self, found)
        return identity if found is None else replace(identity, incarnation=found.incarnation)

    patch.setattr(RaftCore, "_next_identity", same)


def reset_incarnation_after_wipe(patch: Patcher) -> None:
    """Reset the peer's incarnation (restart counter) to 1 whenever its data directory is empty."""
    patch.setattr(RaftCore, "_first_incarnation", always(1))


# --- applying ---


def reapply_entry_after_error(patch: Patcher) -> None:
    """Keep running when applying a log entry raises, and apply the same entry a second time."""

    def run(self: Applier, command: bytes, index: int, term: int) -> None:
        if command[:1] == REGULAR:
            self._apply(index, term, command[1:])
        self._state.applied_index = index

    step = Raft.step

    def ignore_error(self: Raft) -> None:
        self.applier.running = None
        step(self)

    patch.setattr(Applier, "_run", run)
    patch.setattr(Raft, "step", ignore_error)


def skip_entry_without_advancing_index(patch: Patcher) -> None:
    """Do not advance the applied index past log entries that contain no command."""

    def run(self: Applier, command: bytes, index: int, term: int) -> None:
        if command[:1] == REGULAR:
            self._state.applied_index += 1
            self._apply(index, term, command[1:])

    patch.setattr(Applier, "_run", run)


def raise_on_undecodable_entry(patch: Patcher) -> None:
    """Let the decoding errors of a log entry crash the peer that receives it."""
    patch.setattr(codec, "DECODE_ERRORS", ())


# --- retries ---


def skip_proposal_dedup(patch: Patcher) -> None:
    """Apply a proposal again each time it is resent."""
    patch.setattr(ProposalDedup, "apply_once", lambda self, op, command, apply_op: apply_op(self._store, op, command))


def ignore_live_idempotency_keys(patch: Patcher) -> None:
    """Create a duplicate task when an unfinished task already has the same idempotency key."""
    patch.setattr(tasks_submit, "_first_with_key", always(None))


def ignore_idempotency_keys_in_history(patch: Patcher) -> None:
    """Create a duplicate task when a finished task already has the same idempotency key."""
    patch.setattr(lookup, "_find_by_key", always(None))


def skip_body_check_on_key_reuse(patch: Patcher) -> None:
    """Treat a request that reuses a finished task's idempotency key as a duplicate, even if its body differs."""
    used_before = lookup._find_by_key

    def mutated(peer: Any, task: Any) -> Any:
        first = used_before(peer, task)
        return None if first is None else replace(first, digest=task.digest)

    patch.setattr(lookup, "_find_by_key", mutated)


def accept_stale_history_lookup(patch: Patcher) -> None:
    """Accept a submission even if its check for duplicates among finished tasks is out of date."""
    submit = tasks_submit.submit

    def mutated(store: Store, command: Submit) -> Applied:
        return submit(store, replace(command, lookup_index=store.now.index))

    patch.setitem(dispatch.APPLY, Submit, mutated)


# --- reported outcomes ---


def acknowledge_before_commit(patch: Patcher) -> None:
    """Report success as soon as a proposal is sent to the leader."""
    sent = Proposer.mark_sent

    def sent_and_done(self: Proposer, pending: PendingOp, now: float) -> None:
        sent(self, pending, now)
        if not pending.reserved:
            command = msgspec.msgpack.decode(msgspec.msgpack.decode(pending.data)[4])
            self.on_applied(pending.number, Done([command[1][0][0]]), 0)

    patch.setattr(Proposer, "mark_sent", sent_and_done)


def report_unknown_as_rejected(patch: Patcher) -> None:
    """Report a definite rejection for a proposal that may still commit."""
    expire = Proposer.expire

    def mutated(self: Proposer, now: float) -> None:
        for pending in self.pending.values():
            pending.sends_in_doubt = 0
        expire(self, now)

    patch.setattr(Proposer, "expire", mutated)


def report_rejected_as_success(patch: Patcher) -> None:
    """Report success for a command that the state machine rejected."""
    applied = Proposer.on_applied

    def mutated(self: Proposer, number: int, outcome: Applied, index: int) -> None:
        applied(self, number, outcome if isinstance(outcome, Done) else Done(["0" * 26]), index)

    patch.setattr(Proposer, "on_applied", mutated)


def drop_reply_on_timeout(patch: Patcher) -> None:
    """Drop expired proposals without replying to the caller."""
    expire = Proposer.expire

    def mutated(self: Proposer, now: float) -> None:
        for pending in self.pending.values():
            pending.reply = always(None)
        expire(self, now)

    patch.setattr(Proposer, "expire", mutated)


def treat_one_rejection_as_final(patch: Patcher) -> None:
    """Report a resent proposal as rejected when one copy is rejected, although another copy may still commit."""
    not_taken = Proposer.on_rejected

    def mutated(self: Proposer, numbers: Sequence[int], reason: str, now: float) -> None:
        for number in numbers:
            if number in self.pending:
                self.pending[number].sends_in_doubt = 1
        not_taken(self, numbers, reason, now)

    patch.setattr(Proposer, "on_rejected", mutated)
