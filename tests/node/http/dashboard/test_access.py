"""Tests of the dashboard's login, authorization and protection against other sites."""

import asyncio
import re
import threading

import pytest

from quorate.node.http.dashboard import app
from quorate.node.http.dashboard.app import MAX_SESSIONS_PER_PRINCIPAL, SESSION_S, LoginSessions
from quorate.node.http.dashboard.page import HANDLERS, safe_page_url
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from tests.node.http.access_cases import CALLER, CASES, FOREIGN, Scene
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Visitor

PRINCIPALS = {
    "root": Permissions(),
    "shop": Permissions(frozenset({"shop"})),
    "viewer": Permissions(granted=frozenset({"read"})),
}
PAGES = sorted(name for method, name in HANDLERS if method == "GET")
ACTIONS = sorted(name for method, name in HANDLERS if method == "POST")


@pytest.fixture
def tokens() -> dict[str, str]:
    return {hash_token(f"secret-{name}"): name for name in (*PRINCIPALS, "unlisted")}


@pytest.fixture
async def secured(open_site: OpenSite, tokens: dict[str, str]) -> Site:
    return await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=PRINCIPALS))


async def logged_in(site: Site, principal: str) -> Visitor:
    visitor = Visitor(site)
    await visitor.log_in(f"secret-{principal}")
    return visitor


async def test_every_page_and_action_requires_login(secured: Site) -> None:
    visitor = Visitor(secured)
    for name in ("/ui", "/ui/", *PAGES):
        assert (await visitor.get(name)).url.startswith("/ui/login?next="), name
    for name in ACTIONS:
        assert (await visitor.post(name)).url.startswith("/ui/login?next="), name


async def test_login_returns_to_requested_page_and_keeps_token_out_of_cookies(secured: Site) -> None:
    visitor = Visitor(secured)
    login = await visitor.get("tasks?state=failed")
    page = await visitor.post(login.url, [("token", " secret-root ")])
    assert (page.status, page.url) == (200, "/ui/tasks?state=failed")
    assert all("HttpOnly; SameSite=Lax" in header and "secret" not in header for header in visitor.set_cookie_headers)


async def test_session_cookie_does_not_authenticate_api_requests(secured: Site) -> None:
    visitor = await logged_in(secured, "root")
    assert (await visitor.get("/v1/tasks")).status == 401


async def test_invalid_token_is_reported_on_login_page(secured: Site) -> None:
    page = await Visitor(secured).log_in("wrong")
    assert "This token is not valid" in page.text


async def test_logout_ends_session_even_if_cookie_is_kept(secured: Site) -> None:
    visitor = await logged_in(secured, "root")
    await visitor.post("logout")
    assert (await visitor.get("tasks")).url.startswith("/ui/login")


async def test_removing_token_ends_its_session(secured: Site, tokens: dict[str, str]) -> None:
    visitor = await logged_in(secured, "root")
    del tokens[hash_token("secret-root")]
    assert (await visitor.get("tasks")).url.startswith("/ui/login")


async def test_unlisted_principal_sees_only_error_and_can_log_out(secured: Site) -> None:
    page = await Visitor(secured).log_in("secret-unlisted")
    assert page.status == 403
    assert "Log out" in page.text


async def test_tenant_sees_and_changes_only_its_namespace(secured: Site) -> None:
    secured.peer.put(handler="shop.own", namespace="shop")
    foreign = secured.peer.put(handler="bank.private", namespace="bank")
    visitor = await logged_in(secured, "shop")
    assert "shop.own" in (await visitor.get("tasks")).text
    for name in PAGES:
        assert "bank" not in (await visitor.get(name)).html, name
        page = await visitor.get(f"{name}?namespace=bank&id={foreign}")
        assert "bank.private" not in page.html, name
    for url, fields in (
        ("change-task", [("id", foreign), ("action", "cancel")]),
        ("change-tasks?namespace=bank", [("action", "cancel"), ("count", "1"), ("as_of", "2100-01-01T00:00:00Z")]),
    ):
        assert "permission denied" in (await visitor.post(url, [*fields, ("back", "tasks")])).text
    await visitor.post("change-tasks", [("action", "cancel"), ("count", "1"), ("as_of", "x"), ("id", foreign)])
    assert foreign in secured.peer.machine.tasks


async def test_reader_gets_no_action_buttons_and_cannot_post_them(secured: Site) -> None:
    task = secured.peer.put()
    visitor = await logged_in(secured, "viewer")
    for name in PAGES:
        page = await visitor.get(f"{name}?id={task}" if name == "task" else name)
        assert page.html.count('<button class="small') + page.html.count('action="change-') == 0, name
    page = await visitor.post("change-task", [("id", task), ("action", "cancel"), ("back", "tasks")])
    assert "needs 'operate'" in page.text


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("operation", "url"),
    [
        ("cancel", "task?id={}"),
        ("conflict", "conflict?id={}"),
        ("lock_release", f"lock?namespace={FOREIGN}&kind=lock&name={{}}"),
        ("barrier", f"barrier?namespace={FOREIGN}&name={{}}"),
    ],
)
async def test_detail_page_is_read_only_for_a_reader_and_denied_to_another_tenant(
    open_site: OpenSite, tokens: dict[str, str], operation: str, url: str
) -> None:
    tokens[hash_token(CALLER)] = "root"
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=PRINCIPALS))
    url = url.format((await CASES[operation](Scene(site, FOREIGN))).parameter)
    seen = {}
    for principal in PRINCIPALS:
        page = await (await logged_in(site, principal)).get(url)
        actions = set(re.findall(r'method="post" action="([\w-]+)', page.html)) - {"logout"}
        seen[principal] = (page.status, bool(actions))
    assert seen == {"root": (200, True), "viewer": (200, False), "shop": (403, False)}


@pytest.mark.parametrize(
    ("fields", "headers"),
    [
        ([("csrf", "")], {}),
        ([("csrf", "guessé")], {}),
        ([], {"Origin": "https://evil.example"}),
        ([], {"Sec_Fetch_Site": "same-site"}),
    ],
)
async def test_forged_form_is_rejected(site: Site, fields: list[tuple[str, str]], headers: dict[str, str]) -> None:
    task = site.peer.put()
    page = await Visitor(site).post("change-task", [*fields, ("id", task), ("action", "cancel")], **headers)
    assert page.status == 403
    assert task in site.peer.machine.tasks


async def test_other_site_may_link_to_page_but_not_rebind_host_name(site: Site) -> None:
    assert (await Visitor(site).get("tasks", Sec_Fetch_Site="cross-site")).status == 200
    assert (await Visitor(site).get("tasks", Host="evil.example")).status == 421


@pytest.mark.exhaustive
@pytest.mark.parametrize("name", ["login", "missing", *PAGES])
async def test_page_has_strict_policy_and_only_relative_urls(site: Site, name: str) -> None:
    page = await Visitor(site).get(name)
    assert page.status < 500
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert "unsafe" not in page.headers["Content-Security-Policy"]
    assert not re.search(r'(href|src|action)="(/|https?:)| style="|<style', page.html)


@pytest.mark.parametrize(
    "url", ["//evil.example", "https://evil.example", "../v1/snapshot", "javascript:x", "tasks?\n"]
)
def test_redirect_target_must_be_dashboard_page(url: str) -> None:
    assert safe_page_url(url) == "overview"


def test_sessions_expire_and_one_principal_cannot_evict_another() -> None:
    sessions = LoginSessions()
    other = sessions.open("other", "a", 0)
    opened = [sessions.open("busy", "b", 0) for _ in range(MAX_SESSIONS_PER_PRINCIPAL + 1)]
    assert [sessions.find_token(key, 1) for key in (other, opened[0], opened[1])] == ["a", None, "b"]
    assert sessions.find_token(other, SESSION_S) is None


@pytest.mark.parametrize("name", ["javascript:alert(1)", "https:evil.example"])
async def test_unknown_page_name_does_not_become_form_target(site: Site, name: str) -> None:
    page = await Visitor(site).get(f"./{name}")
    assert (page.status, re.findall(r' action="([^"]*)"', page.html)) == (404, ["overview"])


async def test_login_pages_cannot_take_all_rendering_capacity(secured: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    operator = await logged_in(secured, "root")
    unblocked = threading.Event()
    monkeypatch.setattr(app, "MAX_WAITING_PAGES", app.MAX_WAITING_LOGIN_PAGES + 1)
    monkeypatch.setattr(app, "render", lambda *_: b"page" if unblocked.wait(30) else b"")
    flood = [asyncio.create_task(Visitor(secured).get("login")) for _ in range(app.MAX_WAITING_PAGES)]
    try:
        assert (await next(asyncio.as_completed(flood))).status == 429
        # Of two further pages, one takes the remaining capacity and waits, and the other is rejected.
        pages = [asyncio.create_task(operator.get("queues")) for _ in range(2)]
        await asyncio.wait(pages, return_when=asyncio.FIRST_COMPLETED)
    finally:
        unblocked.set()
    await asyncio.gather(*flood)
    assert sorted(page.status for page in await asyncio.gather(*pages)) == [200, 429]


@pytest.mark.parametrize("path", ["/", "/?from=terminal", "/ui", "/ui/"])
async def test_root_url_leads_to_the_overview(open_site: OpenSite, path: str) -> None:
    page = await Visitor(await open_site()).get(path)
    assert (page.status, page.url) == (200, "/ui/overview")
