"""Mistakes for checkers that no mutant of `tests.mutation.mutants` shows as they need it, made in memory.

Law: each is a small patch of our own code that makes the peers do wrong; its name says what they then do. No checker
and no client is touched.
"""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.execution.planner import Planner
from quorate.consensus.fsm import StateMachine, dispatch
from quorate.consensus.fsm.store import fair_share, tables
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import attempts, leases, submit, transitions
from quorate.consensus.peer import Peer
from quorate.consensus.protocol.commands import Applied, Cancel, Done, RenewSession
from quorate.consensus.protocol.events import Event
from quorate.consensus.protocol.messages import AppendEntries, RequestVote
from quorate.consensus.raft.core import pysyncobj_adapter
from quorate.consensus.raft.election import ElectionManager
from quorate.consensus.raft.follower import RaftFollower
from quorate.consensus.raft.raft import Raft
from quorate.consensus.replica import history
from quorate.consensus.replica.divergence import DivergenceDetector
from quorate.consensus.replica.proposer import PendingOp, Proposer
from quorate.consensus.replica.reactor import Reactor
from quorate.consensus.storage.wal import WriteAheadLog
from quorate.netsim.world.history import SimHistory
from quorate.scheduling.model.task import Task

Patch = pytest.MonkeyPatch


def always(value: Any) -> Callable[..., Any]:
    """A function that says so whatever it is asked."""
    return lambda *_, **__: value


class FirstInstance:
    """Objects by the order in which they were first seen: `first(x)` for what is to go wrong on one peer only."""

    def __init__(self) -> None:
        self._seen: list[object] = []

    def first(self, one: object) -> bool:
        if not any(one is seen for seen in self._seen):
            self._seen.append(one)
        return self._seen[0] is one


# --- Raft


def reset_commit_index_on_step_down(patch: Patch) -> None:
    """A leader that leads no more begins to count commits anew."""
    role_changed = Raft.role_changed

    def forgetful(self: Raft, role: str) -> None:
        if role != "leader" and self._leads:
            self.committed_to(self._p.core.log.base_index)
        role_changed(self, role)

    patch.setattr(Raft, "role_changed", forgetful)


def vote_twice_per_term(patch: Patch) -> None:
    """A voter forgets whom it has promised; and all wait equally long, so that two campaign at once."""
    on_request_vote = ElectionManager.on_request_vote

    def forgetful(self: ElectionManager, frm: str, message: RequestVote) -> None:
        self._log.vote = None
        on_request_vote(self, frm, message)

    patch.setattr(ElectionManager, "on_request_vote", forgetful)
    patch.setattr(pysyncobj_adapter, "_Random", FixedRandom)


class FixedRandom:
    def __init__(self, _entropy: object) -> None:
        self.random = always(0.5)


def corrupt_entries_on_one_follower(patch: Patch) -> None:
    """One follower changes what it writes."""
    take, numbered = RaftFollower._append_entries, FirstInstance()

    def take_changed(self: RaftFollower, message: AppendEntries) -> bool:
        if numbered.first(self) and message.prev_index > 50:
            message = replace(message, entries=[(data + b"\0", index, term) for data, index, term in message.entries])
        return take(self, message)

    patch.setattr(RaftFollower, "_append_entries", take_changed)


def truncate_one_entry_too_many(patch: Patch) -> None:
    """The record of a cut names the entry before the first that conflicts."""
    cut = WriteAheadLog.truncate
    patch.setattr(WriteAheadLog, "truncate", lambda self, index, term_before: cut(self, index - 1, term_before))


# --- state


def diverge_on_one_peer(patch: Patch) -> None:
    apply, numbered = StateMachine.apply, FirstInstance()

    def apply_late(self: StateMachine, index: int, term: int, entry: bytes) -> Any:
        if index > 40 and numbered.first(self):
            self._store.now.elapsed += 1
        return apply(self, index, term, entry)

    patch.setattr(StateMachine, "apply", apply_late)


def omit_sessions_from_hash(patch: Patch) -> None:
    rehash = tables.Tables.rehash

    def without_sessions(self: tables.Tables) -> None:
        self.sessions.touched.clear()
        rehash(self)

    patch.setattr(tables.Tables, "rehash", without_sessions)


def reverse_events_on_one_peer(patch: Patch) -> None:
    """One peer tells the events of an entry in another order."""
    publish, numbered = Reactor.publish, FirstInstance()

    def publish_backwards(self: Reactor, index: int, events: Sequence[Event]) -> None:
        publish(self, index, events[::-1] if numbered.first(self) else events)

    patch.setattr(Reactor, "publish", publish_backwards)


# --- attempts and results


def requeue_from_live_session(patch: Patch) -> None:
    """A renewal puts back what the session holds, as if it had ended."""
    renew = leases.renew

    def renew_emptied(store: Store, command: RenewSession) -> Applied:
        session = store.sessions.records.get(command.peer)
        for task in leases.held_by(store, session)[:1] if session else ():
            transitions.requeue(store, task, "requeued", "")
        return renew(store, command)

    patch.setitem(dispatch.APPLY, RenewSession, renew_emptied)


def report_false_divergence(patch: Patch) -> None:
    """One peer does, without a reason."""
    applied, numbered = DivergenceDetector.on_applied, FirstInstance()

    def mistaken(self: DivergenceDetector, before: int, index: int, machine: StateMachine) -> None:
        applied(self, before, index, machine)
        if index == 100 and numbered.first(self):
            self._quarantine("a slip")

    patch.setattr(DivergenceDetector, "on_applied", mistaken)


# --- answers


def ignore_idempotency_keys(patch: Patch) -> None:
    """In the state, in history and among tasks submitted together."""
    patch.setattr(submit, "_first_with_key", always(None))
    patch.setattr(history, "_find_by_key", always(None))


def reply_before_apply(patch: Patch) -> None:
    """Sent to the leader is told as done."""
    sent = Proposer.mark_sent

    def sent_and_done(self: Proposer, pending: PendingOp, now: float) -> None:
        sent(self, pending, now)
        if not pending.reserved:
            command = msgspec.msgpack.decode(msgspec.msgpack.decode(pending.data)[4])
            if command[0] == "submit":
                self.on_applied(pending.number, Done([task[0] for task in command[1]]), 0)

    patch.setattr(Proposer, "mark_sent", sent_and_done)


def acknowledge_late_cancel(patch: Patch) -> None:
    """A cancellation that comes too late is told as done."""
    cancel = attempts.cancel

    def cancel_anything(store: Store, command: Cancel) -> Applied:
        cancel(store, command)
        return Done()

    patch.setitem(dispatch.APPLY, Cancel, cancel_anything)


def reply_twice(patch: Patch) -> None:
    """What was answered is answered again when it is applied once more."""
    applied = Proposer.on_applied

    def applied_twice(self: Proposer, number: int, outcome: Applied, index: int) -> None:
        pending = self.pending.get(number)
        applied(self, number, outcome, index)
        if pending is not None and number % 20 == 0:
            pending.reply(outcome, index)

    patch.setattr(Proposer, "on_applied", applied_twice)


# --- going on


def wake_only_first_waiter(patch: Patch) -> None:
    """Of several tasks that end in one entry, who waits for the second is forgotten."""
    wake = Reactor._wake
    patch.setattr(Reactor, "_wake", lambda self, events: wake(self, events[:1]))


def skip_waiters_on_snapshot_install(patch: Patch) -> None:
    """Whoever waits is not looked for in an installed snapshot."""
    patch.setattr(Reactor, "awaited_tasks", always([]))


def never_claim_retries(patch: Patch) -> None:
    """A task that was tried once is left to others, and they leave it too."""
    choose = Planner.choose
    patch.setattr(Planner, "choose", lambda self, *rest: [task for task in choose(self, *rest) if not task.attempt])


def stop_applying_on_one_peer(patch: Patch) -> None:
    may_apply, numbered = Peer.can_apply, FirstInstance()

    def can_apply(self: Peer) -> bool:
        return may_apply(self) and not (numbered.first(self) and self.machine.index > 60)

    patch.setattr(Peer, "can_apply", can_apply)


def skew_history_timestamps(patch: Patch) -> None:
    """One peer writes down when it heard of an end, not when it was."""
    append, numbered = SimHistory.append, FirstInstance()

    def append_late(self: SimHistory, index: int, rows: Sequence[Task]) -> None:
        append(
            self,
            index,
            [replace(row, ended_stamp=row.ended_stamp + 1) for row in rows] if numbered.first(self) else rows,
        )

    patch.setattr(SimHistory, "append", append_late)


# --- scheduling


def serve_namespaces_alphabetically(patch: Patch) -> None:
    """Between namespaces it is the first by name that is drawn, and again, until it has nothing more."""

    def drawn(self: Any, keys_of: Callable[[Any], Any], _weight_of: object) -> Any:
        for name in sorted(self.members):
            yield from keys_of(self.members[name])

    patch.setattr(fair_share.FairScheduler, "iter_keys", drawn)
