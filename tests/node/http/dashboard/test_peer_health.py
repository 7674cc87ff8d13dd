"""Tests of how the dashboard presents a lone peer, and a peer that is connected but does not respond."""

import msgspec
import pytest

from quorate.node.http.settings import HttpSettings
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Visitor


def connect_other_peer(site: Site, monkeypatch: pytest.MonkeyPatch, *, has_lease: bool) -> None:
    status = site.peer.status()
    me, other = (msgspec.structs.replace(member, connected=True, unreachable=()) for member in status.members)
    other = msgspec.structs.replace(other, session="open" if has_lease else "")
    monkeypatch.setattr(site.peer, "status", lambda: msgspec.structs.replace(status, members=(me, other)))


@pytest.mark.parametrize("has_lease", [True, False])
async def test_connected_peer_is_healthy_only_with_a_lease(
    site: Site, monkeypatch: pytest.MonkeyPatch, has_lease: bool
) -> None:
    connect_other_peer(site, monkeypatch, has_lease=has_lease)
    page = await Visitor(site).get("cluster")
    assert f"{1 + has_lease} of 2 voters online" in page.text
    assert ("holds no lease" not in page.text) == has_lease
    assert ("Make leader" in page.text) == has_lease
    assert ("up" in page.text.split()) == has_lease
    _, health = await site.get("/v1/health")
    assert [problem["kind"] for problem in health["problems"]] == ([] if has_lease else ["peer_offline"])


async def test_no_peer_is_shown_as_serving_without_a_quorum(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    site.peer.quorum = False
    connect_other_peer(site, monkeypatch, has_lease=True)
    page = await Visitor(site).get("cluster")
    assert "last known state" in page.text
    assert not {"online", "serving", "Drain"} & set(page.text.split())


@pytest.mark.parametrize("is_lone", [True, False])
async def test_menu_of_a_lone_peer_omits_the_pages_about_other_peers(open_site: OpenSite, is_lone: bool) -> None:
    page = await Visitor(await open_site(HttpSettings(is_lone=is_lone))).get("overview")
    menu = page.html.partition("<nav")[2].partition("</nav>")[0]
    assert [label in menu for label in ("Operations", "Cluster", "Reconciliation")] == [not is_lone] * 3
    assert "Locks and barriers" in menu
