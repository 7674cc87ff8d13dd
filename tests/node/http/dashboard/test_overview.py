"""The overview page and its charts."""

import re
from urllib.parse import urlencode

from quorate.node.http import HttpSettings
from quorate.node.http.dashboard.charts import Series, build_chart
from quorate.node.http.dashboard.pages.overview import RELATED_PAGES
from quorate.node.http.monitoring.runbooks import RUNBOOKS
from quorate.node.security.authorization import Permissions
from quorate.node.security.tokens import hash_token
from tests.node.http.conftest import OpenSite, Site


async def get_page(site: Site, url: str = "overview", **headers: str) -> str:
    async with site.http.get(f"/ui/{url.replace('&amp;', '&')}", headers=headers) as response:
        assert response.status == 200
        return await response.text()


async def test_idle_cluster_shows_empty_states(site: Site) -> None:
    html = await get_page(site, "overview?window=1h")
    assert "No open failures" in html
    assert html.count("None recorded in the last hour") == 5


async def test_failures_link_to_their_tasks_and_drop_out_when_retried(site: Site) -> None:
    tasks = [site.peer.put() for _ in range(35)]
    for task in tasks:
        site.peer.fail(task)
    html = await get_page(site)
    assert "35 failed" in html
    assert "Failed: latest 35, highest 35." in html
    assert f'href="task?id={tasks[-1]}"' in html
    [url] = re.findall(r'class="failure-title" href="([^"]+)"', html)
    assert tasks[-1] in await get_page(site, url)
    assert (await site.post(f"/v1/tasks/{tasks[-1]}/retry", {}))[0] == 200
    assert "34 failed" in await get_page(site)


async def test_hostile_error_type_is_escaped_and_its_link_works(site: Site) -> None:
    task = site.peer.put()
    site.peer.start(task)
    site.peer.fail_running(task, '"><script>x</script>')
    html = await get_page(site)
    assert "&gt;&lt;script&gt;x" in html
    assert "<script>x" not in html
    assert task in await get_page(site, re.findall(r'class="failure-title" href="([^"]+)"', html)[0])


async def test_runbook_is_shown_without_a_quorum(site: Site) -> None:
    site.peer.quorum = False
    html = await get_page(site)
    assert '<details class="problem bad" id="problem-no_quorum">' in html
    assert "systemctl start quorate@PEER" in html
    assert "quorate docs operations/recovery" in html


async def test_tenant_sees_only_its_namespace(open_site: OpenSite) -> None:
    principals = {"ann": Permissions(frozenset(["shop"]))}
    site = await open_site(HttpSettings(requires_auth=True, tokens={hash_token("t"): "ann"}, principals=principals))
    site.peer.fail(site.peer.put(namespace="bank", handler="shop.ship"))
    site.peer.put(namespace="bank", handler="bank.missing")
    site.peer.fail(site.peer.put(namespace="shop"))
    html = await get_page(site, Authorization="Bearer t")
    assert "shop.charge" in html
    assert "Failed: latest 1, highest 1." in html
    assert "The cluster is working, but 1 task failed" in html
    assert "shop.ship" not in html
    assert "bank" not in html


async def test_related_pages_of_problems_exist(site: Site) -> None:
    assert RELATED_PAGES.keys() <= RUNBOOKS.keys()
    for name, query in RELATED_PAGES.values():
        await get_page(site, f"{name}?{urlencode(query)}")


async def test_problem_links_to_the_tasks_that_it_affects(site: Site) -> None:
    stuck, runnable = site.peer.put(handler="shop.missing"), site.peer.put()
    [url] = re.findall(r'href="([^"]+)">Open the tasks page', await get_page(site))
    html = await get_page(site, url)
    assert stuck in html
    assert runnable not in html


def test_chart_leaves_gaps_for_missing_data() -> None:
    series = Series("p50", "good", [0, 0.15, None, 0.075], filled=True)
    chart = build_chart("Run time", "", ["a", "b", "c", "d"], [series], str, is_duration=True)
    assert chart.ticks == ["150 ms", "100 ms", "50 ms", "0"]
    assert (chart.curves[0].line, chart.curves[0].dots) == ("M 75 600 L 225 0", "M 525 300h0")
    assert chart.tooltips[1:3] == ["b\np50: 0.15", "c\nNo data"]
