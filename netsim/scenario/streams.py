"""Fixed labels that seed the random streams of some profiles, generators, operations and faults.

A stream is normally seeded with the name of the thing that uses it. Regression tests and mutants depend on what
specific seeds generate, so these tables decouple the seed from the name. Users never see the labels. Do not change
them, and add an entry whenever you rename something that seeds a stream.

An operation's key is also part of its stream label, so renaming a key that a generator produces changes the run.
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
    "dynamic_groups": "families",
    "group_actions": "persons",
    "kv": "values",
    "purges": "forgetting",
    "double_barriers": "doors",
    "rate_limits": "paces",
}
OPERATION_STREAMS = {
    "get": "look",
    "subscribe": "follow",
    "set_schedule": "recur",
    "delete_schedule": "stop_recurring",
    "pause_schedule": "pause_recurring",
    "resume_schedule": "resume_recurring",
    "set_namespace": "tenant",
    "add_items": "fill_bag",
    "kv_put": "keep",
    "kv_get": "recall",
    "purge": "forget",
    "submit_outbox": "put",
    "acquire": "hold",
    "vote": "ballot",
    "rate_limit": "pace",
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
    "wal.trim", "lead.begin", "lead.end", "lead.stamp", "outbox.write", "outbox.delivered", "keepalive.propose",
    "member.promote", "member.change", "op.send", "read.confirm", "recover.replay", "recover.restore", "send.ack",
    "send.append", "send.reject", "send.snapshot_chunk", "session.lost", "session.renew", "snapshot.begin",
    "snapshot.chunk", "snapshot.drop", "snapshot.rename", "snapshot.taken", "term.adopt", "term.save", "waiter.wake",
    "vote.request", "vote.count", "vote.grant", "vote.save", "work.done", "work.finish", "work.start",
)  # fmt: skip
"""All failpoints, in the order in which seeds select them. Rename entries in place, and append new ones."""
