"""A session that is opened under a key is opened once."""

from quorate.consensus.protocol.commands import RenewClientSessions
from tests.node.http.conftest import Site

KEYED = {"Idempotency-Key": "mine"}


async def test_the_same_key_is_the_same_session_renewed(site: Site) -> None:
    """Its client counts its trust from before the repetition."""
    _, first = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    site.peer.called.clear()
    status, again = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    assert (status, again["id"]) == (201, first["id"])
    assert RenewClientSessions((first["id"],)) in site.peer.called


async def test_a_late_copy_of_its_opening_does_not_bring_back_a_session_that_has_ended(site: Site) -> None:
    _, told = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    async with site.http.delete(f"/v1/sessions/{told['id']}") as ended:
        assert ended.status == 204
    late, _ = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    renewed, _ = await site.post(f"/v1/sessions/{told['id']}/renew", {})
    assert (late, renewed) == (404, 404)
