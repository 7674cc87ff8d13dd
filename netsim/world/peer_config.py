"""Create a simulated peer, with the settings, capabilities and release that the scenario gives it.

Invariant: a peer gets the same configuration after every restart.
"""

from typing import Final

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Limits, PeerDescriptor
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.members import is_temporary
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS, Conditions
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, SLOTS
from quorate.netsim.world.workflows import WORKFLOWS
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.shards import ShardMap

HANDLERS: Final = (HANDLER, MERGE_HANDLER, "builtin.noop")
SCRUB_PAUSE_S: Final = 15.0
"""Short enough that a peer verifies all of its blobs while the cluster settles."""
DEFAULT_SESSION_INFO: Final = PeerDescriptor(http="", slots=SLOTS, handlers=HANDLERS)
"""The capabilities that a peer advertises when it opens its session, unless the scenario overrides them."""


def build_settings(
    conditions: Conditions, peer: PeerId, initial_voters: tuple[PeerId, ...], release: int
) -> PeerSettings:
    return PeerSettings(
        me=peer,
        voters=initial_voters,
        cluster="sim",
        build=f"sim+{release}",
        shard=LOCAL_SHARD if conditions.sharded else "",
        shard_map=ShardMap(LOCAL_SHARD, (LOCAL_SHARD, *OTHER_SHARDS), {}) if conditions.sharded else None,
        heartbeat_ms=round(conditions.heartbeat_s * 1000),
        election_min_ms=round(conditions.election_s[0] * 1000),
        election_max_ms=round(conditions.election_s[1] * 1000),
        session_ttl_s=conditions.session_ttl_s,
        session_renew_s=min(1.0, conditions.session_ttl_s * 0.8),
        clock_rate_percent=100 * RATE_BOUND,
        snapshot_entries=conditions.snapshot_entries,
        keep_entries=conditions.keep_entries,
        atomic_tasks=conditions.atomic_tasks,
        pending_ops=conditions.pending_ops,
        segment_bytes=conditions.segment_bytes,
        events_kept=conditions.events_kept,
        history_page_bytes=conditions.history_page_bytes,
        scrub_max_pause_s=SCRUB_PAUSE_S,
        leadership=LeaderConfig(regions=conditions.leader_regions, min_tenure_s=conditions.leader_min_tenure_s),
        limits=Limits(
            handler_breaker=conditions.breaker,
            tombstone_bytes=conditions.tombstone_bytes,
            history_rows=conditions.history_rows,
            failure_bytes=conditions.failure_bytes,
        ),
    )


def build_session_info(conditions: Conditions, peer: PeerId, base: PeerDescriptor) -> PeerDescriptor:
    """Add a peer's region, resources, handler signature and versions to the `base` info that all peers share."""
    if conditions.only_workers_run_tasks and not is_temporary(peer):
        return replace(base, handlers=("builtin.noop",), declared=(), region=conditions.region_of(peer))
    if conditions.outdated:
        signature = Signature(var_keyword=peer not in conditions.outdated)
        base = replace(base, declared=(Declaration(HANDLER, signature, idempotent=bool(base.declared)),))
    if conditions.workflows:
        declared = (*base.declared, *[Declaration(name, is_workflow=True) for name in WORKFLOWS])
        base = replace(base, handlers=(*base.handlers, *WORKFLOWS), declared=declared)
    if peer in conditions.versions:
        base = replace(base, versions={HANDLER: conditions.versions[peer]})
    region = conditions.region_of(peer)
    resources = conditions.resources.get(peer, {})
    return replace(base, region=region, resources=resources) if region or resources else base
