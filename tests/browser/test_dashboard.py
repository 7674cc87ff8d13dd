"""What operators and tenants do in the dashboard."""

import re
import ssl
from pathlib import Path
from urllib.parse import quote, urljoin

import aiohttp
import pytest
from aiohttp import web
from playwright.sync_api import Page, expect
from yarl import URL

from quorate.netsim.live.network.proxy import HOLD, RESET
from tests.browser.conftest import LogIn, SecuredCluster, assert_accessible
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser")]

HOSTILE = "\"'></a></pre></title><img src=x onerror=hacked=1><script>hacked=1</script>{{7*7}}\u202e" + "W" * 90


def open_menu(page: Page, label: str) -> None:
    page.get_by_role("navigation", name="Main").get_by_role("link", name=label).click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(label)
    page.wait_for_load_state()


def confirm(page: Page, button: str | re.Pattern[str], within: str = "main") -> None:
    target = page.locator(within).get_by_role("button", name=button)
    target.wait_for()
    page.wait_for_load_state()  # Until the deferred script has run, the button submits its form without a dialog.
    target.click()
    page.get_by_role("dialog").get_by_role("button", name="Confirm").click()


def test_operator_logs_in_and_out(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    page.goto(cluster.url("a") + "/ui/tasks")
    assert_accessible(page)
    page.get_by_label("API token").fill("wrong")
    page.get_by_role("button", name="Log in").click()
    expect(page.get_by_role("alert")).to_contain_text("not valid")
    log_in()
    assert page.evaluate("document.cookie") == ""
    assert all(cookie["secure"] for cookie in page.context.cookies())
    page.get_by_role("button", name="Log out").click()
    page.goto(cluster.url("a") + "/ui/tasks")
    expect(page.get_by_label("API token")).to_be_visible()


def test_operator_finds_failed_task_reads_its_traceback_and_retries_it(
    page: Page, cluster: SecuredCluster, log_in: LogIn, tmp_path: Path
) -> None:
    approval = tmp_path / "approved"
    log_in()
    tasks = [cluster.submit("b", "shop.charge", args={"order": 700 + n, "approval": str(approval)}) for n in range(4)]
    cluster.wait_for_tasks("a", tasks)
    open_menu(page, "Tasks")
    page.get_by_role("link", name=re.compile(r"^Failed \d")).click()
    page.wait_for_url("**/tasks?state=failed")
    page.keyboard.press("/")
    page.keyboard.type("order 702\n")
    page.wait_for_url("**/tasks?search=order+702&state=failed")
    page.get_by_role("link", name="shop.charge").click()
    expect(page.locator(".traceback")).to_contain_text('raise CardDeclinedError(f"the issuer declined')
    assert_accessible(page)
    approval.touch()
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("succeeded")

    page.goto(cluster.url("a") + "/ui/tasks?state=failed&handler=shop.charge")
    page.get_by_role("button", name="Retry all matching").click()
    page.get_by_role("button", name="Retry 3 tasks").click()
    expect(page.get_by_role("status")).to_have_text("Retried 3 tasks.")
    assert {task["state"] for task in cluster.wait_for_tasks("a", tasks).values()} == {"succeeded"}


def test_live_update_keeps_typed_text_and_selection(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    log_in()
    page.goto(cluster.url("a") + "/ui/tasks?state=held")
    page.get_by_label("Queue", exact=True).fill("half-typ")
    task = cluster.submit("b", "builtin.noop", held=True)
    page.get_by_label(f"Select {task}").wait_for()
    expect(page.get_by_label("Queue", exact=True)).to_be_focused()
    expect(page.get_by_label("Queue", exact=True)).to_have_value("half-typ")
    page.get_by_label(f"Select {task}").check()
    page.get_by_role("button", name="Ready selected").click()
    page.get_by_role("button", name="Ready 1 task").click()
    assert cluster.wait_for_task("a", task)["state"] == "succeeded"


def acquire(cluster: SecuredCluster, name: str) -> None:
    status, response = cluster.request("a", "POST", f"/v1/locks/{name}/acquire", {"owner": "ann", "ttl": 300})
    assert status in (200, 201), response


def test_live_update_never_changes_the_target_of_a_button(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    acquire(cluster, "swap-c")
    log_in()
    page.goto(cluster.url("a") + "/ui/locks?prefix=swap")
    button = page.get_by_role("button", name="Force release")
    original = button.element_handle()
    acquire(cluster, "swap-b")
    expect(button).to_have_count(2)
    assert original.evaluate("button => button.form.elements.name.value") == "swap-c"

    page.clock.set_fixed_time(0)
    button.first.hover()
    acquire(cluster, "swap-a")
    page.evaluate("refresh()")
    assert button.count() == 2
    page.clock.set_fixed_time(60)
    expect(button).to_have_count(3)


def test_live_update_keeps_focus_in_task_list(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    cluster.submit("a", "builtin.noop", held=True, queue="focus")
    log_in()
    page.goto(cluster.url("a") + "/ui/tasks?queue=focus&isEqualNode=1")
    page.get_by_label("Select page").focus()
    cluster.submit("a", "builtin.noop", held=True, queue="focus")
    page.evaluate("refresh()")
    expect(page.locator("tbody tr")).to_have_count(2)
    assert page.evaluate("document.activeElement.matches('[data-select-all]')")


def test_tenant_sees_only_its_namespace(
    page: Page, cluster: SecuredCluster, log_in: LogIn, console_errors: list[str]
) -> None:
    own = cluster.submit("a", "builtin.echo", namespace="shop")
    foreign = cluster.submit("a", "builtin.fail", namespace="bank", queue="bank-wires")
    cluster.wait_for_tasks("a", [own, foreign])
    log_in(principal="shop")
    expect(page.get_by_label("Namespace", exact=True).get_by_role("option")).to_have_text(["shop"])
    menu = page.get_by_role("navigation", name="Main").get_by_role("link").all_inner_texts()
    assert "Cluster" not in menu
    for label in menu[1:]:
        open_menu(page, label)
        assert "bank" not in page.content()
    open_menu(page, "Tasks")
    expect(page.locator("tbody tr")).to_have_count(1)
    assert console_errors == []
    page.goto(f"{cluster.url('a')}/ui/task?id={foreign}")
    expect(page.get_by_role("heading", level=1)).to_have_text("No access")
    assert "bank" not in page.content()
    assert_accessible(page)
    assert "403" in console_errors.pop()


def test_operator_watches_leader_die_and_transfers_leadership_back(
    page: Page, cluster: SecuredCluster, log_in: LogIn
) -> None:
    old = cluster.leader()
    assert old is not None
    viewer = next(peer for peer in cluster.ids if peer != old)
    log_in(viewer)
    open_menu(page, "Cluster")
    expect(page.locator(f"#peer-{old} .badge").first).to_have_text("leader")
    cluster.kill(old)
    try:
        expect(page.locator(f"#peer-{old} .badge")).to_have_text(["unreachable"])
        expect(page.locator(".peer .badge", has_text="leader")).to_have_count(1)
        expect(page.locator("#cluster-timeline")).to_contain_text(f"{cluster.leader()} was elected leader")
        expect(page.locator("td .badge", has_text="broken")).to_have_count(4)
        eventually(lambda: not any(p["session"] for p in cluster.view(viewer)["peers"] if p["id"] == old), 30)
        page.reload()
        expect(page.locator(f"#peer-{old}")).to_contain_text(re.compile(r"Replication lag\s*unknown"))
        expect(page.locator(f"#peer-{old}").get_by_role("link")).to_have_text(cluster.url(old))
        assert_accessible(page)
    finally:
        cluster.start(old)
        cluster.wait_until_ready()
    expect(page.locator("#cluster-timeline")).to_contain_text(f"{old} restarted")
    confirm(page, "Drain", f"#peer-{old}")
    page.locator(f"#peer-{old}").get_by_role("button", name="Resume").click()
    confirm(page, "Make leader", f"#peer-{old}")
    expect(page.get_by_role("status")).to_contain_text(f"Peer {old} is the leader")


@pytest.mark.parametrize("url", ["queues", "tasks?search=text"])
def test_page_of_dead_peer_hides_its_status_and_links_to_other_peers(
    page: Page, cluster: SecuredCluster, log_in: LogIn, console_errors: list[str], url: str
) -> None:
    log_in("c")
    page.goto(f"{cluster.url('c')}/ui/{url}")
    expect(page.get_by_text("3 of 3 online")).to_be_visible()
    cluster.kill("c")
    try:
        expect(page.get_by_role("alert")).to_contain_text("has not been updated")
        expect(page.get_by_text("3 of 3 online")).to_be_hidden()
        assert_accessible(page)
        page.get_by_role("alert").get_by_role("link", name="peer a").click()
        page.wait_for_url(f"{cluster.url('a')}/ui/login?next={quote(url, safe='')}")
    finally:
        cluster.start("c")
        cluster.wait_until_ready()
    console_errors[:] = [error for error in console_errors if "net::ERR_" not in error]


def test_broken_link_between_other_peers_is_shown(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    leader = cluster.leader()
    assert leader is not None
    one, other = (peer for peer in cluster.ids if peer != leader)
    log_in(leader)
    open_menu(page, "Cluster")
    cluster.loop.run(cluster.links.apply(one, other, RESET))
    try:
        expect(page.locator("td .badge", has_text="broken")).to_have_count(2)
    finally:
        cluster.loop.run(cluster.links.apply("abc", "abc"))
    expect(page.locator("td .badge", has_text="broken")).to_have_count(0)


def test_partitioned_peer_shows_its_staleness_and_operator_resolves_conflict(
    page: Page, cluster: SecuredCluster, log_in: LogIn
) -> None:
    task = {"handler": "shop.count_stock", "key": "shelf-12", "partition": {"island": "run", "on_conflict": "ask"}}
    log_in("c")
    open_menu(page, "Reconciliation")
    cluster.loop.run(cluster.links.apply("c", "ab", HOLD))
    try:
        expect(page.locator("#stale")).to_contain_text(re.compile(r"no quorum.*as of [\d.]+ s ago"))
        eventually(lambda: cluster.view("c")["island"] == ["c"], 30, "c reports the partition")
        status, entry = cluster.request("c", "POST", "/v1/tasks?accept=local", task)
        assert status == 202, entry
        expect(page.locator(f"#outbox-{entry['number']}")).to_contain_text(re.compile(r"waiting\s+\w+\s+1\s"))
        eventually(lambda: cluster.request("a", "POST", "/v1/tasks", task)[0] == 201, 30, "the majority accepts it")
        cluster.wait_for_task("a", cluster.request("a", "POST", "/v1/tasks", task)[1]["id"])
        assert_accessible(page)
    finally:
        cluster.loop.run(cluster.links.apply("abc", "abc"))
    cluster.wait_until_ready()
    page.get_by_role("link", name="shop.count_stock").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text("needs intervention")
    assert page.locator("#side-cluster pre").inner_text() != page.locator("#side-island pre").inner_text()
    assert_accessible(page)
    confirm(page, "Keep the offline result")
    expect(page.get_by_role("heading", level=1)).to_contain_text("settled")
    (conflict,) = cluster.request("a", "GET", "/v1/conflicts")[1]["conflicts"]
    assert (conflict["outcome"], conflict["decided_by"]) == ("island", "root")


def create_hostile_objects(cluster: SecuredCluster) -> list[str]:
    """Put the hostile text into every field that accepts free text, and return the URLs of the detail pages."""

    def send(method: str, path: str, body: object = None) -> dict[str, str]:
        status, response = cluster.request("a", method, path, body)
        assert 200 <= status < 300, (path, response)
        return dict(response)

    plain = HOSTILE.replace("\u202e", "")[:100]
    fields = {"args": {"text": HOSTILE}, "labels": {"note": plain[:60]}}
    failed = cluster.submit("a", "shop.misbehave", key=plain, **fields)
    echoed = cluster.submit("a", "builtin.echo", args={HOSTILE: [HOSTILE]})
    cancelled = cluster.submit("a", "builtin.noop", held=True, unique_key=plain)
    send("POST", f"/v1/tasks/{cancelled}/cancel", {"reason": HOSTILE})
    send("PUT", "/v1/schedules/hostile", {"rule": "0 0 1 1 *", "task": {"handler": "shop.misbehave", **fields}})
    send("POST", "/v1/pauses", {"kind": "queue", "name": "default/hostile", "reason": HOSTILE})
    waiting = cluster.submit("a", "builtin.noop", queue="hostile")
    session = send("POST", "/v1/sessions", {"ttl": 300, "label": plain})["id"]
    send("POST", "/v1/locks/hostile/acquire", {"session": session, "owner": plain})
    parent = cluster.submit("a", "shop.split", args={"text": HOSTILE})
    cluster.wait_for_tasks("a", [failed, echoed, parent])
    text = quote(HOSTILE)
    details = [f"task?id={task}" for task in (failed, echoed, cancelled, waiting, parent)]
    return [*details, f"tasks?search={text}&{text}={text}", f"tasks?handler={text}&reason={text}"]


def test_every_page_is_safe_and_accessible_with_hostile_text_in_both_themes_and_on_a_phone(
    page: Page, cluster: SecuredCluster, log_in: LogIn
) -> None:
    details = create_hostile_objects(cluster)
    log_in()
    links = page.get_by_role("navigation", name="Main").get_by_role("link").all()[1:]
    shown = 0
    for url in [link.get_attribute("href") for link in links] + details:
        page.set_viewport_size({"width": 1400, "height": 900})
        page.emulate_media(color_scheme="light")
        page.goto(urljoin(page.url, url))
        assert page.evaluate("[typeof hacked, document.querySelectorAll('main img, body script').length]") == [
            "undefined",
            0,
        ], url
        shown += "<img src=x" in page.inner_text("main")
        assert_accessible(page)
        page.set_viewport_size({"width": 390, "height": 800})
        page.emulate_media(color_scheme="dark")
        assert page.evaluate("document.documentElement.scrollWidth") <= 390, f"{url} is wider than a phone"
        assert_accessible(page)
    assert shown >= len(details)


def test_theme_choice_is_remembered(page: Page, log_in: LogIn) -> None:
    log_in()
    page.get_by_role("button", name="Switch between light and dark").click()
    open_menu(page, "Tasks")
    expect(page.locator("html")).to_have_css("color-scheme", "dark")


async def start_proxy(upstream: str, tls: ssl.SSLContext) -> web.ServerRunner:
    """Serve a peer below `/ops/quorate`, as a reverse proxy does that strips the prefix."""

    async def forward(request: web.BaseRequest) -> web.Response:
        if not request.raw_path.startswith("/ops/quorate/"):
            return web.Response(status=404)
        url = URL(upstream + request.raw_path.removeprefix("/ops/quorate"), encoded=True)
        async with (
            aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar()) as http,
            http.request(
                request.method, url, headers=request.headers, data=await request.read(), ssl=tls, allow_redirects=False
            ) as response,
        ):
            return web.Response(status=response.status, headers=response.headers, body=await response.read())

    runner = web.ServerRunner(web.Server(forward))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return runner


def test_dashboard_works_behind_path_prefix(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    task = cluster.submit("a", "builtin.noop", held=True)
    proxy = cluster.loop.run(start_proxy(cluster.url("a"), cluster.context(None)))
    try:
        log_in(base=f"http://127.0.0.1:{proxy.addresses[0][1]}/ops/quorate")
        open_menu(page, "Tasks")
        page.locator(f"#task-{task}").get_by_role("link").click()
        confirm(page, "Cancel")
        expect(page.get_by_role("heading", level=1)).to_contain_text("cancelled")
        assert f"/ops/quorate/ui/task?id={task}" in page.url
        assert {cookie["path"] for cookie in page.context.cookies()} == {"/ops/quorate/ui"}
        page.close()
    finally:
        cluster.loop.run(proxy.cleanup())
