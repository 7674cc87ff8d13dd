"""Per-region connectivity and replication lag."""

from typing import Any

from quorate.api.cluster import RegionInfo
from quorate.consensus.status import MemberStatus
from quorate.node.http.cluster.health import check_regions, summarize_regions
from tests.node.http.conftest import Site


def member(peer: str, region: str, *, connected: bool = True, behind: int | None = None) -> MemberStatus:
    return MemberStatus(peer, connected, True, "voter", "open", 1, "", region, 4, 0, "1", replication_lag=behind)


def test_region_lag_is_lag_of_slowest_peer() -> None:
    members = [member("a", "eu", behind=0), member("b", "us", behind=7), member("c", "us", connected=False, behind=90)]
    assert summarize_regions(members) == [RegionInfo("eu", 1, 1, 0), RegionInfo("us", 2, 1, 90)]
    data = check_regions(members)
    assert data.ok, "another peer's lag does not affect readiness"
    assert data.detail == "eu 1 of 1 connected, 0 entries behind; us 1 of 2 connected, 90 entries behind"


async def test_readyz_and_cluster_status_include_regions(site: Site) -> None:
    async with site.http.get("/readyz?verbose") as response:
        assert "[+]regions ok: no regions configured" in await response.text()
    data: Any = (await site.get("/v1/cluster"))[1]
    assert data["regions"] == []
