"""Profiles, which define the ranges from which random scenarios are generated.

Profiles can be combined, so that the workload of one runs under the faults of another. That finds bugs in interactions
that no single profile covers, such as a rollout during a membership change.

Invariant: a combination includes every fault kind and workload of its source profiles (its parents). If the parents
disagree on a setting, the first parent's value is used.
"""

from collections.abc import Sequence

import msgspec
from msgspec.structs import asdict, replace

from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.clock import SeededEntropy
from quorate.netsim.world.failpoints import ISLAND_FAILPOINTS
from quorate.scheduling.model.breaker import BreakerRule

FREQUENT_SNAPSHOTS = (30, 80)
"""A range of snapshot intervals, in entries, that produces several snapshots per run."""
HETEROGENEOUS_PEERS = Conditions(
    regions={"east": ("a", "b"), "west": ("c",)},
    resources={"a": {"gpu": 1_000}, "b": {"gpu": 2_000}, "c": {"gpu": 1_500}},
    run_s=(0.01, 0.5),
    breaker=BreakerRule(failures=5, percent=60, window_ms=1_500, open_ms=500, probes=2),
)
"""Peers with different regions and resources, and a circuit breaker on every handler."""
COMMON_FAULTS = {
    "kill": 1.0,
    "freeze": 0.5,
    "partition": 0.7,
    "one_way": 0.5,
    "partial": 0.4,
    "drop": 0.7,
    "stall": 0.4,
    "slow_link": 0.4,
    "half_open": 0.3,
    "kill_all": 0.2,
}

SMALL_PAGES = Conditions(workflows=True, tombstone_bytes=2_000, history_page_bytes=200, history_flush_s=0.5)
"""Finished tasks are soon only in the history, in which each row is a page and a purged row awaits its deletion."""
PROCEDURE_FAULTS = {
    "restore": 2.0,
    "recover": 1.5,
    "replace": 1.0,
    "wipe": 0.7,
    "kill": 1.0,
    "kill_all": 0.4,
    "kill_at": 1.0,
    "power": 0.5,
    "partition": 0.5,
}
WORKER_FAULTS = {
    "partition": 3.0,
    "freeze": 1.5,
    **dict.fromkeys(("partial", "one_way", "drop", "half_open", "stall", "slow_link", "stale_frames", "starve"), 0.5),
}
WORKER_CONTROLS = {"workers": 0.6, "recalls": 1.0, "workflows": 0.6, "ignored_children": 0.15, "purges": 0.3}
WORKER_CONDITIONS = replace(SMALL_PAGES, large_share=0.3, atomic_tasks=1, session_ttl_s=2.0, history_flush_s=0.1)
"""The short sessions let the leader remove an absent worker while the faults last."""


class Profile(msgspec.Struct, frozen=True, kw_only=True):
    """The ranges for generated scenarios. Each pair is (minimum, maximum).

    Attributes:
        faults: Fault kinds and their weights. Each seed omits a random subset.
        always: Fault kinds that are never omitted.
        worker_faults: The faults of workers (temporary peers) and their weights. If empty, there are no workers.
        option_share: Fraction of tasks that get random options or a handler script.
        controls: The rates of additional workloads, such as schedules or pauses, by name.
        rate: Operations per virtual second.
        fault_interval_s: Mean time between faults.
    """

    name: str = ""
    faults: dict[str, float]
    always: tuple[str, ...] = ()
    worker_faults: dict[str, float] = {}
    seconds: float = 7.0
    peers: tuple[int, int] = (3, 3)
    reads: float | None = None
    option_share: float = 0.0
    controls: dict[str, float] = {}
    rate: tuple[float, float] = (20.0, 30.0)
    fault_interval_s: tuple[float, float] = (0.4, 1.5)
    duration_factor: float = 1.0
    """Multiplier for the duration of faults."""
    failpoints: tuple[str, ...] = ()
    """The failpoints at which a `kill_at` fault may kill a peer.

    If empty, all failpoints are used, except those that are reached only by submitting tasks to a peer's outbox.
    """
    snapshot_entries: tuple[int, int] = (400, 400)
    keep_entries: tuple[int, int] = (20, 100)
    segment_bytes: tuple[int, int] = (32_768, 65_536)
    step_delay_s: tuple[float, float] = (0.0, 0.004)
    conditions: Conditions = Conditions()
    """The environment settings that all scenarios generated from this profile share."""
    old_share: float = 0.5
    """Fraction of the seeds whose cluster has a past, with large tokens, indexes, terms and times."""
    parent_count: tuple[int, int] | None = None
    """If set, each scenario combines several other profiles. This is their (minimum, maximum) number."""
    seed_factor: int = 1
    """How many seeds a soak test or a search for a mutant runs for each seed of a profile with the usual cost."""


_RANGES = {
    "plain": Profile(faults=COMMON_FAULTS, rate=(22.0, 26.0), reads=0.8),
    "pipelining": Profile(
        faults={"slow_link": 2.0, "stall": 1.0, "drop": 1.0, "partition": 0.5, "kill": 0.5, "transfer": 0.5},
        always=("slow_link",),
        rate=(60.0, 90.0),
        seconds=5.0,
        conditions=Conditions(delay_s=(0.01, 0.06)),
    ),
    "compaction": Profile(
        faults=COMMON_FAULTS,
        rate=(30.0, 50.0),
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
        conditions=Conditions(events_kept=300),
    ),
    "kill-anywhere": Profile(
        faults={"kill_at": 8.0, "kill": 0.3, "kill_twice": 0.5, "partition": 0.5, "transfer": 0.3, "freeze": 0.3},
        always=("kill_at",),
        fault_interval_s=(0.15, 0.5),
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
        segment_bytes=(8_192, 32_768),
    ),
    "power": Profile(
        faults={"power": 2.0, "torn_write": 1.5, "power_all": 0.5, "kill": 0.3, "partition": 0.5, "power_at": 3.0},
        always=("power", "torn_write", "power_at"),
        snapshot_entries=(60, 300),
        segment_bytes=(8_192, 65_536),
        conditions=Conditions(large_share=0.2),
    ),
    "slow-disks": Profile(
        faults={"power": 2.0, "power_all": 1.0, "torn_write": 1.0, "disk_slow": 2.0, "kill": 0.3},
        always=("power",),
        snapshot_entries=(100, 300),
        conditions=Conditions(flush_s=(0.002, 0.06)),
    ),
    "stale-frames": Profile(
        faults={"stale_frames": 4.0, "drop": 1.0, "stall": 0.5, "half_open": 1.0, "transfer": 0.7, "partition": 0.3},
        always=("stale_frames",),
        fault_interval_s=(0.15, 0.5),
        conditions=Conditions(delay_s=(0.001, 0.02)),
    ),
    "five": Profile(faults={**COMMON_FAULTS, "rolling_restart": 0.3}, peers=(5, 5), seconds=6.0, rate=(20.0, 20.0)),
    "slow-links": Profile(
        faults=COMMON_FAULTS,
        rate=(30.0, 40.0),
        conditions=Conditions(
            delay_s=(0.005, 0.03),
            regions={"east": ("a", "b"), "west": ("c",)},
            region_delay_s={"east-west": 0.06},
        ),
    ),
    "clocks": Profile(
        faults={**COMMON_FAULTS, "clock_jump": 3.0, "clock_rate": 3.0},
        always=("clock_jump", "clock_rate"),
        conditions=Conditions(drift=0.005),
    ),
    "wiped": Profile(
        faults={"wipe": 2.0, "kill": 0.4, "drop": 0.5, "partition": 0.3, "freeze": 0.3},
        always=("wipe",),
        fault_interval_s=(1.0, 2.5),
        controls={"purges": 2.0},
        snapshot_entries=(60, 150),
        conditions=Conditions(large_share=0.4),
    ),
    "damaged-blobs": Profile(
        faults={"blob_rot": 3.0, "kill": 1.0, "power": 0.5, "partition": 0.5},
        always=("blob_rot",),
        controls={"purges": 2.0},
        conditions=Conditions(large_share=0.4),
    ),
    "images": Profile(
        faults={**COMMON_FAULTS, "revert": 5.0, "clone": 1.5, "power": 0.7, "power_all": 0.3, "transfer": 0.5},
        always=("revert", "clone"),
        peers=(3, 5),
        snapshot_entries=(30, 400),
    ),
    "installs": Profile(
        faults={"kill": 2.0, "wipe": 0.5, "kill_all": 0.4, "partition": 1.0, "drop": 1.0, "kill_at": 1.5},
        always=("kill",),
        rate=(40.0, 50.0),
        controls={"purges": 2.0},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(3, 8),
        conditions=Conditions(large_share=0.2),
    ),
    "single": Profile(
        faults={"kill": 1.0, "power": 1.0, "torn_write": 1.0, "freeze": 0.3, "power_at": 3.0, "disk_slow": 0.5},
        always=("power", "power_at"),
        peers=(1, 1),
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 20),
    ),
    "pair": Profile(faults=COMMON_FAULTS, peers=(2, 2), snapshot_entries=FREQUENT_SNAPSHOTS, keep_entries=(5, 20)),
    "history-backfill": Profile(
        faults={"wipe": 2.0, "kill": 1.0, "power": 0.5, "kill_all": 0.3, "partition": 0.5, "kill_at": 1.5},
        always=("wipe",),
        seconds=24.0,
        rate=(6.0, 10.0),
        fault_interval_s=(1.0, 2.5),
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(3, 10),
        conditions=Conditions(tombstone_bytes=4_000),
    ),
    "four": Profile(
        faults={**COMMON_FAULTS, "transfer": 1.0},
        peers=(4, 4),
        seconds=6.0,
        controls={"rollouts": 1.2},
        conditions=Conditions(versions={"b": ("1", "2"), "c": ("2",), "d": ("1", "2")}, outdated=("a",)),
    ),
    "transfer": Profile(
        faults={"transfer": 4.0, "freeze": 1.0, "kill": 0.5, "drop": 0.7, "partition": 0.5},
        always=("transfer",),
        fault_interval_s=(0.2, 0.6),
    ),
    "unhealthy-leaders": Profile(
        faults={
            "starve": 2.0,
            "disk_slow": 2.0,
            "disk_hang": 2.0,
            "transfer": 0.5,
            "kill": 0.5,
            "partition": 0.3,
            "slow_failover": 1.5,
        },
        always=("starve", "disk_slow", "disk_hang", "slow_failover"),
        seconds=20.0,
        rate=(8.0, 12.0),
        fault_interval_s=(1.5, 4.0),
        conditions=replace(HETEROGENEOUS_PEERS, leader_min_tenure_s=6.0, leader_regions=("east",)),
    ),
    "members": Profile(
        faults={"member": 5.0, "kill": 0.7, "power": 0.5, "partition": 0.7, "drop": 0.4, "freeze": 0.3, "kill_at": 1.0},
        always=("member",),
        seconds=10.0,
        peers=(4, 6),
        fault_interval_s=(0.15, 0.5),
        duration_factor=2.0,
        controls={"outbox": 2.0},
        snapshot_entries=(60, 400),
        conditions=Conditions(spares=2),
    ),
    "revocations": Profile(
        faults={"member": 3.0, "revoke": 2.0, "impostor": 3.0, "kill": 0.7, "power": 0.5, "partition": 0.7},
        always=("member", "revoke", "impostor"),
        seconds=10.0,
        peers=(4, 5),
        fault_interval_s=(0.1, 0.3),
        snapshot_entries=(60, 400),
        conditions=Conditions(spares=1, large_share=0.3),
    ),
    "versions": Profile(
        faults={"version": 6.0, "kill": 0.5, "partition": 0.7, "drop": 0.5, "transfer": 0.7, "freeze": 0.3},
        always=("version",),
        fault_interval_s=(0.2, 0.6),
        duration_factor=2.0,
        controls={"outbox": 2.0},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
    ),
    "faulty-release": Profile(
        faults={"faulty_release": 4.0, "drop": 0.5, "transfer": 2.0},
        always=("faulty_release",),
        fault_interval_s=(0.2, 0.6),
        snapshot_entries=FREQUENT_SNAPSHOTS,
    ),
    "overload": Profile(
        faults={"overload": 2.0, "kill": 0.5, "disk_slow": 0.7, "freeze": 0.4, "slow_link": 0.5},
        always=("overload",),
        seconds=5.0,
        conditions=Conditions(pending_ops=60, deadline_s=2.0),
    ),
    "tight-limits": Profile(
        faults=COMMON_FAULTS,
        rate=(25.0, 35.0),
        seconds=6.0,
        conditions=Conditions(pending_ops=6, deadline_s=0.4),
    ),
    "failing-disks": Profile(
        faults={"disk_error": 2.0, "disk_full": 1.0, "disk_slow": 1.0, "power": 1.0, "bit_rot": 1.5, "torn_write": 0.7},
        always=("disk_error", "bit_rot"),
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
        segment_bytes=(8_192, 32_768),
        conditions=Conditions(history_flush_s=1.0),
    ),
    "long-work": Profile(
        faults={
            "freeze": 3.0,
            "kill_twice": 1.0,
            "kill": 1.0,
            "partition": 1.0,
            "rolling_restart": 0.5,
            "clock_rate": 0.5,
        },
        always=("freeze",),
        rate=(10.0, 15.0),
        conditions=Conditions(run_s=(0.2, 2.5), drift=0.01, slow_workers=True),
    ),
    "scheduling": Profile(
        faults={**COMMON_FAULTS, "clock_jump": 0.5},
        option_share=0.6,
        controls={"pauses": 0.6, "priorities": 0.5, "kv": 4.0, "purges": 0.7},
        snapshot_entries=(60, 400),
        conditions=HETEROGENEOUS_PEERS,
    ),
    "tenants": Profile(
        faults={**COMMON_FAULTS, "overload": 0.4},
        seconds=5.0,
        rate=(30.0, 50.0),
        option_share=0.2,
        controls={"tenants": 1.5, "pauses": 0.3},
        snapshot_entries=(60, 400),
    ),
    "mixed-workflows": Profile(
        faults={
            **COMMON_FAULTS,
            "freeze": 1.0,
            "kill_at": 1.0,
            "power": 0.5,
            "transfer": 0.5,
            "clock_jump": 0.3,
            "evict": 2.0,
        },
        always=("evict",),
        seconds=9.0,
        rate=(2.0, 4.0),
        controls={"workflows": 2.0, "updates": 0.5},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
        conditions=Conditions(workflows=True, unknown_write_share=0.1, large_share=0.3, slow_workers=True),
    ),
    "site_clocks": Profile(
        faults={**COMMON_FAULTS, "clock_jump_all": 4.0, "clock_jump": 0.5, "kill_all": 1.0},
        always=("clock_jump_all",),
        rate=(5.0, 10.0),
        option_share=0.3,
        controls={"schedules": 2.0, "unique_keys": 1.0, "debounce": 0.4},
    ),
    "schedules": Profile(
        faults={**COMMON_FAULTS, "clock_jump": 2.0, "kill_all": 0.5},
        always=("clock_jump",),
        rate=(5.0, 10.0),
        option_share=0.3,
        controls={"schedules": 2.0},
        snapshot_entries=(60, 400),
        conditions=Conditions(drift=0.005),
    ),
    "replaced-runs": Profile(
        faults={**COMMON_FAULTS, "freeze": 1.0},
        seconds=9.0,
        rate=(2.0, 4.0),
        controls={"replaced_runs": 1.5},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        conditions=Conditions(workflows=True),
    ),
    "deploys": Profile(
        faults={**COMMON_FAULTS, "rolling_restart": 1.0, "kill_all": 0.5, "clock_jump": 0.3},
        always=("kill",),
        seconds=12.0,
        rate=(2.0, 4.0),
        controls={"deploys": 0.5, "unique_keys": 4.0, "debounce": 0.6},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
    ),
    "locks": Profile(
        faults={**COMMON_FAULTS, "clock_jump": 1.5, "transfer": 0.5, "kill_all": 0.4, "kill_at": 1.0},
        always=("clock_jump",),
        rate=(3.0, 6.0),
        controls={"locks": 4.0, "barriers": 0.6, "counters": 2.0},
        snapshot_entries=(60, 400),
        keep_entries=(5, 60),
    ),
    "long-partitions": Profile(
        faults={**COMMON_FAULTS, "transfer": 0.3, "restart_alone": 1.0},
        always=("partition", "restart_alone"),
        seconds=16.0,
        rate=(2.0, 4.0),
        fault_interval_s=(1.0, 3.0),
        duration_factor=4.0,
        controls={"locks": 3.0, "counters": 1.0, "outbox": 1.5, "schedules": 0.3, "pauses": 0.7},
        snapshot_entries=(60, 400),
        keep_entries=(5, 60),
        conditions=Conditions(deadline_s=3.0),
    ),
    "islands": Profile(
        faults={
            "partition": 4.0,
            "partial": 1.0,
            "one_way": 1.0,
            "kill": 0.7,
            "kill_at": 1.5,
            "power": 0.5,
            "freeze": 0.3,
        },
        failpoints=ISLAND_FAILPOINTS,
        always=("partition",),
        seconds=14.0,
        peers=(3, 5),
        rate=(2.0, 4.0),
        fault_interval_s=(1.5, 4.0),
        duration_factor=3.0,
        controls={"outbox": 4.0},
        snapshot_entries=(60, 400),
        conditions=Conditions(large_share=0.3),
    ),
    "coordination": Profile(
        faults={**COMMON_FAULTS, "clock_jump": 1.0, "kill_all": 0.4},
        rate=(2.0, 4.0),
        seconds=5.0,
        controls={"double_barriers": 0.6, "votes": 0.8, "rings": 2.0},
        snapshot_entries=(60, 400),
        keep_entries=(5, 60),
    ),
    "all-faults": Profile(
        faults={
            **COMMON_FAULTS,
            "power": 0.5,
            "torn_write": 0.3,
            "power_all": 0.2,
            "kill_at": 1.0,
            "power_at": 0.7,
            "kill_twice": 0.4,
            "rolling_restart": 0.3,
            "stale_frames": 0.5,
            "transfer": 0.5,
            "overload": 0.2,
            "wipe": 0.3,
            "revert": 0.5,
            "clone": 0.3,
            "bit_rot": 0.3,
            "disk_slow": 0.4,
            "disk_hang": 0.4,
            "restart_alone": 0.2,
            "disk_error": 0.4,
            "disk_full": 0.3,
            "clock_jump": 0.4,
            "clock_rate": 0.4,
        },
        controls={"workflows": 1.0},
        peers=(3, 5),
        fault_interval_s=(0.2, 1.0),
        snapshot_entries=(30, 400),
        conditions=Conditions(workflows=True, large_share=0.2),
    ),
    "shards": Profile(
        faults={
            **COMMON_FAULTS,
            "power": 0.5,
            "kill_at": 1.0,
            "stale_frames": 0.5,
            "transfer": 0.5,
            "wipe": 0.3,
            "disk_slow": 0.4,
            "clock_jump": 0.4,
        },
        seconds=20.0,
        rate=(2.0, 4.0),
        fault_interval_s=(0.8, 2.5),
        controls={"namespace_moves": 3.0},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(5, 30),
        conditions=Conditions(sharded=True),
    ),
    "raft": Profile(
        faults={},  # `aimed.py` generates the faults and operations.
        seed_factor=50,
        seconds=3.5,
        rate=(4.0, 9.0),
        fault_interval_s=(0.25, 0.7),
        snapshot_entries=(2, 16),
        keep_entries=(1, 3),
        segment_bytes=(2_048, 8_192),
        step_delay_s=(0.0, 0.03),
        conditions=Conditions(
            raft_only=True, heartbeat_s=0.3, election_s=(0.95, 1.35), session_ttl_s=1.1, drift=0.02, deadline_s=2.0
        ),
    ),
    "workflows": Profile(
        faults={},  # `dense.py` generates the faults and operations.
        seed_factor=10,
        seconds=2.2,
        fault_interval_s=(0.2, 0.8),
        snapshot_entries=(4, 30),
        keep_entries=(1, 5),
        step_delay_s=(0.0, 0.01),
        conditions=Conditions(
            workflows=True,
            workflows_only=True,
            heartbeat_s=0.15,
            election_s=(0.5, 0.8),
            session_ttl_s=2.0,
            deadline_s=2.0,
        ),
    ),
    "retention": Profile(
        # `small_history.py` generates the operations.
        faults={"kill": 1.5, "wipe": 1.5, "kill_all": 0.3, "power": 0.5, "partition": 0.7, "kill_at": 1.0},
        always=("kill", "wipe"),
        seconds=28.0,
        fault_interval_s=(1.5, 3.5),
        snapshot_entries=(10, 40),
        keep_entries=(2, 6),
        conditions=Conditions(workflows=True, history_rows=120, failure_bytes=80_000, tombstone_bytes=2_000),
    ),
    "staged-batches": Profile(
        faults={**COMMON_FAULTS, "transfer": 2.0, "kill_at": 1.0, "wipe": 0.5},
        always=("transfer",),
        seconds=6.0,
        rate=(10.0, 20.0),
        option_share=1.0,
        controls={"pauses": 0.3, "purges": 0.7},
        snapshot_entries=FREQUENT_SNAPSHOTS,
        keep_entries=(3, 10),
        # Slow links keep an attempt between two of its batches for long enough that a fault can hit it there.
        conditions=Conditions(atomic_tasks=1, delay_s=(0.005, 0.04), tombstone_bytes=4_000),
    ),
    "procedures": Profile(
        faults=PROCEDURE_FAULTS,
        always=("restore", "recover", "replace"),
        seconds=12.0,
        peers=(1, 4),
        rate=(2.0, 4.0),
        option_share=0.7,
        fault_interval_s=(1.0, 2.0),
        controls={
            "backups": 0.6,
            "workflows": 0.6,
            "updates": 0.2,
            "ignored_children": 0.4,
            "schedules": 0.4,
            "locks": 0.7,
            "kv": 0.7,
            "unique_keys": 0.4,
            "purges": 1.5,
            "repeats": 0.7,
        },
        snapshot_entries=(30, 400),
        keep_entries=(5, 30),
        conditions=replace(SMALL_PAGES, large_share=0.3, atomic_tasks=1),
    ),
    "expiring-backups": Profile(
        # `small_history.py` generates the tasks.
        faults=PROCEDURE_FAULTS,
        always=("restore", "recover", "replace"),
        seconds=28.0,
        fault_interval_s=(2.5, 5.0),
        controls={"backups": 0.3},
        snapshot_entries=(10, 40),
        keep_entries=(2, 6),
        conditions=replace(SMALL_PAGES, history_rows=120, failure_bytes=80_000, prunes_history=True),
    ),
    "operators": Profile(
        faults={**COMMON_FAULTS, "kill_at": 1.0, "power": 0.5, "transfer": 0.5, "evict": 1.0},
        rate=(3.0, 5.0),
        option_share=0.8,
        controls={
            "interventions": 15.0,
            "workflows": 2.0,
            "updates": 0.4,
            "ignored_children": 0.3,
            "schedules": 0.5,
            "replaced_runs": 0.3,
            "unique_keys": 0.7,
            "debounce": 0.2,
        },
        snapshot_entries=(30, 400),
        keep_entries=(5, 30),
        conditions=Conditions(workflows=True, unknown_write_share=0.1, tombstone_bytes=2_000),
    ),
    "workers": Profile(
        faults={**COMMON_FAULTS, "transfer": 1.5, "wipe": 0.5, "kill_at": 0.7, "power": 0.3},
        always=("transfer",),
        worker_faults=WORKER_FAULTS,
        seconds=10.0,
        rate=(0.5, 1.5),
        option_share=0.6,
        fault_interval_s=(1.0, 2.5),
        controls={**WORKER_CONTROLS, "updates": 0.2, "debounce": 0.2, "outbox": 0.4, "schedules": 0.3},
        snapshot_entries=(30, 200),
        keep_entries=(5, 30),
        conditions=WORKER_CONDITIONS,
    ),
    "worker-procedures": Profile(
        faults=PROCEDURE_FAULTS,
        always=("restore", "recover"),
        worker_faults=WORKER_FAULTS,
        seconds=10.0,
        peers=(1, 3),
        rate=(0.5, 1.5),
        option_share=0.6,
        fault_interval_s=(2.0, 4.0),
        controls={**WORKER_CONTROLS, "backups": 0.4},
        snapshot_entries=(30, 400),
        keep_entries=(5, 30),
        conditions=WORKER_CONDITIONS,
    ),
    "crossed": Profile(faults={}, parent_count=(2, 5), seconds=20.0, rate=(2.0, 8.0)),
}
PROFILES = {name: replace(profile, name=name) for name, profile in _RANGES.items()}
"""All profiles, by name."""


def pick_parents(rng: SeededEntropy, count: int) -> list[Profile]:
    """Pick `count` distinct scenario profiles to combine, excluding those that are already combinations.

    Sharded profiles and those that generate their own faults are excluded too. A seed selects its parents by position,
    so another candidate would change the scenario of every seed that a test relies on.
    """
    candidates = [profile for profile in PROFILES.values() if profile.faults and not profile.conditions.sharded]
    candidates.remove(PROFILES["faulty-release"])  # It needs a peer with the previous release to stay available.
    for name in ("retention", "expiring-backups", "operators"):  # The other workloads expect to find every task.
        candidates.remove(PROFILES[name])
    # These are newer than the seeds on which tests rely.
    for name in ("staged-batches", "procedures", "workers", "worker-procedures"):
        candidates.remove(PROFILES[name])
    return [candidates.pop(rng.below(len(candidates))) for _ in range(count)]


def combine_profiles(base: Profile, parents: Sequence[Profile]) -> Profile:
    """Merge the scenario profiles in `parents`, taking the name, duration and request rate from `base`.

    The merged profile simulates a longer period than its parents, so that sessions and the records of finished tasks
    expire while faults are active. It sends fewer operations per second, to keep the cost of a simulation about equal.
    """
    reversed_parents = parents[::-1]
    rate_scale = {parent.name: min(1.0, parent.seconds / base.seconds) for parent in parents}
    return replace(
        parents[0],
        name=base.name,
        seconds=base.seconds,
        rate=base.rate,
        old_share=base.old_share,
        faults={kind: weight for parent in reversed_parents for kind, weight in parent.faults.items()},
        always=tuple(kind for parent in parents for kind in parent.always),
        controls={
            kind: rate * rate_scale[parent.name]
            for parent in reversed_parents
            for kind, rate in parent.controls.items()
        },
        option_share=max(parent.option_share for parent in parents),
        peers=max(parent.peers for parent in parents),
        conditions=_merge_conditions(reversed_parents),
    )


def _merge_conditions(reversed_parents: Sequence[Profile]) -> Conditions:
    defaults = asdict(Conditions())
    settings = (pair for parent in reversed_parents for pair in asdict(parent.conditions).items())
    conditions = Conditions(**{name: value for name, value in settings if value != defaults[name]})
    if not conditions.regions:
        return conditions
    # Give these peers every version and the current code. A task pinned to a region without its code would never run.
    all_versions = tuple(sorted({version for versions in conditions.versions.values() for version in versions}))
    return replace(conditions, versions=dict.fromkeys(conditions.versions, all_versions), outdated=())
