"""Tests for the transcript of a simulated test."""

from quorate.netsim.scenario.trace import TraceEvent
from quorate.testing.transcript import format_transcript


def test_transcript_reports_truncated_trace() -> None:
    assert "the trace is truncated" in format_transcript([TraceEvent(1.0, "truncated", "", {})])
