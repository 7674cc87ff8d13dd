"""Builders of complete API responses, for fakes that care about only a few fields."""

from typing import Any

import msgspec

from quorate.api.cluster import ClusterInfo, MemberInfo


def member_info(peer: str, **fields: Any) -> MemberInfo:
    member = MemberInfo(
        id=peer,
        role="voter",
        voter=True,
        connected=True,
        session=True,
        incarnation=1,
        http=None,
        region=None,
        slots=0,
        running=0,
        version=None,
        raft=None,
        lag=None,
        state="serving",
        levels=None,
    )
    return msgspec.structs.replace(member, **fields)


def cluster_info(**fields: Any) -> ClusterInfo:
    cluster = ClusterInfo(
        cluster="fake",
        peer="a",
        role="leader",
        leader="a",
        term=1,
        commit_index=0,
        applied_index=0,
        peers=[],
        versions={},
        skew_ms=0,
        stale_s=0.0,
        unreachable=[],
        quarantined=None,
        incarnation=1,
        disk_id="",
        state_hash="",
        live_tasks=0,
        accepted=0,
        ended=0,
        tasks={},
        ready=True,
        island=[],
        level=1,
        next_level=1,
        regions=[],
    )
    return msgspec.structs.replace(cluster, **fields)
