"""The table that maps each command type to the function that applies it.

Invariant: every command is either applied or rejected, and a rejected command changes nothing. A function therefore
raises `Rejection` only before its first change. It returns None if the command has no result.
"""

from collections.abc import Callable
from typing import Any

from quorate.consensus.fsm.coordination import barriers, locks, sessions, votes
from quorate.consensus.fsm.history import archive, purge, retention
from quorate.consensus.fsm.idempotency import apply_once
from quorate.consensus.fsm.reconciliation.conflict_policies import resolve
from quorate.consensus.fsm.reconciliation.upload import reconcile
from quorate.consensus.fsm.resources import blobs, breakers, configs, join_tokens, kv, rollouts, shards
from quorate.consensus.fsm.resources.namespaces import set_namespace
from quorate.consensus.fsm.resources.pauses import pause, resume
from quorate.consensus.fsm.store.ownership import check_owned
from quorate.consensus.fsm.store.store import Store
from quorate.consensus.fsm.tasks import (
    attempts,
    checkpoints,
    claims,
    journal_appends,
    leases,
    releases,
    retries,
    schedules,
    staging,
    submit,
)
from quorate.consensus.fsm.workflows import signals
from quorate.consensus.protocol import commands
from quorate.consensus.protocol.commands import (
    Acquire,
    AppendJournal,
    Applied,
    ChangeValue,
    Claim,
    Command,
    Done,
    Finish,
    IdempotentCommand,
    Op,
    OpenVote,
    RaiseLevel,
    Rejection,
    Release,
    SetLimits,
    SetSchedule,
    Submit,
)
from quorate.consensus.protocol.commands.resources import Pause, SetNamespace
from quorate.conversion.blobs import REFERENCE_MARKER
from quorate.conversion.plain import has_marker


def set_limits(store: Store, command: SetLimits) -> None:
    """Replace the cluster-wide limits, and expire the rows of the history that no longer fit."""
    # Rows that have expired under the old limits must not reappear if the new limits are higher.
    retention.record_floor(store)
    store.limits.put(command.limits)
    store.bounds = command.limits  # This is a direct reference to the only record of the `limits` table.
    retention.enforce_limits(store)
    # Lower limits make tombstones and the history expire earlier, so have housekeeping check the timers at once.
    store.timers.expect(0)


def apply_op(store: Store, op: Op, command: Command) -> Applied:
    """Apply the decoded command of an operation, and return its result or its rejection."""
    if store.peer_failures.losses.records:
        # Another peer has failed recently, and this operation shows that its proposer has not failed with it.
        leases.record_peer_activity(store, op.peer, op.incarnation)
    try:
        # An encoded command without this marker cannot refer to a blob, so it skips the slower search for references.
        if has_marker(op.command, REFERENCE_MARKER):
            return _apply_with_blobs(store, command)
        return _apply(store, command)
    except Rejection as rejection:
        return rejection.outcome


def _apply_with_blobs(store: Store, command: Command) -> Done:
    """Apply a command that may refer to blobs, or reject it if one of them is not registered.

    An upload keeps its blob from being deleted while the command that uses it is on its way. Once the command has
    succeeded, that protection ends, and the blob is kept only for as long as a record refers to it.
    """
    used = blobs.blobs_in(command)
    blobs.check_registered(store, used)
    result = _apply(store, command)
    blobs.use_uploads(store, used)
    return result


def raise_level(store: Store, command: RaiseLevel) -> Done:
    """Raise the cluster's feature level, which never falls, and return the level that it now has."""
    store.now.level = max(store.now.level, command.to)
    return Done([str(store.now.level)])


def start_erasure(store: Store, _command: commands.StartErasure) -> None:
    """Ask every peer to delete from its disk what was purged before this log entry."""
    store.now.erasure_index = store.now.index
    store.now.erased_disks = {}
    blobs.hasten_uploads(store)


def report_erasure(store: Store, command: commands.ReportErasure) -> None:
    """Record that a peer has completed the latest erasure, and forget the peers that have left the cluster."""
    # A report on an earlier erasure is ignored. The index 0 means that no erasure has ever started.
    if command.index and command.index == store.now.erasure_index:
        disks = store.now.erased_disks | {command.peer: command.disk}
        store.now.erased_disks = {peer: disk for peer, disk in sorted(disks.items()) if peer in command.members}


DONE = Done()
ROUTINE = frozenset({Submit, Claim, Finish, AppendJournal, ChangeValue, Acquire, Release, IdempotentCommand})
"""The frequent commands, which a follower may apply late. All others, such as a purge, reach every peer at once."""
CHANGES_OWNERS = frozenset({commands.ActivateShard, commands.RecordOwners})


def _apply(store: Store, command: Command) -> Done:
    """Apply a command with its function from `APPLY`, or raise `Rejection`."""
    kind = type(command)
    if kind not in ROUTINE:
        # A follower may apply only the frequent commands late, so the leader announces this entry's commit at once.
        store.is_routine = False
    if store.shard.records:  # This Raft group is a shard, which may create data only in the namespaces that it owns.
        check_owned(store, _namespaces_created_in(command))
    result = APPLY[kind](store, command)
    if kind in CHANGES_OWNERS:
        # This shard may have gained namespaces, whose declared schedules it could not create before.
        releases.settle(store)
    return result or DONE


def _namespaces_created_in(command: Command) -> tuple[str, ...]:
    """Return the namespace in which a command can create data, if any, so that `check_owned` can verify its shard.

    Commands for tasks, keys and barrier arrivals are omitted. Their own validation calls `check_owned`, because
    handlers can also stage them.
    """
    match command:
        case Acquire() | OpenVote() | SetSchedule():
            return (command.namespace,)
        case SetNamespace():
            return (command.name,)
        case Pause(kind="namespace" | "queue"):
            # A pause names a queue as "namespace/queue".
            return (command.name.partition("/")[0],)
        case _:
            return ()


APPLY: dict[type, Callable[[Store, Any], Done | None]] = {
    commands.Submit: submit.submit,
    commands.Claim: claims.claim,
    commands.WithdrawClaim: claims.withdraw,
    commands.Finish: attempts.finish,
    commands.StageBatch: staging.stage_batch,
    commands.Cancel: attempts.cancel,
    commands.MakeReady: attempts.make_ready,
    commands.RetryTask: retries.retry,
    commands.RestoreArchive: archive.restore,
    commands.PurgeTasks: purge.purge,
    commands.PurgeRecords: purge.purge_records,
    commands.SetPriority: attempts.set_priority,
    commands.AppendJournal: journal_appends.append,
    commands.SendSignal: signals.send_signal,
    commands.SaveCheckpoint: checkpoints.save,
    commands.RejectCheckpoint: checkpoints.reject_checkpoint,
    commands.RestoreCheckpoint: checkpoints.restore_from,
    commands.OpenSession: leases.open_session,
    commands.UpdateSession: leases.update,
    commands.CloseSession: leases.close,
    commands.ForgetPeer: leases.forget,
    commands.ReportStop: leases.report_stop,
    commands.SetSchedule: schedules.set_schedule,
    commands.DeleteSchedule: schedules.drop_schedule,
    commands.PauseSchedule: schedules.pause_schedule,
    commands.ResumeSchedule: schedules.resume_schedule,
    commands.FireSchedule: schedules.fire,
    commands.TriggerSchedule: schedules.trigger,
    commands.ExpireDeclarations: releases.expire,
    commands.OpenClientSession: sessions.open_session,
    commands.RenewClientSessions: sessions.renew_sessions,
    commands.CloseClientSession: sessions.close_session,
    commands.Acquire: locks.acquire,
    commands.Release: locks.release,
    commands.Withdraw: locks.withdraw,
    commands.Proclaim: locks.proclaim,
    commands.ForceRelease: locks.force_release,
    commands.Arrive: barriers.arrive,
    commands.Depart: barriers.depart,
    commands.ResolveBarrier: barriers.force_end,
    commands.OpenVote: votes.open_vote,
    commands.CastVote: votes.cast,
    commands.CloseVote: votes.close,
    commands.ChangeValue: kv.change,
    commands.AddBlobs: blobs.add,
    commands.ReportBlobs: blobs.report,
    commands.PutConfig: configs.put,
    commands.DeleteConfig: configs.drop,
    commands.SetNamespace: set_namespace,
    commands.Pause: pause,
    commands.Resume: resume,
    commands.ResetBreaker: breakers.reset,
    commands.SetRollout: rollouts.set_rollout,
    commands.FinishRollout: rollouts.finish_rollout,
    commands.DeleteRollout: rollouts.drop,
    commands.CreateJoinToken: join_tokens.create,
    commands.RevokeJoinToken: join_tokens.revoke,
    commands.Join: join_tokens.join,
    commands.Reconcile: reconcile,
    commands.ResolveConflict: resolve,
    commands.ActivateShard: shards.activate,
    commands.TransferNamespace: shards.transfer,
    commands.RecordOwners: shards.record_owners,
    commands.SetLimits: set_limits,
    commands.RaiseLevel: raise_level,
    commands.StartErasure: start_erasure,
    commands.ReportErasure: report_erasure,
    commands.IdempotentCommand: lambda store, wrapper: apply_once(store, wrapper, _apply),
}
