"""The approval inbox of the FastAPI example, on three peers."""

import shutil
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

import quorate
from quorate.netsim.live.network.ports import free_ports
from tests.browser.conftest import assert_accessible
from tests.examples.test_fastapi import EXAMPLE
from tests.live.processes import START_TIMEOUT_S, LiveCluster
from tests.polling import eventually

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser")]

SERVER = "import inbox, sys, uvicorn; inbox.REFRESH_S = 3600; uvicorn.run(inbox.app, port=int(sys.argv[1]))"
"""Without the periodic refresh, only a waiting read can bring another client's change to the page."""


@pytest.fixture
def peers(tmp_path: Path) -> Iterator[LiveCluster]:
    for name in ("expenses.py", "inbox.py", "inbox.html"):
        shutil.copy(EXAMPLE / name, tmp_path)
    with LiveCluster(tmp_path, more="modules: [expenses]\n").running() as peers:
        yield peers


@pytest.fixture
def url(peers: LiveCluster) -> str:
    (port,) = free_ports(1)
    environment = peers.environment({"QUORATE_ENDPOINTS": ",".join(map(peers.url, peers.ids))})
    peers.processes.start("uvicorn", [sys.executable, "-c", SERVER, str(port)], cwd=peers.directory, env=environment)
    eventually(lambda: "Uvicorn running" in peers.log("uvicorn"), START_TIMEOUT_S, "the application has started")
    return f"http://127.0.0.1:{port}"


def test_inbox_shows_live_state_while_the_leader_is_killed(peers: LiveCluster, url: str, page: Page) -> None:
    page.goto(url)
    rows = {title: page.get_by_role("row").filter(has_text=title) for title in ("Train", "Hotel", "Yacht", "Taxi")}
    for title, row in rows.items():
        page.get_by_label("Title").fill(title)
        page.get_by_label("Amount").fill("12.50")
        page.get_by_role("button", name="Submit").click()
        expect(row.locator(".stage")).to_have_text("pending")
    assert_accessible(page)

    leader = eventually(peers.leader, START_TIMEOUT_S, "the cluster has a leader")
    assert leader is not None
    peers.kill(leader)
    with quorate.Client(list(map(peers.url, peers.ids))) as client:
        client.signal(rows["Train"].get_attribute("id") or "", "approval", True)
    expect(rows["Train"].locator(".stage")).to_have_text("paid")

    decisions = [("Hotel", "Approve", "paid"), ("Yacht", "Reject", "rejected"), ("Taxi", "Withdraw", "cancelled")]
    for title, button, stage in decisions:
        rows[title].get_by_role("button", name=button).click()
        expect(rows[title].locator(".stage")).to_have_text(stage)
        expect(rows[title].get_by_role("button")).to_have_count(0)

    hotel = rows["Hotel"].get_attribute("id")
    contradiction = page.request.post(f"{url}/expenses/{hotel}/decision?approved=false")
    assert contradiction.json() == {"detail": "This expense has already been decided."}
    assert page.request.delete(f"{url}/expenses/key=order-7").status == 404
    assert "Traceback" not in peers.log("uvicorn")
