"""Tests of the pages for queues, schedules, locks, barriers and circuit breakers."""

import re
from html import unescape
from typing import Any
from urllib.parse import quote

import pytest

from quorate.consensus.fsm.records.resources import Breaker
from quorate.consensus.protocol.commands import Acquire
from quorate.node.http.dashboard.pages import locks, resources
from quorate.node.http.settings import HttpSettings
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from quorate.scheduling.model.breaker import BreakerRule
from tests.node.http.conftest import OpenSite, Site
from tests.node.http.dashboard.visitor import Visitor

HOSTILE = "<script>alert(1)</script>\"'&/?#"
SCHEDULE = {"rule": "0 * * * *", "task": {"handler": "shop.charge"}}


async def send(site: Site, method: str, path: str, body: object = None) -> Any:
    headers = {"Prefer": "wait=0"}
    async with site.http.request(method, path, json=body, headers=headers) as response:
        assert response.ok, await response.text()
        return await response.json(content_type=None)


async def acquire(site: Site, name: str, owner: str = "ann", namespace: str = "default") -> Any:
    path = f"/v1/locks/{quote(name, safe='')}/acquire?namespace={namespace}"
    return await send(site, "POST", path, {"owner": owner, "ttl": 60, "wait": 60})


async def follow_pages(visitor: Visitor, url: str, pattern: str) -> list[Any]:
    page = await visitor.get(url)
    found = re.findall(pattern, page.html)
    for link in re.findall(r'rel="next" href="([^"]+)"', page.html):
        found += await follow_pages(visitor, unescape(link), pattern)
    return found


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("queues", "No queues in use"),
        ("schedules", "No schedules"),
        ("locks", "No locks or barriers in use"),
        ("locks?kind=barrier", "No barriers in use"),
        ("lock?kind=election&name=x", "No holders"),
        ("barrier?name=x", "This barrier is not in use"),
        ("breakers", "All circuit breakers are closed"),
    ],
)
async def test_empty_page_explains_itself(site: Site, url: str, text: str) -> None:
    assert text in (await Visitor(site).get(url)).text


@pytest.mark.parametrize("url", ["locks?kind=x", "lock?kind=barrier&name=x", "queues?cursor=x", "schedules?cursor=YQ"])
async def test_invalid_parameter_is_rejected(site: Site, url: str) -> None:
    assert (await Visitor(site).get(url)).status == 400


async def test_queues_are_counted_separately_in_each_namespace(site: Site) -> None:
    oldest = site.peer.put(namespace="shop", queue="mail")
    site.peer.advance_time(1)
    site.peer.put(namespace="shop", queue="mail")
    site.peer.put(namespace="shop", queue="mail", held=True)
    site.peer.start(site.peer.put(namespace="bank", queue="mail"))
    site.peer.succeed(site.peer.put(namespace="bank", queue="idle"))
    await send(site, "POST", "/v1/pauses", {"kind": "namespace", "name": "bank"})
    found = (await send(site, "GET", "/v1/queues"))["queues"]
    assert [(queue["name"], queue["counts"], queue["oldest_ready_task"], queue["paused_with"]) for queue in found] == [
        ("idle", {}, None, "namespace"),
        ("mail", {"running": 1}, None, "namespace"),
        ("mail", {"ready": 2, "held": 1}, oldest, None),
    ]
    page = await Visitor(site).get("queues")
    assert 'href="tasks?namespace=shop&amp;queue=mail&amp;state=ready">2<' in page.html
    assert f"task?id={oldest}" in page.html


async def test_queue_is_paused_and_resumed(site: Site) -> None:
    site.peer.put(namespace="shop", queue="mail")
    visitor = Visitor(site)
    paused = await visitor.press(await visitor.get("queues"), "Pause")
    assert list(site.peer.machine.pauses) == [("queue", "shop/mail")]
    await visitor.press(paused, "Resume")
    assert not site.peer.machine.pauses


async def test_schedule_is_triggered_paused_and_resumed(site: Site) -> None:
    path = "/v1/schedules/hourly?namespace=shop"
    await send(site, "PUT", path, SCHEDULE)
    visitor = Visitor(site)
    page = await visitor.press(await visitor.get("schedules"), "Run now")
    (task,) = (await send(site, "GET", path))["live"]
    (link,) = re.findall(r'href="(tasks\?[^"]*schedule=[^"]+)"', page.html)
    assert task in (await visitor.get(unescape(link))).html
    page = await visitor.press(page, "Pause")
    assert (await send(site, "GET", path))["paused"]
    await visitor.press(page, "Resume")
    assert not (await send(site, "GET", path))["paused"]


async def test_lists_are_paged_across_namespaces(site: Site) -> None:
    size = max(page.PAGE_SIZE for page in (locks, resources))
    addresses = [(namespace, f"n{n:02}") for namespace in ("a", "a-b", "b") for n in range(size // 2)]
    for namespace, name in addresses:
        site.peer.put(namespace=namespace, queue=name)
        await send(site, "PUT", f"/v1/schedules/{name}?namespace={namespace}", SCHEDULE)
        await acquire(site, name, namespace=namespace)
    visitor = Visitor(site)
    assert await follow_pages(visitor, "queues", r'id="queue-(.+)/(\w+)"') == addresses
    assert await follow_pages(visitor, "schedules", r'id="schedule-(.+)/(\w+)"') == addresses
    lock_link = r'href="lock\?namespace=([\w-]+)&amp;kind=lock&amp;name=(\w+)"'
    assert await follow_pages(visitor, "locks?kind=lock", lock_link) == addresses
    assert await follow_pages(visitor, "locks?prefix=n03", lock_link) == addresses[3 :: size // 2]


async def test_force_release_evicts_only_the_holder_that_was_shown(site: Site) -> None:
    await acquire(site, HOSTILE, "ann" + HOSTILE)
    await acquire(site, HOSTILE, "bob")
    visitor = Visitor(site)
    listing = await visitor.get("locks")
    detail = await visitor.get(unescape(re.findall(r'href="(lock\?[^"]+)"', listing.html)[0]))
    assert re.search(r"Holders .* ann.* Waiters .* bob", detail.text)
    released = await visitor.press(detail, "Force release")
    assert "was asked to release" in released.text
    assert re.search(r"Holders .* ann.* revoked .*Waiters .* bob", released.text, re.IGNORECASE)
    assert all("<script>alert" not in page.html for page in (listing, detail, released))
    (lock,) = (await send(site, "GET", "/v1/locks"))["items"]
    await site.http.delete(f"/v1/sessions/{lock['holders'][0]['session']}")
    assert 'role="alert">' in (await visitor.press(listing, "Force release")).html
    (lock,) = (await send(site, "GET", "/v1/locks"))["items"]
    assert [holder["owner"] for holder in lock["holders"]] == ["bob"]


async def test_lock_held_by_an_attempt_links_to_its_task(site: Site) -> None:
    task = site.peer.put()
    site.peer._apply(Acquire("lock", "default", ("ledger",), f"{task}.{site.peer.start(task)}", "", "key"))
    assert f'href="task?id={task}"' in (await Visitor(site).get("locks")).html


async def test_list_shows_the_number_of_holders_but_not_all_of_them(site: Site) -> None:
    for n in range(12):
        await send(site, "POST", "/v1/locks/pool/acquire?kind=semaphore", {"owner": f"w{n}", "ttl": 60, "limit": 20})
    (semaphore,) = (await send(site, "GET", "/v1/locks?kind=semaphore"))["items"]
    assert (len(semaphore["holders"]), semaphore["holding"]) == (10, 12)
    assert "w11" in (await Visitor(site).get("lock?kind=semaphore&name=pool")).text


@pytest.mark.parametrize(("button", "status"), [("Release", 200), ("Break", 409)])
async def test_barrier_action_ends_only_the_wait_that_was_shown(site: Site, button: str, status: int) -> None:
    async def arrive(key: str) -> int:
        body = {"party": HOSTILE, "parties": 2}
        return (await site.post("/v1/barriers/phase/arrive", body, Prefer="wait=0", Idempotency_Key=key))[0]

    await arrive("first")
    visitor = Visitor(site)
    assert "1 of 2" in (await visitor.get("locks")).text
    page = await visitor.get("barrier?name=phase")
    assert "&lt;script&gt;" in page.html
    await visitor.press(page, button)
    assert await arrive("first") == status
    await arrive("second")
    assert "has already ended" in (await visitor.press(page, button)).text
    assert await arrive("second") == 202


async def test_open_breaker_is_listed_and_reset(site: Site) -> None:
    breaker = Breaker("handler", "shop.charge", BreakerRule(), "open", site.peer.machine.elapsed + 30_000)
    store = site.peer.machine._store
    store.breakers.put(breaker)
    visitor = Visitor(site)
    page = await visitor.get("breakers")
    assert "shop.charge handler open next trial in 30 s" in page.text
    assert "next trial" not in (await visitor.press(page, "Reset")).text


async def test_tenant_sees_only_its_namespace_and_viewer_gets_no_buttons(open_site: OpenSite) -> None:
    principals = {
        "root": Permissions(),
        "tenant": Permissions(frozenset({"shop"})),
        "viewer": Permissions(granted=frozenset({"read"})),
    }
    tokens = {hash_token(name): name for name in principals}
    site = await open_site(HttpSettings(requires_auth=True, tokens=tokens, principals=principals))
    site.http.headers["Authorization"] = "Bearer root"
    for namespace in ("shop", "bank"):
        name = f"of-{namespace}"
        site.peer.put(namespace=namespace, queue=name)
        await send(site, "PUT", f"/v1/schedules/{name}?namespace={namespace}", SCHEDULE)
        await acquire(site, name, namespace=namespace)
    del site.http.headers["Authorization"]
    tenant, viewer = Visitor(site), Visitor(site)
    await tenant.log_in("tenant")
    await viewer.log_in("viewer")
    for url in ("queues", "schedules", "locks"):
        page = await tenant.get(url)
        assert ("of-shop" in page.html, "bank" in page.html) == (True, False), url
        assert (await tenant.get(f"{url}?namespace=bank")).status == 403
        page = await viewer.get(url)
        assert "of-bank" in page.html
        assert re.findall(r'method="post" action="([\w-]+)', page.html) == ["logout"]
    for path in ("/v1/queues", "/v1/locks?all_namespaces=true", "/v1/barriers?all_namespaces&namespace=shop"):
        assert (await site.get(path, Authorization="Bearer tenant"))[0] == 403
