"""Members are added and removed over HTTP."""

import pytest

from quorate.consensus.protocol.members import ConfChange
from tests.node.http.conftest import Site

PATH = "/v1/cluster/peers"


async def test_a_peer_is_added_as_a_learner_and_told_as_such(site: Site) -> None:
    assert await site.post(PATH, {"id": "d", "raft": "10.0.0.4:7101"}) == (200, {"id": "d", "role": "learner"})
    assert await site.post(PATH, {"id": "e", "role": "nonvoter"}) == (200, {"id": "e", "role": "nonvoter"})
    assert site.peer.membership.changes == [ConfChange("d", "voter", "10.0.0.4:7101"), ConfChange("e", "nonvoter")]


async def test_a_peer_is_removed_once(site: Site) -> None:
    told = []
    for peer in "bba":
        async with site.http.delete(f"{PATH}/{peer}") as answer:
            told.append((answer.status, await answer.json(content_type=None)))
    assert told[0] == (200, {"id": "b", "role": None})
    assert [status for status, _ in told] == [200, 404, 409]
    assert "'b' is not a member" in told[1][1]["detail"]
    assert "add another voter first" in told[2][1]["detail"]
    assert set(site.peer.membership.config.members) == {"a"}


async def test_clients_are_told_where_members_answer_and_by_every_answer_when_to_ask_again(site: Site) -> None:
    """Of b nobody knows where it answers."""
    site.peer.http = "http://10.0.0.1:8101"
    whose = {"cluster": site.peer.cluster, "peer": "a", "incarnation": 1, "ready": True}
    told = {**whose, "peers": [{"id": "a", "http": "http://10.0.0.1:8101", "incarnation": 1}]}
    editions = []
    for body in ({"id": "d"}, {"id": "d"}, {"id": "e"}):
        async with site.http.get(PATH) as answer:
            assert await answer.json() == told
            editions.append(int(answer.headers["Quorate-Members"]))
        await site.post(PATH, body)
    assert editions == sorted(set(editions))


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
async def test_what_can_be_no_member_is_refused_before_anybody_is_asked(
    site: Site, body: dict[str, object], field: str
) -> None:
    status, told = await site.post(PATH, body)
    assert (status, told["field"]) == (400, field)
    async with site.http.delete(f"{PATH}/No%20such") as answer:
        assert answer.status == 404
    assert site.peer.membership.changes == []
