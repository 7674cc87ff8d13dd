"""HTTP endpoints for cluster membership."""

import pytest

from quorate.consensus.protocol.members import ConfChange
from tests.node.http.conftest import Site

PATH = "/v1/cluster/peers"


async def test_peer_added_as_voter_starts_as_learner(site: Site) -> None:
    assert await site.post(PATH, {"id": "d", "raft": "10.0.0.4:7101"}) == (
        200,
        {"id": "d", "role": "learner", "pending": []},
    )
    assert await site.post(PATH, {"id": "e", "role": "nonvoter"}) == (
        200,
        {"id": "e", "role": "nonvoter", "pending": []},
    )
    assert site.peer.membership.changes == [ConfChange("d", "voter", "10.0.0.4:7101"), ConfChange("e", "nonvoter")]


async def test_remove_peer_rejects_unknown_peer_and_last_voter(site: Site) -> None:
    data = []
    for peer in "bba":
        async with site.http.delete(f"{PATH}/{peer}") as response:
            data.append((response.status, await response.json(content_type=None)))
    assert data[0] == (200, {"id": "b", "role": None, "pending": []})
    assert [status for status, _ in data] == [200, 404, 409]
    assert "'b' is not a member" in data[1][1]["detail"]
    assert "add another voter first" in data[2][1]["detail"]
    assert set(site.peer.membership.config.members) == {"a"}


async def test_peer_list_returns_addresses_and_membership_version(site: Site) -> None:
    """The expected list omits peer `b`, because the cluster does not know that peer's HTTP address."""
    site.peer.http = "http://10.0.0.1:8101"
    identity = {"cluster": site.peer.cluster, "peer": "a", "incarnation": 1, "ready": True}
    data = {**identity, "peers": [{"id": "a", "http": "http://10.0.0.1:8101", "incarnation": 1}]}
    versions = []
    for body in ({"id": "d"}, {"id": "d"}, {"id": "e"}):
        async with site.http.get(PATH) as response:
            assert await response.json() == data
            versions.append(int(response.headers["Quorate-Members"]))
        await site.post(PATH, body)
    assert versions == sorted(set(versions))


@pytest.mark.parametrize(
    ("body", "field"),
    [
        ({}, "id"),
        ({"id": "D"}, "id"),
        ({"id": "d", "role": "learner"}, "role"),
        ({"id": "d", "raft": "nowhere"}, "raft"),
        ({"id": "d", "raft": "10.0.0.4:99999"}, "raft"),
        ({"id": "d", "vote": True}, "vote"),
    ],
)
async def test_invalid_member_is_rejected_without_writing_to_raft_log(
    site: Site, body: dict[str, object], field: str
) -> None:
    status, data = await site.post(PATH, body)
    assert (status, data["field"]) == (400, field)
    async with site.http.delete(f"{PATH}/No%20such") as response:
        assert response.status == 404
    assert site.peer.membership.changes == []
