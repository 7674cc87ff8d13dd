"""Failpoints: named places at which the simulator can crash a peer.

Invariant: every failpoint is listed here and triggered by `Failpoints.hit`. In production the call does nothing.
"""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Protocol


class Failpoints(Protocol):
    def hit(self, point: str, /) -> object:
        """Report that execution has reached a failpoint. The simulator may crash the peer here."""


class NoFailpoints:
    """The production implementation, which ignores failpoints."""

    hit = staticmethod(id)  # A built-in function without effects costs a third of an empty method.


NO_FAILPOINTS = NoFailpoints()

FAILPOINTS: Mapping[str, str] = MappingProxyType(
    {
        # startup
        "recover.replay": "the data directory is read, but the new incarnation is not written",
        "recover.restore": "the snapshot is verified but not restored",
        "identity.save": "a change to the identity file is not yet written",
        "bootstrap.agree": "all peers agree on the disk IDs, but none has stored them",
        "bootstrap.join": "the bootstrap ID is known but not stored",
        # write-ahead log
        "wal.append": "a new entry exists only in memory",
        "wal.truncate": "conflicting entries are still in the WAL",
        "wal.reset": "a snapshot replaces the log, but the WAL has the old entries",
        "wal.rotate": "a segment is full and the next one has no header",
        "wal.preallocate": "the next segment is about to be preallocated",
        "wal.trim": "old segments are about to be deleted",
        "term.save": "a new term is about to be recorded",
        "vote.save": "a vote is about to be recorded",
        "flush.submit": "a batch is complete but not submitted to the disk",
        "flush.done": "a batch is durable, but its held messages are unsent",
        "flush.release": "only some of a batch's held messages are sent",
        # taking snapshots
        "snapshot.begin": "a snapshot has started, but nothing is written",
        "snapshot.chunk": "a snapshot is partly written",
        "snapshot.rename": "a snapshot is written but not renamed",
        "snapshot.taken": "a snapshot is durable, but the log is not compacted",
        "snapshot.drop": "an older snapshot is about to be deleted",
        "compaction.trim": "entries covered by a snapshot are about to be dropped",
        # installing snapshots
        "install.receive": "a chunk of the leader's snapshot is about to be written",
        "install.rename": "the leader's snapshot is restored but not renamed",
        "install.begin": "the leader's snapshot is written but not restored",
        "install.feed": "the new state is partly restored",
        "install.finish": "the new state is restored but not in use",
        "install.done": "the new state is in use, but the log reset is not flushed",
        # elections
        "term.adopt": "a higher term is known but not adopted",
        "vote.request": "the candidate has voted for itself but sent no requests",
        "vote.grant": "a vote is granted but neither flushed nor sent",
        "vote.count": "a vote is received but not counted",
        "lead.begin": "the peer is elected but has not announced it",
        "lead.end": "leadership is lost, but queued operations are not rejected",
        "transfer.begin": "a successor is chosen but not notified",
        "transfer.send": "the successor has caught up, but TimeoutNow is unsent",
        "transfer.receive": "TimeoutNow is received, but the election has not started",
        # replication
        "send.append": "possibly unflushed entries are about to be sent",
        "send.ack": "entries are flushed but not acknowledged",
        "send.reject": "an append does not match, but the rejection is unsent",
        "send.snapshot_chunk": "a snapshot chunk is about to be sent",
        "commit.advance": "the commit index has advanced, but role changes are not stored",
        "member.promote": "a learner has caught up but is not promoted",
        "member.change": "a membership change is accepted but not appended",
        "read.confirm": "a read index is confirmed, but the reads are unanswered",
        # state machine
        "apply.before": "an entry is committed but not applied",
        "apply.after": "an entry is applied and the next one has not started",
        "apply.history": "finished tasks are not yet in the history",
        "batch.reply": "a local operation is applied but not answered",
        # proposals
        "lead.stamp": "the leader has not proposed its first timestamped entry",
        "batch.accept": "operations have reached the leader but are not queued",
        "batch.propose": "a batch is built but not appended",
        "batch.reject": "operations are about to be returned to their proposer",
        "op.send": "operations are about to be forwarded to the leader",
        # task execution
        "session.renew": "the session is about to be opened or renewed",
        "session.lost": "the lease is lost, but the handlers are not notified",
        "claim.propose": "tasks are chosen, but the claim is not proposed",
        "claim.grant": "a claim is applied, but the attempt has not started",
        "work.start": "an attempt is about to be passed to a worker",
        "work.done": "a handler's outcome exists only in memory",
        "work.finish": "a completion is about to be proposed",
        # coordination
        "keepalive.send": "client keepalives are received but not sent to the leader",
        "keepalive.accept": "the leader has received a keepalive but not confirmed its leadership",
        "lease.expire": "the leader has decided to expire a session but not appended the entry",
        "waiter.wake": "a wait has ended, but the local waiter is not notified",
        # minority partitions
        "outbox.write": "an outbox entry is about to be written",
        "outbox.delivered": "an outbox entry is delivered but still marked as waiting",
        "offline.write": "an offline result exists only in memory",
        "offline.durable": "an offline result is durable but not reported",
        "offline.upload": "offline results are about to be proposed",
        "offline.uploaded": "an upload is answered, but its progress is not recorded",
        "offline.delete": "a partition episode is uploaded but still on disk",
        # history and divergence
        "backfill.request": "missing history rows are about to be requested",
        "backfill.write": "fetched history rows are not yet written",
        "backfill.rewrite": "history rows are about to be rewritten from tombstones",
        "divergence.verdict": "state hashes have arrived, but are not compared yet",
    }
)
"""Each failpoint, with the state that a crash there leaves behind."""
