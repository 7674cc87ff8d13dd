"""What operators do on the page of a workflow."""

import re
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import LogIn, SecuredCluster, assert_accessible
from tests.browser.test_dashboard import HOSTILE, confirm, open_menu

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("browser")]


def open_waiting_workflow(page: Page, cluster: SecuredCluster, text: str = "") -> str:
    task = cluster.submit("a", "shop.fulfil", args={"order": 1, "text": text})
    page.goto(f"{cluster.url('a')}/ui/task?id={task}")
    expect(page.locator(".workflow-status")).to_contain_text("Waiting for signal approval or a timer")
    return task


def send_signal(page: Page, value: str) -> None:
    page.get_by_label("JSON value").fill(value)
    page.get_by_role("button", name="Send signal").click()


def test_operator_sees_the_wait_sends_a_signal_and_cancels(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    log_in()
    open_waiting_workflow(page, cluster, HOSTILE)
    expect(page.get_by_label("Signal", exact=True)).to_have_value("approval")
    expect(page.locator("#progress")).to_contain_text("25%")
    for scheme in ("light", "dark"):
        page.emulate_media(color_scheme=scheme)
        assert_accessible(page)
    send_signal(page, "yes")
    assert "double quotes" in page.get_by_label("JSON value").evaluate("input => input.validationMessage")
    send_signal(page, "true")
    expect(page.get_by_role("status")).to_have_text("The signal approval was sent.")
    rows = [
        r"shop\.label\s+step.*succeeded.*handlers\.py:\d+",
        r"shop\.collect\s+step.*succeeded",
        r"Wait for approval, up to 3 d\s+signal wait.*ended early",
        r"approval\s+signal\s*true",
        r"Wait for 14 d.*waiting",
    ]
    expect(page.locator("#calls tbody tr")).to_have_text([re.compile(row, re.S) for row in rows])
    expect(page.locator(".log-text")).to_have_text(["printed a label"])
    assert page.evaluate("window.hacked") is None
    confirm(page, re.compile("^Cancel"))
    expect(page.get_by_role("heading", level=1)).to_contain_text("cancelled")


def test_live_update_keeps_the_signal_that_is_being_typed(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    log_in()
    task = open_waiting_workflow(page, cluster)
    page.get_by_label("JSON value").fill('{"half')
    cluster.request("a", "POST", f"/v1/tasks/{task}/signals/approval", {"value": True})
    expect(page.locator(".workflow-status")).to_contain_text("Waiting for a timer")
    expect(page.get_by_label("JSON value")).to_be_focused()
    expect(page.get_by_label("JSON value")).to_have_value('{"half')
    expect(page.get_by_label("Signal", exact=True)).to_have_value("approval")


def test_operator_repeats_and_skips_a_failed_compensation(page: Page, cluster: SecuredCluster, log_in: LogIn) -> None:
    log_in()
    open_waiting_workflow(page, cluster, "a large value " * 10_000)
    send_signal(page, "false")
    expect(page.locator(".workflow-status")).to_contain_text("the account of order 1 is closed")
    expect(page.locator("#progress")).to_have_count(0)
    assert_accessible(page)
    page.get_by_role("button", name="Repeat compensation").click()
    expect(page.locator("#calls tr", has_text="repeated")).to_contain_text("is closed")
    confirm(page, "Skip compensation")
    expect(page.locator(".workflow-status")).to_contain_text("which the saga has not undone")
    expect(page.get_by_role("button", name="Retry from the start")).to_be_visible()
    failed_url = page.url
    confirm(page, "Retry from the failure")
    # The workflow receives the refusal again, and its new compensation fails too.
    expect(page.locator(".workflow-status")).to_contain_text("the account of order 1 is closed")
    assert page.url == failed_url


def test_operator_follows_a_failed_child_and_retries_its_workflow(
    page: Page, cluster: SecuredCluster, log_in: LogIn, tmp_path: Path
) -> None:
    task = cluster.submit("a", "shop.pay", args={"order": 7, "approval": str(tmp_path / "approved")})
    cluster.wait_for_task("a", task)
    log_in()
    page.goto(f"{cluster.url('a')}/ui/task?id={task}")
    page.locator("#calls").get_by_role("link", name="shop.charge").click()
    page.get_by_role("link", name="Open the parent").click()
    (tmp_path / "approved").touch()
    page.get_by_role("button", name="Retry").click()
    expect(page.get_by_role("heading", level=1)).to_contain_text(re.compile(r"shop\.pay\s+succeeded"))
    expect(page.locator("#calls .badge")).to_have_text(["failed", "succeeded"])


def test_operator_finds_a_workflow_by_its_awaited_signal_and_answers_it(
    page: Page, cluster: SecuredCluster, log_in: LogIn
) -> None:
    cluster.submit("a", "shop.review", args={"text": "long " * 50 + HOSTILE + " the end"})
    log_in()
    open_menu(page, "Workflows")
    expect(page.locator("tbody tr", has_text="shop.review")).to_contain_text("Waiting for signal verdict")
    expect(page.get_by_role("link", name="shop.inspect")).to_have_count(0)
    assert_accessible(page)
    page.get_by_label("Awaited signal").fill("verdict")
    page.get_by_role("button", name="Filter").click()
    expect(page).to_have_url(re.compile("awaiting=verdict"))
    expect(page.locator("tbody .badge")).to_have_text(["waiting"])
    page.get_by_role("link", name="shop.review").click()
    expect(page.locator("#published")).to_contain_text("in review")
    expect(page.locator("#calls .tag")).to_have_text(
        ["step", "shortened", "child workflow", "shortened", "signal wait"]
    )
    page.get_by_text("Complete result").first.click()
    expect(page.locator("#calls pre", has_text="the end").first).to_be_visible()
    assert_accessible(page)
    assert page.evaluate("window.hacked") is None
    send_signal(page, '"True"')
    expect(page.locator("#notice")).to_contain_text("signal verdict: expected a boolean")
    page.get_by_label("Signal", exact=True).fill("verdikt")
    send_signal(page, "true")
    expect(page.locator("#notice")).to_contain_text("declares no signal 'verdikt'")
    send_signal(page, "true")
    expect(page.locator("#published")).to_contain_text("approved")
