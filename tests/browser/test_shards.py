"""What an operator does in the dashboard of a sharded cluster."""

import signal
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import assert_accessible
from tests.browser.test_dashboard import confirm, open_menu
from tests.live.shards import ShardedCluster

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser")]


def test_operator_works_with_other_shards_while_one_is_frozen(page: Page, tmp_path: Path) -> None:
    with ShardedCluster(tmp_path, {"office": "a", "north": "b", "south": "c"}).running() as cluster:
        tasks = {name: cluster.submit("a", "builtin.noop", namespace=name, held=True) for name in ("north", "south")}
        page.goto(cluster.url("a") + "/ui")
        expect(page.locator("#shard-south .badge")).to_have_text("ok")
        cluster.signal("c", signal.SIGSTOP)
        expect(page.locator("#shard-south .badge")).to_have_text("unreachable")
        assert_accessible(page)

        open_menu(page, "Tasks")
        expect(page.locator("#incomplete")).to_contain_text("Shard south is unreachable")
        page.locator(f"#task-{tasks['north']}").get_by_role("link").click()
        confirm(page, "Cancel")
        expect(page.get_by_role("heading", level=1)).to_contain_text("cancelled")

        failed = cluster.submit("a", "builtin.sequential", namespace="north", args={"steps": ["builtin.fail"]})
        open_menu(page, "Workflows")
        expect(page.locator("#bulk tbody .badge")).to_have_text(["failed"])
        page.locator(f"#task-{failed}").get_by_role("link").click()
        page.get_by_role("button", name="Retry").click()
        expect(page.locator("#notice")).to_contain_text("The task will run again")

        open_menu(page, "Cluster")
        page.get_by_label("Shard", exact=True).select_option("north")
        expect(page.locator("#peer-b")).to_contain_text("leader")
        page.get_by_label("Shard", exact=True).select_option("south")
        expect(page.get_by_role("heading", level=1)).to_have_text("Shard south is unreachable")
        assert_accessible(page)
        cluster.signal("c", signal.SIGCONT)
        expect(page.locator("#peer-c")).to_contain_text("leader")
        confirm(page, "Drain")
        expect(page.get_by_role("status")).to_contain_text("Peer c is drain")
