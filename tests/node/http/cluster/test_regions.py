"""What is told of regions."""

from typing import Any

from quorate.consensus.status import MemberStatus
from quorate.node.http.cluster.health import RegionInfo, check_regions, summarize_regions
from tests.node.http.conftest import Site


def member(peer: str, region: str, *, connected: bool = True, behind: int | None = None) -> MemberStatus:
    return MemberStatus(peer, connected, True, "voter", "open", 1, "", region, 4, 0, "1", behind=behind)


def test_the_lag_of_a_region_is_that_of_its_last_peer() -> None:
    members = [member("a", "eu", behind=0), member("b", "us", behind=7), member("c", "us", connected=False, behind=90)]
    assert summarize_regions(members) == [RegionInfo("eu", 1, 1, 0), RegionInfo("us", 2, 1, 90)]
    told = check_regions(members)
    assert told.ok, "it is no fault of this peer"
    assert told.detail == "eu 1 of 1 connected, 0 entries behind; us 1 of 2 connected, 90 entries behind"


async def test_readiness_and_the_cluster_tell_of_them(site: Site) -> None:
    async with site.http.get("/readyz?verbose") as answer:
        assert "[+]regions ok: none named in the cluster file" in await answer.text()
    told: Any = (await site.get("/v1/cluster"))[1]
    assert told["regions"] == []
