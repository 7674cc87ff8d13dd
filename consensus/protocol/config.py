"""The sections of the cluster file that consensus uses. `node/config/model.py` has the others.

Invariant: a key is defined only here. The settings of a component extend or contain the section.
"""

from functools import cached_property
from typing import Annotated

import msgspec
from msgspec import Meta

from quorate.consensus.protocol.ports import MAX_FRAME_BYTES

KIB = 1024
MIB = 1024 * KIB

Identifier = Annotated[
    str, Meta(pattern=r"^[A-Za-z0-9][A-Za-z0-9._-]{0,62}\Z", description="1 to 63 letters, digits, `.`, `_` and `-`")
]
Count = Annotated[int, Meta(ge=1, le=1_000_000_000, description="a whole number from 1 to 1,000,000,000")]
Bytes = Annotated[int, Meta(ge=1 * KIB, le=1 << 40, description="a number of bytes, at least 1024")]
Seconds = Annotated[float, Meta(gt=0, le=86_400, description="seconds, more than 0 and at most 86,400")]
SecondsOrNone = Annotated[float, Meta(ge=0, le=31_536_000, description="seconds, at most 31,536,000; 0 for no limit")]
Milliseconds = Annotated[int, Meta(ge=1, le=60_000, description="a whole number of milliseconds from 1 to 60,000")]


class LeaderConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Conditions for automatic leadership transfer."""

    regions: tuple[Identifier, ...] = ()
    """Preferred regions for the leader, best first. By default, the leader can be in any region."""
    max_fsync_ms: Milliseconds = 100
    """Sustained fsync latency, in milliseconds, at which leadership moves to a healthier peer."""
    max_loop_lag_ms: Milliseconds = 200
    """Sustained event-loop lag, in milliseconds, at which leadership moves to a healthier peer."""
    min_tenure_s: Annotated[float, Meta(ge=5, le=86_400, description="seconds from 5 to 86,400")] = 30.0
    """Minimum seconds that a peer leads before it transfers leadership because of its health or region."""


class LimitsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Size and count limits. For limits on replicated state, the leader's values apply to the whole cluster.

    For the limits on finished tasks, the highest value among the voters applies.
    """

    args_bytes: Bytes = 64 * MIB
    """Maximum size of a task's arguments or of a signal, in bytes."""
    result_bytes: Bytes = 64 * MIB
    """Maximum size of a task's result, in bytes."""
    blob_bytes: Bytes = 16 * 1024 * MIB
    """Maximum total bytes of the values above 64 KiB. If finished tasks hold over half, the oldest are removed."""
    request_bytes: Annotated[
        int,
        Meta(
            ge=KIB,
            le=MAX_FRAME_BYTES // 2,
            description=f"bytes from 1024 to {MAX_FRAME_BYTES // 2:,}",
        ),
    ] = 4 * MIB
    """Maximum size of an HTTP request body, in bytes. Larger requests get status 413."""
    request_tasks: Annotated[int, Meta(ge=1, le=100_000, description="a whole number from 1 to 100,000")] = 10_000
    """Maximum number of tasks in one atomic request. Larger requests get status 413."""
    live_tasks: Count = 1_000_000
    """Maximum number of unfinished tasks. Further submissions get status 429."""
    live_bytes: Bytes = 1024 * MIB
    """Maximum total bytes of unfinished tasks' arguments, labels and constraints, and of recent or awaited results."""
    kv_value_bytes: Bytes = 256 * KIB
    """Maximum size of one JSON value in the key-value store, in bytes."""
    kv_keys: Count = 100_000
    """Maximum number of keys per namespace in the key-value store."""
    kv_total_bytes: Bytes = 256 * MIB
    """Maximum total size of the key-value store, in bytes."""
    checkpoint_bytes: Bytes = 64 * MIB
    """Maximum size of one checkpoint, in bytes."""
    checkpoints_per_task: Annotated[int, Meta(ge=1, le=100, description="a whole number from 1 to 100")] = 3
    """Number of recent checkpoints retained for each task."""
    checkpoint_total_bytes: Bytes = 256 * MIB
    """Maximum total size of all checkpoints, in bytes. Those of finished tasks move to the history."""
    journal_entries: Count = 20_000
    """Number of entries at which a workflow's journal is full. It is then held, and signals get status 429."""
    journal_bytes: Bytes = 16 * MIB
    """Size in bytes at which a workflow's journal is full."""
    poison_limit: Annotated[int, Meta(ge=1, le=1_000, description="a whole number from 1 to 1,000")] = 5
    """Number of peer failures during a task's attempts after which the task is suspected of causing them.

    By default, such a task does not run again until an operator makes it ready.
    """
    history_rows: Count = 1_000_000
    """Maximum number of finished tasks to retain, without failures. A removed task's idempotency key can be reused."""
    history_bytes: Annotated[int, Meta(ge=MIB, le=1 << 46, description="a number of bytes, at least 1,048,576")] = (
        1024 * MIB
    )
    """Maximum disk space of the history on each peer, in bytes, without failures.

    At the limit, the namespace that uses the most loses its oldest tasks.
    """
    history_days: Annotated[float, Meta(gt=0, le=3_650, description="days, more than 0 and at most 3,650")] = 7.0
    """Days for which finished tasks, their journals and idempotency keys are retained."""
    failure_bytes: Annotated[int, Meta(ge=MIB, le=1 << 46, description="a number of bytes, at least 1,048,576")] = (
        4096 * MIB
    )
    """Maximum disk space of the failed tasks on each peer, in bytes, including whatever their retries need.

    At the limit, the namespace that uses the most loses its oldest failures.
    """
    failure_days: Annotated[float, Meta(gt=0, le=3_650, description="days, more than 0 and at most 3,650")] = 30.0
    """Days for which failed tasks can be retried. If `history_days` is longer, it applies instead."""
    task_log_line_bytes: Annotated[int, Meta(ge=128, le=32 * KIB, description="bytes from 128 to 32,768")] = 8 * KIB
    """Maximum size of one line in a task's log, in bytes. It is capped at a tenth of `task_log_attempt_bytes`."""
    task_log_attempt_bytes: Annotated[
        int, Meta(ge=16 * KIB, le=4 * MIB, description="bytes from 16,384 to 4,194,304")
    ] = 512 * KIB
    """Maximum disk space of one attempt's log, in bytes. The beginning and the end of a longer log are kept."""
    task_log_total_bytes: Annotated[
        int, Meta(ge=64 * KIB, le=4096 * MIB, description="bytes from 65,536 to 4,294,967,296")
    ] = 128 * MIB
    """Maximum disk space of all task logs on each peer, in bytes. The oldest logs are removed first."""
    connections: Annotated[int, Meta(ge=16, le=1_000_000, description="a whole number from 16 to 1,000,000")] = 2_000
    """Maximum number of open HTTP connections per peer."""
    connections_per_address: Count = 100
    """Maximum number of HTTP connections from one IP address that have not yet authenticated."""
    pre_auth_s: Annotated[float, Meta(gt=0, le=60, description="seconds, more than 0 and at most 60")] = 5.0
    """Seconds that a new connection on either port has to authenticate before it is closed."""
    header_bytes: Annotated[int, Meta(ge=KIB, le=MIB, description="bytes from 1024 to 1,048,576")] = 32 * KIB
    """Maximum size of an HTTP request's headers, in bytes."""
    free_disk_bytes: Annotated[int, Meta(ge=0, le=1 << 50, description="a whole number of bytes")] = 64 * MIB
    """Minimum free space on the data disk, in bytes. Below it, the peer neither accepts nor starts tasks."""


class TimeoutsConfig(msgspec.Struct, frozen=True, forbid_unknown_fields=True, dict=True):
    """Raft, session, attempt and request timing."""

    heartbeat_ms: Milliseconds = 100
    """Milliseconds between the leader's heartbeats."""
    election_min_ms: Milliseconds = 600
    """Minimum election timeout, in milliseconds. It must be longer than three heartbeats."""
    election_max_ms: Milliseconds = 1_200
    """Maximum election timeout, in milliseconds. Twice the minimum is recommended.

    A leader also steps down after this long without hearing from a majority.
    """
    session_ttl_s: Seconds = 5.0
    """Seconds without a keepalive after which a peer's session expires and its tasks are reassigned."""
    session_renew_s: Seconds = 1.0
    """Seconds between a peer's session keepalives. It must be less than half of `session_ttl_s`."""
    clock_rate_percent: Annotated[float, Meta(gt=0, le=50, description="percent, more than 0 and at most 50")] = 5.0
    """Maximum drift between the clock rates of two hosts, in percent. Lease safety depends on it."""
    max_skew_s: Seconds = 2.0
    """Maximum seconds by which the leader's wall clock may differ from the other peers' before it steps down."""
    attempt_s: SecondsOrNone = 300.0
    """Default timeout of one task attempt, in seconds. 0 disables it."""
    attempt_grace_s: Seconds = 5.0
    """Extra seconds that a peer has to report a timed-out attempt before the cluster ends the attempt itself."""
    request_s: Seconds = 10.0
    """Timeout in seconds for HTTP requests without a `Quorate-Timeout` header."""
    # Docker and supervisord kill a process after ten seconds, and the remaining tasks must be requeued before that.
    shutdown_s: Seconds = 7.0
    """Seconds that running handlers get to finish at shutdown. The peer exits at most five seconds after that."""

    @cached_property
    def heartbeat_s(self) -> float:
        return self.heartbeat_ms / 1000

    @cached_property
    def max_silence_s(self) -> float:
        """How long a peer can hear nothing from a healthy leader. Peers also report their status at this interval."""
        return max(1.0, 3 * self.heartbeat_s)

    @cached_property
    def election_min_s(self) -> float:
        return self.election_min_ms / 1000

    @cached_property
    def election_max_s(self) -> float:
        return self.election_max_ms / 1000
