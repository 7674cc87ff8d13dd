"""Tests for the server-sent events parser."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from quorate.client.protocol.sse import Event, EventReader

STREAM = (
    b'retry: 1000\n\n: still here\n\nevent: gap\ndata: {"after":"1.0"}\n\n'
    b'id: 7.1\nevent: task\ndata: {"kind":"ready"}\n\nid:7.2\r\nevent:task\r\ndata:{"n":\r\ndata: 2}\r\n\r\n'
)
EVENTS = [Event("", "gap", {"after": "1.0"}), Event("7.1", "task", {"kind": "ready"}), Event("7.2", "task", {"n": 2})]


@given(st.lists(st.integers(0, len(STREAM))))
def test_parsing_is_independent_of_chunk_boundaries(cuts: list[int]) -> None:
    reader = EventReader()
    offsets = [0, *sorted(cuts), len(STREAM)]
    chunks = [STREAM[start:end] for start, end in pairwise(offsets)]
    assert [event for chunk in chunks for event in reader.feed(chunk)] == EVENTS
    assert reader.last_id == "7.2"


def test_incomplete_event_is_not_returned() -> None:
    reader = EventReader()
    assert reader.feed(STREAM + b"id: 8.0\nevent: task\ndata: {}\n") == EVENTS
    assert reader.last_id == "7.2"
