"""Create a simulated peer, with the settings, capabilities and release that the scenario gives it.

Invariant: a peer gets the same configuration after every restart.
"""

from typing import Final

from msgspec import msgpack
from msgspec.structs import replace

from quorate.consensus.fsm.codec import read_command, read_entry
from quorate.consensus.peer import Peer
from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import Limits, PeerDescriptor
from quorate.consensus.protocol.config import LeaderConfig
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.ports import PeerId, Ports
from quorate.consensus.replica.settings import PeerSettings
from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.scenario.scenario import LOCAL_SHARD, OTHER_SHARDS, Conditions
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, SLOTS
from quorate.netsim.world.workflows import WORKFLOWS
from quorate.scheduling.model.declaration import Declaration, Signature
from quorate.scheduling.model.shards import ShardMap

HANDLERS: Final = (HANDLER, MERGE_HANDLER, "builtin.noop")
NEWEST_LEVEL_DECLARATION: Final = Declaration(HANDLER, idempotent=True)
"""A handler declaration that only the newest feature level (protocol version) supports."""
DEFAULT_SESSION_INFO: Final = PeerDescriptor(http="", slots=SLOTS, handlers=HANDLERS)
"""The capabilities that a peer advertises when it opens its session, unless the scenario overrides them."""


def build_settings(
    conditions: Conditions, peer: PeerId, initial_voters: tuple[PeerId, ...], newest_level: int
) -> PeerSettings:
    return PeerSettings(
        me=peer,
        voters=initial_voters,
        cluster="sim",
        shard=LOCAL_SHARD if conditions.sharded else "",
        shard_map=ShardMap(LOCAL_SHARD, (LOCAL_SHARD, *OTHER_SHARDS), {}) if conditions.sharded else None,
        levels=(OLDEST, newest_level),
        heartbeat_ms=round(conditions.heartbeat_s * 1000),
        election_min_ms=round(conditions.election_s[0] * 1000),
        election_max_ms=round(conditions.election_s[1] * 1000),
        session_ttl_s=conditions.session_ttl_s,
        session_renew_s=min(1.0, conditions.session_ttl_s * 0.8),
        clock_rate_percent=100 * RATE_BOUND,
        snapshot_entries=conditions.snapshot_entries,
        keep_entries=conditions.keep_entries,
        pending_ops=conditions.pending_ops,
        segment_bytes=conditions.segment_bytes,
        events_kept=conditions.events_kept,
        leadership=LeaderConfig(regions=conditions.leader_regions, min_tenure_s=conditions.leader_min_tenure_s),
        limits=Limits(handler_breaker=conditions.breaker, tombstone_bytes=conditions.tombstone_bytes),
    )


def build_session_info(conditions: Conditions, peer: PeerId, base: PeerDescriptor, newest_level: int) -> PeerDescriptor:
    """Add a peer's region, resources, handler signature and versions to the `base` info that all peers share."""
    if conditions.initial_level < NEWEST <= newest_level:
        base = replace(base, declared=(NEWEST_LEVEL_DECLARATION,))
    if conditions.outdated:
        signature = Signature(var_keyword=peer not in conditions.outdated)
        base = replace(base, declared=(Declaration(HANDLER, signature, idempotent=bool(base.declared)),))
    if conditions.workflows:
        declared = (*base.declared, *[Declaration(name, is_workflow=True) for name in WORKFLOWS])
        base = replace(base, handlers=(*base.handlers, *WORKFLOWS), declared=declared)
    if peer in conditions.versions:
        base = replace(base, versions={HANDLER: conditions.versions[peer]})
    region, resources = conditions.region_of(peer), conditions.resources.get(peer, {})
    return replace(base, region=region, resources=resources) if region or resources else base


UNDECODABLE = msgpack.encode(None)


def create_peer(settings: PeerSettings, ports: Ports, *, bootstrap: bool) -> Peer:
    """Create a peer that supports only the feature levels (protocol versions) in `settings`."""
    kind = Peer if settings.levels[1] >= levels.NEWEST else OlderPeer
    return kind(settings, ports, bootstrap=bootstrap)


class OlderPeer(Peer):
    """Simulate older releases in a mixed-version cluster.

    An older peer is the current `Peer` restricted to a lower feature level (protocol version). It sends no newer
    commands and treats newer commands as undecodable, as the real older release would.
    """

    def apply(self, index: int, term: int, entry: bytes) -> None:
        super().apply(index, term, downgrade_entry(entry, self.settings.levels[1]))


def downgrade_entry(entry: bytes, newest: int) -> bytes:
    """Make a log entry look as it would to an older release whose highest protocol version is `newest`.

    Each command that needs a later version is replaced with bytes that cannot be decoded.
    """
    decoded = read_entry(entry)
    if decoded is None:
        return entry
    ops = [op if _is_known(op.command, newest) else replace(op, command=UNDECODABLE) for op in decoded.ops]
    return msgpack.encode(replace(decoded, ops=ops))


def _is_known(data: bytes, newest: int) -> bool:
    command = read_command(data)
    if command is None:
        return False
    try:
        return bool(msgpack.decode(levels.encode(command, newest)) == msgpack.decode(data))
    except levels.FeatureLevelError:
        return False
