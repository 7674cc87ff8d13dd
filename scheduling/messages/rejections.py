"""English messages for the rejections that the state machine returns.

A code has the form `reason` or `reason.variant`. Clients see only the reason.
"""

from collections.abc import Mapping
from typing import Final

MESSAGES: Final[Mapping[str, str]] = {
    "acknowledged": "this operation is a late duplicate; the peer that proposed it no longer awaits its result",
    "already_ended.checkpoint": "cannot restore a checkpoint of task {task}, which has already succeeded",
    "already_ended.task": "task {task} has already ended with state {state}",
    "already_started": "task {task} was not cancelled because it has already started; its state is {state}",
    "already_held": "this owner already holds or waits for {name!r}; remove it from the request",
    "already_retried": "task {task} was already retried, and now has the state {state}",
    "already_settled": "conflict {conflict} is already resolved with outcome {outcome}",
    "already_voted": "{voter!r} has already voted {choice}",
    "arrival_superseded": (
        "party {party!r} has arrived again since this request; concurrent parties need distinct names"
    ),
    "arrived_twice": "a running task attempt can arrive at barrier {name!r} only once",
    "blobs_full": (
        "a large value of {size} bytes would exceed the cluster's limit of {limit} (`limits.blob_bytes`); purge "
        "finished tasks or raise the limit"
    ),
    "call_of_workflow": (
        "cannot retry the call {task} alone, because its workflow {workflow} has received the error and may have acted "
        "on it; retry that workflow if it has failed"
    ),
    "children_running": "cannot retry workflow {task} until the calls that it has left have stopped; retry later",
    "dependency_lost": (
        "cannot retry task {task} because its dependency {dependency} is no longer retained; submit a new task"
    ),
    "superseded_task": "cannot retry the debounced task {task} because a newer task has the same unique key",
    "cannot_upgrade": (
        "cannot upgrade the shared lock {name!r} to exclusive, because that could deadlock; release it first"
    ),
    "checkpoint_too_large": "the checkpoint is {size} bytes, but the limit is {limit}",
    "checksum": "the checkpoint does not match its checksum; save it again",
    "conflict": "schedule {schedule} changed during the request; retry the request",
    "cross_shard": (
        "namespace {namespace!r} is in shard {owner!r}, but the operation belongs to shard {shard!r}; one session or "
        "atomic operation cannot span shards"
    ),
    "cycle": "the dependencies form a cycle: {cycle}",
    "deadlock": "waiting would cause a deadlock: {cycle}",
    "decided.occurrence": "the occurrence is outdated; the next occurrence of {schedule} is at {next_ms} (Unix ms)",
    "decided.vote": "vote {name!r} is already closed with the result {state}",
    "declared_in_code": (
        "schedule {schedule} is declared in the code of {owner!r}; change it in the code, or pause it instead"
    ),
    "delayed.children": "a workflow can have at most {limit} unfinished children",
    "delayed.signal": "the journal of workflow {task} has no room for another signal",
    "delayed.unfinished": "task {task} cannot run again before its earlier run has ended",
    "duplicate_id.task": "task {task} already exists",
    "exists": "a different vote named {name!r} already exists (state: {state}); use another name",
    "gap": "cannot resume uploading task results at position {first}: the cluster has only the first {received}",
    "held": "{kind} {name!r} is held by {holders}",
    "held.delayed": "{kind} {name!r} is not available yet because of a lock delay or earlier waiters",
    "impossible.key_reused": (
        "cannot use the minority partition's result because its idempotency key belongs to a different task"
    ),
    "impossible.merge": "cannot merge the results unless the task succeeded on both sides of the network partition",
    "impossible.no_compensation": (
        "the task has no compensation handler; undo its duplicate run manually, then choose the resolution `cluster`"
    ),
    "impossible.no_merge_handler": (
        "the task has no merge handler; keep the majority's result (`cluster`) or the minority partition's (`island`)"
    ),
    "impossible.purged": "cannot use the minority partition's result because the task was purged",
    "impossible.replace": "the minority partition's result cannot replace the cluster's result",
    "in_progress": "task {task} is already resolving this conflict; cancel it to choose another resolution",
    "inactive_config": "config {name!r} is not active; activate it or use another",
    "join_token_exhausted": "the join token has reached its use limit; create a new one",
    "join_token_exists": "a join token named {name!r} already exists",
    "join_token_expired": "the join token has expired; create a new one",
    "journal_full": (
        "the journal of workflow {task} is full; raise limits.journal_entries or limits.journal_bytes, or let the "
        "workflow call quorate.restart"
    ),
    "key_reused": "the idempotency key was already used for a different request; use a new key",
    "key_reused.retry": "cannot retry the task because its idempotency key {key!r} now belongs to another task",
    "key_reused.task": "idempotency key {key!r} was already used for task {task} with a different body; use a new key",
    "limit_mismatch": "{kind} {name!r} is in use with a limit of {actual}, not {requested}",
    "malformed.child_key": "the child of a workflow cannot have an idempotency key or a unique key",
    "malformed.config_name": "a config name must have 1 to {limit} characters",
    "malformed.drain": "only a peer can be drained",
    "malformed.duplicate_names": "each lock name may appear only once",
    "malformed.duplicate_voters": "each voter may appear only once",
    "malformed.effects_without_result": "a handler's staged side effects can be committed only if its attempt succeeds",
    "malformed.history_record": "the supplied history record is not a valid record of task {task}",
    "malformed.hold_limit": "a lock with a hold time limit cannot be acquired together with other locks",
    "malformed.namespace_name": "the namespace name must not be empty",
    "malformed.occurrence_order": "the times of a scheduled run must satisfy due_ms <= fires_ms < next_ms",
    "malformed.offline_outcome": (
        "a task outcome from a minority partition must be either one error or one result with its side effects"
    ),
    "malformed.offline_task": (
        "the task ID of a result from a minority partition does not match the task that was uploaded with it"
    ),
    "malformed.outcome_count": "an attempt must have exactly one outcome, got {count}",
    "malformed.pause_name": (
        "name the namespace, queue, handler or peer to pause; omit the name only when pausing the whole cluster"
    ),
    "malformed.quorum": "the quorum of {quorum} exceeds the total of {total} votes",
    "malformed.rollout_peers": (
        "a {kind} rollout cannot be limited to peers, because it applies before a task has a peer"
    ),
    "malformed.same_variants": "the old and new variants must differ, but both are {variant!r}",
    "malformed.ignored": "a write that reports ignored children cannot have tasks or side effects",
    "malformed.wanted_signal": "a write that loads signals cannot record anything else",
    "malformed.signal": "a submission with a signal needs a unique key, and cannot be debounced or have dependencies",
    "malformed.staged_signal": "a submission with a signal cannot be staged in a batch",
    "namespace_closed": "namespace {namespace!r} is closed and accepts no submissions",
    "namespace_not_empty": ("cannot move namespace {namespace!r}, because it holds {kind}"),
    "no_session.client": "session {session} does not exist or has expired; open a new session",
    "no_session.peer": "peer {peer} has no open session for its process with restart counter {incarnation}",
    "not_a_number": "cannot increment {key!r} because its value is not an integer",
    "not_a_workflow": "task {task} runs the handler {handler}, which is not a workflow",
    "needs_choice": "workflow {task} needs your choice to retry it from the {choice}",
    "needs_choice.expired": "the journal of the child workflow {task} has expired, so repeating it needs your choice",
    "not_ended": "task {task} has not ended; only a failed task can be retried",
    "not_failed": "task {task} has state {state}; only a failed task can be retried",
    "not_found.barrier": "barrier {name!r} has no waiting parties",
    "not_found.breaker": "no circuit breaker is configured for {kind} {name!r}",
    "not_found.config": "config {name!r} does not exist",
    "not_found.conflict": "conflict {conflict} does not exist or has expired",
    "not_found.purged": "task {task} was purged",
    "not_found.rollout": "rollout {name!r} does not exist",
    "not_found.schedule": "schedule {name!r} does not exist in namespace {namespace!r}",
    "not_found.task": "task {task} does not exist",
    "not_found.vote": "vote {name!r} does not exist or has expired",
    "not_held.fence": "{kind} {name!r} is not held with fencing token {fence}",
    "not_held.lock": "{kind} {name!r} is not held",
    "not_held.owner": "{kind} {name!r} is not held by this owner with fencing token {fence}",
    "not_held.revoked": "an operator has revoked {kind} {name!r} from this owner; stop using it and release it",
    "not_held.task": "cannot make task {task} ready because it is not on hold; its state is {state}",
    "not_inside": (
        "party {party!r} has not entered barrier {name!r}; only a barrier with style `double` can be left after it "
        "passes"
    ),
    "not_paused": "{target} is not paused",
    "not_sharded": ("this cluster has no shards"),
    "occupied": "double barrier {name!r} is in use: {count} parties have not left yet",
    "out_of_range": "incrementing {key!r} would give {value}, which JSON cannot represent exactly",
    "overlaps": "task {task} of schedule {schedule} has not finished; use force to start another run anyway",
    "overlaps.live": "schedule {schedule} has reached the limit of {limit} unfinished tasks",
    "overlaps.queued": "schedule {schedule} has reached the limit of {limit} queued runs",
    "peer_exists": "peer ID {peer!r} is already in use; choose another",
    "quota": (
        "namespace {namespace!r} has {live} live tasks, and {count} more would exceed its quota of {limit}; retry later"
    ),
    "quota.blobs": (
        "namespace {namespace!r} stores {used} bytes of large values, and {size} more would exceed its quota of "
        "{limit}; purge finished tasks or raise the quota"
    ),
    "quota_burst": "{count} tasks exceed the burst limit of {limit} in namespace {namespace!r}; submit fewer at a time",
    "quota_burst.live": (
        "{count} tasks exceed the quota of {limit} live tasks in namespace {namespace!r}; submit fewer at a time"
    ),
    "quota_burst.signals": "{count} signals for one workflow exceed the limits of a journal; send fewer at a time",
    "quota_rate": "namespace {namespace!r} is limited to {rate} tasks per second; retry later",
    "reentrancy_limit": "this owner has already acquired {name!r} {limit} times, which is the limit",
    "request_pending": "{owner} already has a request for {name!r}; release or withdraw it first",
    "rollout_exists.kind": "only one {kind} rollout can exist at a time; delete {name!r} first",
    "rollout_exists.name": "the name {name!r} is already used by a {kind} rollout",
    "session_closing": "session {session} has {state} and its locks are still being released; retry shortly",
    "settings_mismatch": (
        "{name!r} was created with {setting} {expected}, not {actual}; all parties must use the same settings"
    ),
    "stale_config": "config {name!r} changed during the request; retry the request",
    "stale_fence": "fencing token {fence} is stale: it does not belong to a running attempt of task {task}",
    "overloaded.staging": "the tasks that an earlier attempt of task {task} has staged are not settled yet",
    "stale_lookup": "task history changed during the request; retry the request",
    "superseded": "peer {peer} has restarted since it sent this request (restart counter {incarnation}, now {current})",
    "too_deep": "workflows can be nested at most {limit} deep",
    "too_early": "the occurrence at {fires_ms} is not due yet; the time is {now_ms} (Unix ms)",
    "too_many_arrivals": "the limit of {limit} barrier arrivals is reached; retry later",
    "too_many_barriers": "the limit of {limit} barriers is reached; retry later",
    "too_many_bytes": (
        "the request would exceed the cluster's limit of {limit} bytes of task data; retry later or raise "
        "limits.live_bytes"
    ),
    "too_many_bytes.checkpoints": (
        "a checkpoint of {size} bytes would exceed the limit of {limit} bytes for all checkpoints"
    ),
    "too_many_bytes.kv": (
        "{size} more bytes would exceed the key-value store's limit of {limit} bytes; delete unused keys"
    ),
    "too_many_bytes.workflows": (
        "new workflows are refused while more than half of limits.live_bytes ({limit}) or limits.live_tasks ({tasks}) "
        "is used, so that the started ones can finish; retry later"
    ),
    "too_many_configs": "the limit of {limit} configs is reached; delete unused configs",
    "too_many_conflicts": (
        "conflict storage is full (at most {limit} open conflicts); resolve some to continue the upload"
    ),
    "too_many_episodes": (
        "results from {limit} network partitions are still being reconciled, which is the limit; resolve open conflicts"
    ),
    "too_many_handlers": "the peer's handlers would exceed the cluster's limit of {limit} handler names",
    "too_many_held": "an attempt can use at most {limit} locks and barriers at once",
    "too_many_join_tokens": "the limit of {limit} join tokens is reached; revoke unused tokens",
    "too_many_locks": "the limit of {locks} locks or {tickets} holders and waiters is reached; retry later",
    "too_many_namespaces": "the limit of {limit} configured namespaces is reached; reset unused ones to their defaults",
    "too_many_namespaces.shards": "the cluster has had too many shards (limit: {limit})",
    "too_many_namespaces.transfers": ("cannot record the owners of more than {limit} namespaces"),
    "too_many_pauses": (
        "at most {limit} namespaces, queues, handlers and peers can be paused at once; resume some first"
    ),
    "too_many_permits": "cannot acquire {count} permits when the limit is {limit}",
    "too_many_proposers": "the cluster already tracks proposals from {limit} peers and cannot accept them from another",
    "too_many_queues": "a namespace can set weights for at most {limit} queues, but {count} were given",
    "too_many_rollouts": "the limit of {limit} rollouts is reached; delete finished rollouts",
    "too_many_schedules": "the limit of {limit} schedules is reached; delete unused schedules",
    "too_many_sessions.client": "the limit of {limit} client sessions is reached; close unused sessions",
    "too_many_sessions.peer": "the limit of {limit} peer sessions is reached",
    "too_many_signals": (
        "the journal of workflow {task} has no room for another signal; retry later, or let the workflow call "
        "quorate.restart"
    ),
    "too_many_tasks": "{count} more tasks would exceed the limit of {limit} live tasks; retry later",
    "too_many_throttles": (
        "{count} more throttles would exceed the limit of {limit}; use fewer keys or shorter rate windows"
    ),
    "too_many_values": "namespace {namespace!r} would exceed the limit of {limit} keys; delete unused keys",
    "too_many_votes": "the limit of {limit} votes is reached; retry later",
    "too_many_waiting": "{name!r} has reached the limit of {limit} waiters; retry later",
    "unique_key_taken": (
        "task {task} cannot run because the unfinished task {holder} has the same unique key and depends on it; "
        "cancel that task first"
    ),
    "unknown_blob": "the large value {blob} does not exist or has expired; upload it again",
    "unknown_checkpoint": "task {task} has no checkpoint {number} (available: [{available}])",
    "unknown_config": "config {name!r} does not exist; create it with `quorate config set`",
    "unknown_dependency": "dependency {task} does not exist",
    "unknown_join_token": (
        "the join token is unknown or was revoked; create one with `quorate member join-token create`"
    ),
    "unknown_voter": "{voter!r} is not a voter in vote {name!r}",
    "value_too_large": "the value of {key!r} in namespace {namespace!r} is {size} bytes, but the limit is {limit}",
    "version_mismatch": (
        "key {key!r} in namespace {namespace!r} has version {actual}, expected {expected} (0 means that the key does "
        "not exist)"
    ),
    "version_mismatch.config": "config {name!r} has version {actual}, expected {expected}",
    "window": "operation {number} is {limit} or more ahead of the peer's oldest pending operation; retry later",
    "wrong_shard.group": "another Raft group serves shard {shard!r}; see `quorate docs operations/sharding`",
    "wrong_shard.new": ("the new default shard {shard!r} has not yet reached all other shards; retry shortly"),
}
