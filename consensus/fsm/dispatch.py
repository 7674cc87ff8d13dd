"""The table that maps each command type to the function that applies it.

Invariant: every command is either applied or rejected, and a rejected command changes nothing.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.codec import read_command
from quorate.consensus.fsm.coordination import barriers, locks, votes
from quorate.consensus.fsm.idempotency import apply_once
from quorate.consensus.fsm.reconciliation.conflict_policies import resolve
from quorate.consensus.fsm.reconciliation.upload import reconcile
from quorate.consensus.fsm.resources import blobs, breakers, configs, join_tokens, kv, rollouts, shards
from quorate.consensus.fsm.resources.namespaces import set_namespace
from quorate.consensus.fsm.resources.pauses import pause, resume
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.retention import trim_history
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import (
    attempts,
    checkpoints,
    claims,
    journal_appends,
    leases,
    schedules,
    submit,
    workflows,
)
from quorate.consensus.fsm.tasks.actions import purge, set_priority
from quorate.consensus.fsm.tasks.leases import report_stop
from quorate.consensus.protocol.commands import (
    Acquire,
    ActivateShard,
    AddBlobs,
    AppendJournal,
    Applied,
    Cancel,
    ChangeValue,
    Claim,
    CloseSession,
    Command,
    Done,
    ExpireDeclarations,
    Finish,
    IdempotentCommand,
    MakeReady,
    OpenSession,
    OpenVote,
    PurgeTasks,
    RaiseLevel,
    Reconcile,
    RecordOwners,
    RejectCheckpoint,
    Release,
    ReportBlobs,
    ReportStop,
    ResetBreaker,
    ResolveConflict,
    RestoreCheckpoint,
    RetryTask,
    SaveCheckpoint,
    SendSignal,
    SetLimits,
    SetSchedule,
    Submit,
    TransferNamespace,
    UpdateSession,
    WithdrawClaim,
    reject,
)
from quorate.consensus.protocol.commands.resources import Pause, Resume, SetNamespace, SetPriority
from quorate.conversion.blobs import REFERENCE_MARKER

MALFORMED = reject("malformed")
"""The rejection of a command that cannot be decoded.

It omits the decoder's error message, because rejections are replicated state and that message can differ between
library versions.
"""


def set_limits(store: Store, command: SetLimits) -> Applied:
    store.limits.put("", command.limits)
    store.bounds = command.limits
    trim_history(store.now.history, command.limits.history_bytes)
    store.timers.expect(0)  # A lower `tombstone_bytes` makes tombstones expire earlier.
    return Done()


def raise_level(store: Store, command: RaiseLevel) -> Applied:
    store.now.level = max(store.now.level, command.to)
    return Done([str(store.now.level)])


ROUTINE = frozenset({Submit, Claim, Finish, AppendJournal, ChangeValue, Acquire, Release, IdempotentCommand})
"""The frequent commands, which a follower may apply late. All others, such as a purge, reach every peer at once."""


def apply_command(store: Store, data: bytes) -> Applied:
    """Decode and apply a command."""
    command = read_command(data)
    if command is None:
        return MALFORMED
    if REFERENCE_MARKER not in data:
        return _apply(store, command)
    used = blobs.blobs_in(command)
    outcome = blobs.check_registered(store, used) or _apply(store, command)
    if isinstance(outcome, Done):
        blobs.use_uploads(store, used)
    return outcome


def _apply(store: Store, command: Command) -> Applied:
    store.is_routine &= type(command) in ROUTINE
    rejection = check_owned(store, _namespaces_created_in(command)) if store.shard.records else None
    return rejection or APPLY[type(command)](store, command)


def _namespaces_created_in(command: Command) -> tuple[str, ...]:
    """Return the namespace in which a command can create data, if any.

    Tasks, keys and barrier arrivals are checked where they are validated, because handlers can also stage them.
    """
    match command:
        case Acquire() | OpenVote() | SetSchedule():
            return (command.namespace,)
        case SetNamespace():
            return (command.name,)
        case Pause(kind="namespace" | "queue"):
            return (command.name.partition("/")[0],)
        case _:
            return ()


def _activate_shard(store: Store, command: ActivateShard) -> Applied:
    result = shards.activate(store, command)
    schedules.declare_withheld(store)
    return result


def _record_owners(store: Store, command: RecordOwners) -> Applied:
    result = shards.record_owners(store, command)
    schedules.declare_withheld(store)
    return result


def _apply_idempotent(store: Store, wrapper: IdempotentCommand) -> Applied:
    def inner(data: bytes) -> Applied:
        command = read_command(data)
        return MALFORMED if command is None or isinstance(command, IdempotentCommand) else _apply(store, command)

    return apply_once(store, wrapper, inner)


APPLY: dict[type, Callable[[Store, Any], Applied]] = {
    Submit: submit.submit,
    Claim: claims.claim,
    WithdrawClaim: claims.withdraw,
    Finish: attempts.finish,
    ReportStop: report_stop,
    Cancel: attempts.cancel,
    MakeReady: attempts.make_ready,
    RetryTask: submit.retry,
    AppendJournal: journal_appends.append,
    SendSignal: workflows.send_signal,
    OpenSession: leases.open_session,
    UpdateSession: leases.update,
    CloseSession: leases.close,
    AddBlobs: blobs.add,
    ReportBlobs: blobs.report,
    SetLimits: set_limits,
    RaiseLevel: raise_level,
    IdempotentCommand: _apply_idempotent,
    **schedules.APPLY,
    ExpireDeclarations: schedules.expire,
    ResetBreaker: breakers.reset,
    ChangeValue: kv.change,
    SaveCheckpoint: checkpoints.save,
    RejectCheckpoint: checkpoints.reject_checkpoint,
    RestoreCheckpoint: checkpoints.restore_from,
    SetNamespace: set_namespace,
    Pause: pause,
    Resume: resume,
    SetPriority: set_priority,
    **configs.APPLY,
    **locks.APPLY,
    **barriers.APPLY,
    **votes.APPLY,
    **join_tokens.APPLY,
    **rollouts.APPLY,
    PurgeTasks: purge,
    Reconcile: reconcile,
    ResolveConflict: resolve,
    ActivateShard: _activate_shard,
    TransferNamespace: shards.transfer,
    RecordOwners: _record_owners,
}
