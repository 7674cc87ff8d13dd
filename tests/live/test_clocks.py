"""Change the wall clock of a real peer, while it runs and while it is off."""

import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from tests.live.processes import LiveCluster
from tests.polling import eventually

pytestmark = pytest.mark.slow

YEAR_S = 365 * 86_400
SHIFT_CLOCK = """
import pathlib, time
time_ns, offset = time.time_ns, pathlib.Path({path!r})
time.time_ns = lambda: time_ns() + int(offset.read_text()) * 10**9
time.time = lambda: time.time_ns() / 1e9
"""


class Site(LiveCluster):
    """A single peer whose wall clock the test can set."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory, "a")
        self._offset = directory / "offset"

    def set_clock(self, ahead_s: float) -> None:
        new = self._offset.with_suffix(".new")
        new.write_text(str(round(ahead_s)))
        new.replace(self._offset)

    def boot(self, ahead_s: float) -> None:
        self.set_clock(ahead_s)
        self.start_patched("a", SHIFT_CLOCK.format(path=str(self._offset)))
        self.wait_until_ready()

    def get(self, path: str) -> Any:
        status, body = self.request("a", "GET", path)
        assert status == 200, body
        return body

    def problems(self) -> list[str]:
        return [problem["kind"] for problem in self.get("/v1/health")["problems"] if "clock" in problem["kind"]]

    def set_schedule(self, rule: str) -> None:
        status, body = self.request("a", "PUT", SCHEDULE, {"rule": rule, "task": {"handler": "builtin.noop"}})
        assert status in (200, 201), body


SCHEDULE = "/v1/schedules/job"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    site = Site(tmp_path)
    try:
        site.boot(0)
        yield site
    finally:
        site.stop()


def test_brief_jump_is_reported_and_changes_nothing(site: Site) -> None:
    site.set_schedule("every 1s")
    first = site.wait_for_task("a", site.submit("a", "builtin.noop", key="once"))
    tomorrow = site.submit("a", "builtin.noop", not_before=(datetime.now(UTC) + timedelta(days=1)).isoformat())
    site.set_clock(YEAR_S)
    site.wait_for_task("a", site.submit("a", "builtin.noop"))
    assert site.problems() == ["clock_implausible"]
    eventually(lambda: "clock_implausible" in site.log("a"), 30)
    site.set_clock(0)
    fired = site.get(SCHEDULE)["fired"]
    eventually(lambda: site.get(SCHEDULE)["fired"] > fired + 1, 30)
    assert site.task("a", tomorrow)["state"] == "scheduled"
    assert site.request("a", "POST", "/v1/tasks", {"handler": "builtin.noop", "key": "once"})[1]["id"] == first["id"]
    assert site.problems() == []


def test_delay_elapses_after_a_boot_in_1970(site: Site) -> None:
    site.kill("a")
    site.boot(60 - time.time())
    assert site.wait_for_task("a", site.submit("a", "builtin.noop", delay=1))["state"] == "succeeded"
    assert site.problems() == ["clock_implausible"]


def test_outage_runs_a_schedule_once_and_logs_each_dropped_occurrence(site: Site) -> None:
    due = datetime.now(UTC) + timedelta(hours=2)
    site.set_schedule(f"{due.minute} {due.hour} * * *")
    site.kill("a")
    site.boot(2 * 86_400 + 8 * 3_600)
    eventually(lambda: site.log("a").count("schedule_occurrence_missed") == 2, 30)
    assert f"{due:%Y-%m-%dT%H:%M}" in site.log("a")
    assert (site.get(SCHEDULE)["fired"], site.get(SCHEDULE)["missed"]) == (1, 2)
