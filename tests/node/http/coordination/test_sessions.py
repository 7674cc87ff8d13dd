"""Tests for idempotent session creation."""

from tests.node.http.conftest import Site

KEYED = {"Idempotency-Key": "mine"}


async def test_opening_session_again_with_same_idempotency_key_renews_it(site: Site) -> None:
    """A client that retries opening a session counts the TTL from that retry, so the server must do so too."""
    _, first = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    site.peer.called.clear()
    status, again = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    assert (status, again["id"]) == (201, first["id"])
    assert (first["id"],) in site.peer.keepalives.sent


async def test_delayed_open_request_does_not_revive_closed_session(site: Site) -> None:
    _, response = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    async with site.http.delete(f"/v1/sessions/{response['id']}") as ended:
        assert ended.status == 204
    late, _ = await site.post("/v1/sessions", {"ttl": 10}, **KEYED)
    renewed, _ = await site.post(f"/v1/sessions/{response['id']}/renew", {})
    assert (late, renewed) == (404, 404)
