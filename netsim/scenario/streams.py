"""Fixed labels that seed the random streams of some profiles, generators, operations and faults.

A stream is normally seeded with the name of the thing that uses it. Regression tests and mutants depend on what
specific seeds generate, so these tables decouple the seed from the name. Users never see the labels. Do not change
them, and add an entry whenever you rename something that seeds a stream.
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
