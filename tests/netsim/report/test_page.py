"""Tests of the HTML report."""

import json
import re
import shutil
import subprocess
from html.parser import HTMLParser
from pathlib import Path

import pytest

from quorate.netsim.report.page import build_chart, render_page
from quorate.netsim.runner import loader
from quorate.netsim.runner.play import RunResult, record_run
from quorate.netsim.scenario.trace import TraceEvent

SCENARIOS = Path(loader.__file__).parents[1] / "scenarios"
VOID = {"meta", "input", "br", "link", "img"}
EVIL = '</script><script>alert("x")</script><!--data-->&amp;'


class Outline(HTMLParser):
    """Collects the open tags, element IDs and external references of a page."""

    def __init__(self) -> None:
        super().__init__()
        self.open: list[str] = []
        self.ids: list[str] = []
        self.references: list[str] = []
        self.scripts = 0
        self.data = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given = dict(attrs)
        self.ids += [value for name, value in attrs if name == "id" and value]
        self.references += [value for name, value in attrs if name in ("src", "href", "action") and value]
        self.scripts += tag == "script"
        if tag not in VOID:
            self.open.append(tag if given.get("id") != "run" else "data")

    def handle_endtag(self, tag: str) -> None:
        last = self.open.pop()
        assert last == tag or (last == "data" and tag == "script"), f"<{last}> is closed by </{tag}>"

    def handle_data(self, data: str) -> None:
        if self.open and self.open[-1] == "data":
            self.data += data


def outline(text: str) -> Outline:
    parsed = Outline()
    parsed.feed(text)
    parsed.close()
    assert not parsed.open, f"unclosed tags: {parsed.open}"
    return parsed


@pytest.fixture(scope="module")
def run() -> RunResult:
    return record_run(loader.load_scenario(SCENARIOS / "old_leader_returns.yaml"), messages=True)


@pytest.fixture(scope="module")
def text(run: RunResult) -> str:
    return render_page("old leader", run.events, {"seed": "4"}, run.transcript)


def test_page_is_well_formed_and_self_contained(text: str) -> None:
    parsed = outline(text)
    assert parsed.references == []
    assert len(parsed.ids) == len(set(parsed.ids))
    assert not re.search(r"url\(|@import|https?://(?!www\.w3\.org/2000/svg)", text)


def test_page_has_every_element_that_its_script_uses(text: str) -> None:
    referenced = set(re.findall(r'byId\("([a-z-]+)"\)', text))
    assert referenced
    assert referenced <= set(outline(text).ids)


def test_page_includes_transcript(text: str, run: RunResult) -> None:
    assert run.transcript.splitlines()[3].strip() in text
    assert "<noscript>" in text


@pytest.mark.skipif(shutil.which("node") is None, reason="Node.js is not installed")
def test_script_is_valid_javascript(text: str, tmp_path: Path) -> None:
    script = tmp_path / "page.js"
    script.write_text(text.rpartition("<script>")[2].partition("</script>")[0])
    finished = subprocess.run(["node", "--check", str(script)], capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr


def test_page_escapes_text_from_the_run() -> None:
    events = [
        TraceEvent(0.0, "start", "a", {}),
        TraceEvent(1.0, "invoke", "a", {"n": 1, "do": EVIL, "key": EVIL}),
        TraceEvent(2.0, "violation", "", {"check": EVIL, "text": EVIL}),
    ]
    parsed = outline(render_page(EVIL, events, {EVIL: EVIL}, EVIL))
    assert parsed.scripts == 2
    assert json.loads(parsed.data)["violation"]["text"] == EVIL


def test_timeline_chart_shows_the_events_recorded_in_the_simulation_trace(run: RunResult) -> None:
    chart = build_chart(run.events)
    leaders = [(span.peer, span.term) for span in chart["spans"] if span.kind == "leader"]
    assert leaders[:2] == [("b", 1), ("c", 2)]
    (partition,) = chart["faults"]
    assert (partition.kind, partition.on, partition.to, partition.since, partition.until) == (
        "partition",
        ["b"],
        ["a", "c"],
        2.0,
        8.0,
    )
    assert {request.kind for request in chart["requests"]} == {"done", "ok", "unknown", "no_quorum"}
    assert len(chart["tasks"]) == 4
    assert chart["messages"]
    assert chart["violation"] is None


@pytest.mark.parametrize("outcome", ["refused", "no_quorum", "unknown", "gone", "unanswered"])
def test_unsuccessful_requests_have_their_own_color(outcome: str) -> None:
    assert f".request.{outcome}" in render_page("t", [], {}, "")


def test_overlapping_bars_get_separate_rows() -> None:
    def attempt(at: float, kind: str, fence: int) -> TraceEvent:
        return TraceEvent(at, kind, "a", {"task": "T", "fence": fence, "how": "succeeded"})

    events = [
        attempt(1.0, "attempt", 1),
        attempt(2.0, "attempt", 2),
        attempt(3.0, "attempt_over", 1),
        attempt(3.5, "attempt", 3),
        TraceEvent(4.0, "kill", "a", {}),
        TraceEvent(9.0, "settled", "", {}),
    ]
    chart = build_chart(events)
    assert [(task.row, task.until, task.kind) for task in chart["tasks"]] == [
        (0, 3.0, "succeeded"),
        (1, 4.0, "killed"),
        (0, 4.0, "killed"),
    ]
    assert chart["task_rows"] == {"a": 2}


def test_chart_shows_peer_as_down_or_frozen_until_it_resumes() -> None:
    events = [
        TraceEvent(0.0, "start", "a", {}),
        TraceEvent(1.0, "kill", "a", {}),
        TraceEvent(2.0, "start", "a", {}),
        TraceEvent(3.0, "freeze", "a", {}),
        TraceEvent(4.0, "thaw", "a", {}),
        TraceEvent(5.0, "role", "a", {"role": "leader", "term": 2}),
        TraceEvent(6.0, "settled", "", {}),
    ]
    spans = build_chart(events)["spans"]
    assert [(span.kind, span.since, span.until) for span in spans] == [
        ("down", 1.0, 2.0),
        ("frozen", 3.0, 4.0),
        ("leader", 5.0, 6.0),
    ]
