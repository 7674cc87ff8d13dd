"""Deliberate bugs in Raft, the state machine, responses and liveness, each of which proves that one checker can fail.

None of them changes a checker or a client.
"""

from collections.abc import Callable, Sequence
from types import SimpleNamespace
from typing import Any, cast

from msgspec.structs import replace

from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import StateMachine, dispatch
from quorate.consensus.fsm.lifecycle import transitions
from quorate.consensus.fsm.store import fair_share, tables
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import attempts, leases
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Applied, Cancel, Done, Submit
from quorate.consensus.protocol.commands.outcomes import rejection_of
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.messages import AppendEntries
from quorate.consensus.protocol.ports import Entropy
from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.raft import Raft
from quorate.consensus.replica.proposer import Proposer
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.storage.wal import WriteAheadLog
from tests.mutation.mutants.elections import grant_two_votes_in_a_term
from tests.mutation.mutants.replication import always
from tests.mutation.patch import Patcher


class FirstInstance:
    """Remembers the first object passed to `first`, so that a bug patched into a class can be limited to one peer."""

    def __init__(self) -> None:
        self._seen: list[object] = []

    def first(self, instance: object) -> bool:
        if not any(instance is seen for seen in self._seen):
            self._seen.append(instance)
        return self._seen[0] is instance


# --- Raft


def reset_commit_index_on_step_down(patch: Patcher) -> None:
    """Forget the commit index when a leader steps down."""
    role_changed = Raft.role_changed

    def patched(self: Raft, role: str) -> None:
        if role != "leader" and self._leads:
            self.committed_to(self.log.base_index)
        role_changed(self, role)

    patch.setattr(Raft, "role_changed", patched)


def vote_twice_per_term(patch: Patcher) -> None:
    """Make voters forget their vote, and give all peers the same election timeout so that they compete."""
    grant_two_votes_in_a_term(patch)
    load, entropy = pysyncobj_adapter.load_engine_class, cast("Entropy", SimpleNamespace(random=always(0.5)))
    patch.setattr(pysyncobj_adapter, "load_engine_class", lambda clock, _, log: load(clock, entropy, log))


def corrupt_entries_on_one_follower(patch: Patcher) -> None:
    """Change the entries that one follower stores."""
    take, instances = RaftFollower.on_append, FirstInstance()

    def take_changed(self: RaftFollower, sender: str, message: AppendEntries) -> None:
        if instances.first(self) and message.prev_index > 50:
            message = replace(message, entries=[(data + b"\0", index, term) for data, index, term in message.entries])
        take(self, sender, message)

    patch.setattr(RaftFollower, "on_append", take_changed)


def truncate_one_entry_too_many(patch: Patcher) -> None:
    """Remove one entry too many when the log is truncated."""
    truncate = WriteAheadLog.truncate
    patch.setattr(WriteAheadLog, "truncate", lambda self, index, term_before: truncate(self, index - 1, term_before))


# --- State machine


def diverge_on_one_peer(patch: Patcher) -> None:
    """Apply entries differently on one peer."""
    apply, instances = StateMachine.apply, FirstInstance()

    def apply_late(self: StateMachine, index: int, term: int, entry: bytes) -> Any:
        if index > 40 and instances.first(self):
            self._store.now.elapsed += 1
        return apply(self, index, term, entry)

    patch.setattr(StateMachine, "apply", apply_late)


def omit_sessions_from_hash(patch: Patcher) -> None:
    """Leave the sessions out of the state hash."""
    rehash = tables.Tables.rehash

    def without_sessions(self: tables.Tables) -> None:
        self.tables["sessions"].touched.clear()
        rehash(self)

    patch.setattr(tables.Tables, "rehash", without_sessions)


def reverse_events_on_one_peer(patch: Patcher) -> None:
    """Emit the events of an entry in reverse order on one peer."""
    publish, instances = Reactor.publish, FirstInstance()

    def publish_backwards(self: Reactor, index: int, events: Sequence[Event]) -> None:
        publish(self, index, events[::-1] if instances.first(self) else events)

    patch.setattr(Reactor, "publish", publish_backwards)


# --- Attempts and results


def requeue_from_live_session(patch: Patcher) -> None:
    """Make every submission requeue a running task as if its session had expired."""
    submit = dispatch.APPLY[Submit]

    def submit_and_requeue(store: Store, command: Submit) -> Done | None:
        for session in list(store.sessions.records.values())[:1]:
            for task in leases.held_by(store, session)[:1]:
                transitions.requeue(store, task, "requeued", "")
        return submit(store, command)

    patch.setitem(dispatch.APPLY, Submit, submit_and_requeue)


# --- Responses


def acknowledge_late_cancel(patch: Patcher) -> None:
    """Inject a bug that reports a cancellation as successful although the task had already ended."""
    cancel = attempts.cancel

    def cancel_anything(store: Store, command: Cancel) -> Applied:
        rejection_of(cancel, store, command)
        return Done()

    patch.setitem(dispatch.APPLY, Cancel, cancel_anything)


def reply_twice(patch: Patcher) -> None:
    """Report the outcome of a proposal twice."""
    applied = Proposer.on_applied

    def applied_twice(self: Proposer, number: int, outcome: Applied, index: int) -> None:
        pending = self.pending.get(number)
        applied(self, number, outcome, index)
        if pending is not None and number % 20 == 0:
            pending.reply(outcome, index)

    patch.setattr(Proposer, "on_applied", applied_twice)


# --- Liveness


def wake_only_first_waiter(patch: Patcher) -> None:
    """When a log entry produces several events, wake only the callers that wait for the first event."""
    wake = Reactor._wake
    patch.setattr(Reactor, "_wake", lambda self, events: wake(self, events[:1]))


def never_claim_retries(patch: Patcher) -> None:
    """Never claim a task that has already had an attempt."""
    choose = Planner.choose
    patch.setattr(Planner, "choose", lambda self, *rest: [task for task in choose(self, *rest) if not task.attempt])


def stop_applying_on_one_peer(patch: Patcher) -> None:
    """Stop applying committed entries on one peer."""
    may_apply, instances = Peer.can_apply, FirstInstance()

    def can_apply(self: Peer) -> bool:
        return may_apply(self) and not (instances.first(self) and self.machine.index > 60)

    patch.setattr(Peer, "can_apply", can_apply)


# --- Scheduling


def serve_namespaces_alphabetically(patch: Patcher) -> None:
    """Serve namespaces in alphabetical order instead of fairly."""

    def in_name_order(self: Any, names: Any, keys_of: Callable[[Any], Any], _weight_of: object) -> Any:
        for name in sorted(names):
            yield from keys_of(self.members[name])

    patch.setattr(fair_share.FairScheduler, "iter_keys", in_name_order)
