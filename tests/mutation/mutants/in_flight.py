"""Deliberate bugs that appear only if a fault interrupts a flush, a configuration change, an expiry or a keepalive.

Faults at random times rarely expose them, so the `raft` profile aims its faults at those operations.
"""

from collections.abc import Callable

from msgspec.structs import replace

from quorate.consensus.fsm.coordination import sessions
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import leases
from quorate.consensus.leader.leases import LeaseTracker
from quorate.consensus.protocol.commands.entry import Expiry, SessionRef
from quorate.consensus.protocol.members import RaftConfig
from quorate.consensus.protocol.messages import Keepalive, KeepaliveReply
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.raft import Raft
from quorate.consensus.raft.core.flush_gate import FlushGate
from quorate.consensus.raft.core.log import RaftLog
from quorate.consensus.raft.read_index import IndexReply
from tests.mutation.patch import Patch, Patcher

# --- discarding entries during a flush or a snapshot install ---


def count_truncated_entries_as_flushed(patch: Patcher) -> None:
    """When a flush completes, count all indexes that it wrote, even those whose entries have since been replaced."""
    truncate_from = RaftLog.truncate_from

    def mutated(self: RaftLog, index: int) -> None:
        flushing_index = self._flushing_index
        is_flushing = flushing_index > self._state.flushed_index
        truncate_from(self, index)
        if is_flushing:
            self._flushing_index = flushing_index

    patch.setattr(RaftLog, "truncate_from", mutated)


def keep_flushed_index_until_flush_completes(patch: Patcher) -> None:
    """Do not lower the flushed index if the log is truncated during a flush, because the flush will set it anyway."""
    flush, truncate_from = FlushGate.flush, RaftLog.truncate_from

    def remember_gate(self: FlushGate) -> None:
        vars(self._log)["_gate"] = self
        flush(self)

    def mutated(self: RaftLog, index: int) -> None:
        flushed_index = self._state.flushed_index
        truncate_from(self, index)
        if vars(self)["_gate"].flushing:
            self._state.flushed_to(flushed_index)

    patch.setattr(FlushGate, "flush", remember_gate)
    patch.setattr(RaftLog, "truncate_from", mutated)


def keep_flushed_index_across_snapshot_install(patch: Patcher) -> None:
    """Never lower the flushed index when a snapshot replaces the log, even if the discarded log was longer."""
    reset = RaftLog.reset

    def mutated(self: RaftLog, index: int, term: int, config: RaftConfig) -> None:
        flushed_index = self._state.flushed_index
        reset(self, index, term, config)
        self.covered_to(flushed_index)

    patch.setattr(RaftLog, "reset", mutated)


# --- truncation at a configuration entry ---


def keep_configuration_at_truncation_point(patch: Patcher) -> None:
    """Revert only the configurations after the first truncated entry, and not one in that entry itself."""
    truncate_from = RaftLog.truncate_from

    def mutated(self: RaftLog, index: int) -> None:
        kept = [config for config in self._configs if config.index == index]
        truncate_from(self, index)
        if kept:
            self._configs += kept
            self._activate_config()

    patch.setattr(RaftLog, "truncate_from", mutated)


def keep_quorum_of_truncated_configuration(patch: Patcher) -> None:
    """Revert a configuration that is the first truncated entry, but keep counting its voters."""
    truncate_from = RaftLog.truncate_from

    def mutated(self: RaftLog, index: int) -> None:
        on_config = self.on_config
        if self.config.index == index:
            self.on_config = lambda _config: None
        truncate_from(self, index)
        self.on_config = on_config

    patch.setattr(RaftLog, "truncate_from", mutated)


# --- reopening a session during its expiry ---


def expire_reopened_client_session(patch: Patcher) -> None:
    """Apply the expiry of a client session even if the session was opened again after the leader decided it."""
    expire = sessions.expire

    def mutated(store: Store, expiry: Expiry) -> None:
        live = [store.leases.client_sessions.records.get(reference.id) for reference in expiry.clients]
        clients = tuple(SessionRef(session.id, session.opened_index) for session in live if session is not None)
        expire(store, replace(expiry, clients=clients))

    patch.setattr(leases, "expire_clients", mutated)


# --- confirming a keepalive across a loss of leadership ---


def _answer_keepalive_after_deposal(patch: Patcher, index_of: Callable[[Raft, int | None], int | None]) -> None:
    """Make a deposed leader answer a keepalive with the index that `index_of` derives from the result of its read."""
    on_keepalive, read_index = LeaseTracker.on_keepalive, Raft.read_index

    def mutated(self: LeaseTracker, sender: PeerId, message: Keepalive) -> None:
        replica, term = self._replica, self._replica.raft.term

        def read_and_answer(raft: Raft, on_confirmed: IndexReply) -> None:
            def on_result(result: int | None) -> None:
                if raft.leading and raft.term == term:
                    on_confirmed(result)
                elif (index := index_of(raft, result)) is not None:
                    reply = KeepaliveReply(message.incarnation, message.number, index)
                    (replica.keepalives.on_reply if sender == raft.me else replica.send)(sender, reply)

            read_index(raft, on_result)

        with Patch() as inner:
            inner.setattr(Raft, "read_index", read_and_answer)
            on_keepalive(self, sender, message)

    patch.setattr(LeaseTracker, "on_keepalive", mutated)


def confirm_keepalive_through_next_leader(patch: Patcher) -> None:
    """Answer a keepalive with a read index from the next leader, which has not seen the keepalive."""
    _answer_keepalive_after_deposal(patch, lambda _raft, result: result)


def confirm_pending_keepalives_on_step_down(patch: Patcher) -> None:
    """Answer the keepalives that are waiting for a quorum when leadership is lost, as if they were confirmed."""
    _answer_keepalive_after_deposal(patch, lambda raft, result: raft.commit_index if result is None else None)
