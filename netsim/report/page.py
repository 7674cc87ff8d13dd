"""Render the HTML report with its data, styles and script inlined.

Invariants:
- The page loads no external resources.
- All text from the run is escaped and cannot become markup or code.
"""

import html
from collections.abc import Sequence
from importlib.resources import files

import msgspec

from quorate.netsim.report.model import Chart, build_chart
from quorate.netsim.scenario.trace import TraceEvent

ASSETS = ("page.html", "page.css", "page.js")


def render_page(
    title: str, peers: Sequence[str], events: Sequence[TraceEvent], facts: dict[str, str], transcript: str
) -> str:
    """Return the report as one HTML document. `facts` holds the labels and values for its header."""
    chart = build_chart(title, peers, events, facts)
    template, style, script = (files(__package__).joinpath(name).read_text("utf-8") for name in ASSETS)
    filled = {
        "title": html.escape(title),
        "verdict": _verdict(chart),
        "facts": "".join(f"<dt>{html.escape(name)}</dt><dd>{html.escape(text)}</dd>" for name, text in facts.items()),
        "summary": html.escape(_summary(chart)),
        "transcript": html.escape(transcript),
        "style": style,
        "program": script,
        "data": as_script_data(chart),
    }
    for name, text in filled.items():
        template = template.replace(f"<!--{name}-->", text)
    return template


def as_script_data(chart: Chart) -> str:
    """Encode the chart as JSON that is safe to embed in a script element."""
    encoded = msgspec.json.encode(chart).decode()
    for char in "<>&\u2028\u2029":
        encoded = encoded.replace(char, f"\\u{ord(char):04x}")
    return encoded


def _verdict(chart: Chart) -> str:
    violation = chart.violation
    if violation is None:
        return '<p class="verdict ok">✓ All checks passed.</p>'
    text = html.escape(f"{violation.check}: {violation.text}")
    return f'<p class="verdict bad">✗ At {violation.at:.3f} s: {text}</p>'


def _summary(chart: Chart) -> str:
    """Summarize the chart in one sentence."""
    leaderships = sum(span.kind == "leader" for span in chart.spans)
    return (
        f"{len(chart.peers)} peers, {leaderships} leader terms, {len(chart.faults)} faults, "
        f"{len(chart.tasks)} attempts, {len(chart.requests)} requests."
    )
