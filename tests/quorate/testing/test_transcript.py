"""Tests for the transcript of a simulated test."""

from quorate.netsim.scenario.trace import TraceEvent
from quorate.testing import Cluster
from quorate.testing.transcript import format_transcript


def test_transcript_reports_truncated_trace() -> None:
    assert "the trace is truncated" in format_transcript([TraceEvent(1.0, "truncated", "", {})])


def test_transcript_names_task_after_its_own_handler(cluster: Cluster) -> None:
    cleanup = {"handler": "builtin.noop"}
    cluster.options(key="order", on_failure=cleanup).submit("builtin.fail").exception()
    assert "builtin.fail order" in cluster.transcript()
    assert "builtin.noop order" not in cluster.transcript()
