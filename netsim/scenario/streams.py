"""Fixed labels that seed the simulator's random number generators.

Each profile, workload, operation and fault has its own generator, which is normally seeded with its name. Renaming it
would therefore change what a seed produces, and regression and mutation tests depend on specific seeds. These tables
map current names to fixed labels, which users never see. Do not change the labels, and add one whenever you rename
something that seeds a generator.

An operation's key is also part of its seed, so renaming the keys that a workload produces changes the run.
"""

PROFILE_STREAMS = {
    "stale-frames": "leftovers",
    "single": "alone",
    "history-backfill": "forgotten",
    "transfer": "handover",
    "unhealthy-leaders": "unfit-leaders",
    "tight-limits": "narrow",
    "failing-disks": "sick-disks",
    "schedules": "calendar",
    "long-partitions": "long-cuts",
    "coordination": "together",
    "all-faults": "anything",
}
GENERATOR_STREAMS = {
    "outbox": "letters",
    "kv": "values",
    "purges": "forgetting",
    "double_barriers": "doors",
}
OPERATION_STREAMS = {
    "get": "look",
    "subscribe": "follow",
    "set_schedule": "recur",
    "delete_schedule": "stop_recurring",
    "pause_schedule": "pause_recurring",
    "resume_schedule": "resume_recurring",
    "set_namespace": "tenant",
    "kv_put": "keep",
    "kv_get": "recall",
    "purge": "forget",
    "submit_outbox": "put",
    "acquire": "hold",
    "vote": "ballot",
    "increment": "count",
}
FAULT_STREAMS = {
    "stale_frames": "leftovers",
    "kill_all": "everybody_kill",
    "power_all": "everybody_power",
    "kill_twice": "twice",
}

FAILPOINT_ORDER = (
    "apply.after", "apply.before", "apply.history", "batch.reply", "batch.reject", "batch.propose", "batch.accept",
    "offline.delete", "claim.propose", "claim.grant", "commit.advance", "compaction.trim", "offline.uploaded",
    "offline.durable", "offline.write", "offline.upload", "disk.create", "disk.remove", "disk.rename", "disk.sync",
    "disk.write", "divergence.verdict", "flush.done", "flush.release", "flush.submit", "bootstrap.agree",
    "bootstrap.join", "backfill.request", "backfill.write", "backfill.rewrite", "transfer.begin", "transfer.receive",
    "transfer.send", "identity.save", "install.begin", "install.done", "install.feed", "install.finish",
    "install.receive", "install.rename", "wal.append", "wal.truncate", "wal.preallocate", "wal.reset", "wal.rotate",
    "wal.trim", "lead.begin", "lead.end", "lead.stamp", "outbox.write", "outbox.delivered", "keepalive.send",
    "member.promote", "member.change", "op.send", "read.confirm", "recover.replay", "recover.restore", "send.ack",
    "send.append", "send.reject", "send.snapshot_chunk", "session.lost", "session.renew", "snapshot.begin",
    "snapshot.chunk", "snapshot.drop", "snapshot.rename", "snapshot.taken", "term.adopt", "term.save", "waiter.wake",
    "vote.request", "vote.count", "vote.grant", "vote.save", "work.done", "work.finish", "work.start",
    "keepalive.accept", "lease.expire",
)  # fmt: skip
"""All failpoints, in a fixed order so that a given seed always selects the same one.

Do not reorder the list. Append new failpoints at the end.
"""
