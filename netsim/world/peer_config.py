"""What the conditions of a world make of a peer: its settings, and what it says of itself.

Law: from the conditions alone, so that every life of a machine is told the same.
"""

from typing import Final

from msgspec.structs import replace

from quorate.consensus.protocol.commands import Limits, PeerDescriptor
from quorate.consensus.protocol.levels import NEWEST, OLDEST
from quorate.consensus.protocol.ports import PeerId
from quorate.consensus.replica.settings import LeadershipSettings, PeerSettings
from quorate.netsim.scenario.operations import RATE_BOUND
from quorate.netsim.scenario.scenario import Conditions
from quorate.netsim.world.workers import HANDLER, MERGE_HANDLER, SLOTS
from quorate.scheduling.model.declaration import Declaration

HANDLERS: Final = (HANDLER, MERGE_HANDLER, "builtin.noop")
NEWEST_LEVEL_DECLARATION: Final = Declaration(HANDLER, idempotent=True)
"""What the newest version can say of a handler, and others do not understand."""
DEFAULT_SESSION_INFO: Final = PeerDescriptor(http="", slots=SLOTS, handlers=HANDLERS)
"""What peers say of themselves where they do not differ."""


def build_settings(given: Conditions, peer: PeerId, founders: tuple[PeerId, ...], newest_level: int) -> PeerSettings:
    return PeerSettings(
        me=peer,
        voters=founders,
        cluster="sim",
        levels=(OLDEST, newest_level),
        clock_rate_bound=RATE_BOUND,
        snapshot_entries=given.snapshot_entries,
        keep_entries=given.keep_entries,
        pending_ops=given.pending_ops,
        segment_bytes=given.segment_bytes,
        events_kept=given.events_kept,
        leadership=LeadershipSettings(regions=given.leader_regions, min_tenure_s=given.leader_rest_s),
        limits=Limits(handler_breaker=given.breaker) if given.breaker is not None else Limits(),
    )


def build_session_info(given: Conditions, peer: PeerId, alike: PeerDescriptor, newest_level: int) -> PeerDescriptor:
    """`alike`: what all of them say."""
    if given.first_level < NEWEST <= newest_level:
        alike = replace(alike, declared=(NEWEST_LEVEL_DECLARATION,))
    if peer in given.versions:
        alike = replace(alike, versions={HANDLER: given.versions[peer]})
    region = next((name for name, peers in given.regions.items() if peer in peers), "")
    resources = given.resources.get(peer, {})
    return replace(alike, region=region, resources=resources) if region or resources else alike
