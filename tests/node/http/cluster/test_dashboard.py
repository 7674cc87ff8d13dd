"""Tests of the `/ui` dashboard."""

from msgspec.structs import replace

from quorate.node.http.cluster.dashboard import render_page
from tests.node.http.conftest import Site


async def test_dashboard_shows_leader_commit_index_unreachable_peers_and_running_tasks(site: Site) -> None:
    running = site.peer.put(handler="shop.ship")
    site.peer.start(running)
    async with site.http.get("/ui") as response:
        page = await response.text()
        assert (response.status, response.content_type) == (200, "text/html")
        assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    status = site.peer.status()
    assert "Leader: <b>a</b>, term 3" in page
    assert f"last commit: entry {status.commit_index}" in page
    assert "cannot reach b" in page
    assert f"<td>{running}</td><td>shop.ship</td>" in page


async def test_dashboard_escapes_user_supplied_names(site: Site) -> None:
    status = replace(site.peer.status(), cluster="<script>alert(1)</script>")
    page = render_page(status, site.peer.machine)
    assert "<script" not in page
    assert "&lt;script&gt;" in page
