"""Tests of the text transcript."""

import pytest

from quorate.netsim.live.plan import FAMILIES, kinds_of
from quorate.netsim.report.formatter import FAULT_TEXT, EventFormatter
from quorate.netsim.report.transcript import MAX_LISTED_REQUESTS, format_transcript
from quorate.netsim.scenario.trace import Trace, TraceEvent
from quorate.netsim.workload.clients import ADMINISTRATIVE
from quorate.netsim.world.faults.registry import FAULT_KINDS

STARTS = [TraceEvent(0.0, "start", peer, {"recovery": "fresh"}) for peer in "abc"]
LEADS = TraceEvent(1.0, "role", "b", {"role": "leader", "term": 3})


def request(at: float, n: int, peer: str = "c", key: str = "k7") -> TraceEvent:
    return TraceEvent(at, "invoke", peer, {"n": n, "client": key, "do": "submit", "key": key})


def response(at: float, n: int, outcome: str = "done", detail: str = "T1", key: str = "k7") -> TraceEvent:
    return TraceEvent(at, "response", "c", {"n": n, "client": key, "outcome": outcome, "detail": detail})


def lines(*events: TraceEvent) -> list[str]:
    return [line.strip() for line in format_transcript([*STARTS, *events]).splitlines()][len(STARTS) :]


def test_request_and_response_share_one_line() -> None:
    assert lines(request(1.0, 1), response(1.012, 1)) == ["1.000  a client asks c to submit k7 → accepted"]
    assert lines(request(1.0, 1), response(3.5, 1, "refused", "no_quorum")) == [
        "1.000  a client asks c to submit k7 → rejected (no_quorum) after 2.500 s"
    ]


def test_request_and_response_get_separate_lines_when_a_peer_is_killed_between_them() -> None:
    killed = TraceEvent(1.5, "kill", "c", {})
    assert lines(request(1.0, 1), killed, response(7.0, 1, "unknown", "")) == [
        "1.000  a client asks c to submit k7",
        "1.500  c is killed (kill -9)",
        "7.000  the request to c to submit k7 returns: unknown",
    ]


def test_transcript_marks_request_that_received_no_response() -> None:
    assert lines(request(1.0, 1)) == ["1.000  a client asks c to submit k7 → no response"]


def test_many_requests_are_summarized() -> None:
    many = [event for n in range(MAX_LISTED_REQUESTS + 1) for event in (request(n / 10, n), response(n / 10 + 0.01, n))]
    assert lines(*many) == [f"{many[-1].at:.3f}  request summary: {MAX_LISTED_REQUESTS + 1} accepted"]


def test_transcript_refers_to_task_by_its_idempotency_key() -> None:
    attempt = TraceEvent(2.0, "attempt", "a", {"task": "T1", "fence": 12, "handler": "h"})
    assert lines(request(1.0, 1), response(1.1, 1), attempt)[1] == "2.000  a runs k7 (fence 12)"
    other = TraceEvent(2.0, "attempt", "a", {"task": "0123456789ABCDEF", "fence": 2, "handler": "h"})
    assert lines(other) == ["2.000  a runs task …89ABCDEF (fence 2)"]


def test_transcript_omits_outcome_of_task_attempt_whose_peer_was_killed() -> None:
    started = TraceEvent(2.0, "attempt", "a", {"task": "T1", "fence": 1, "handler": "h"})
    ended = TraceEvent(3.0, "attempt_over", "a", {"task": "T1", "fence": 1, "how": "succeeded"})
    assert len(lines(started, ended)) == 2
    assert lines(started, TraceEvent(2.5, "kill", "a", {}), ended)[-1] == "2.500  a is killed (kill -9)"


def test_transcript_shows_role_change_only_when_a_peer_becomes_leader() -> None:
    follows = TraceEvent(1.2, "role", "a", {"role": "follower", "term": 3})
    assert lines(LEADS, follows) == ["1.000  b becomes leader of term 3"]


def test_transcript_names_the_same_peers_when_a_fault_on_the_leader_ends() -> None:
    partition = TraceEvent(2.0, "fault", "", {"n": 1, "do": "partition", "on": "b", "to": "a, c"})
    healed = TraceEvent(3.0, "fault_over", "", {"n": 1, "do": "partition", "on": "leader"})
    other = TraceEvent(2.5, "role", "a", {"role": "leader", "term": 4})
    assert lines(LEADS, partition, other, healed) == [
        "1.000  b becomes leader of term 3",
        "2.000  fault: b partitioned from a, c",
        "2.500  a becomes leader of term 4",
        "3.000  fault ends: b partitioned from a, c",
    ]


def test_killing_a_peer_appears_once_in_transcript() -> None:
    kill = TraceEvent(2.0, "fault", "", {"n": 1, "do": "kill", "on": "follower"})
    assert lines(LEADS, kill, TraceEvent(2.0, "kill", "a", {}))[1:] == ["2.000  a is killed (kill -9)"]


def test_kill_at_failpoint_is_shown_once_with_description() -> None:
    at = TraceEvent(2.0, "killed_at", "a", {"point": "flush.done"})
    (line,) = lines(at, TraceEvent(2.0, "kill", "a", {}))
    assert line.startswith("2.000  a dies at flush.done (")


def test_invariant_violation_is_last_line_of_transcript() -> None:
    violation = TraceEvent(9.0, "violation", "", {"check": "one_leader", "text": "two of them"})
    assert lines(LEADS, violation)[-1] == "9.000  VIOLATION of one_leader: two of them"


@pytest.mark.parametrize("kind", sorted({*FAULT_KINDS, *kinds_of(FAMILIES)}))
def test_every_fault_kind_has_a_description(kind: str) -> None:
    assert kind in FAULT_TEXT
    fault = TraceEvent(2.0, "fault", "", {"n": 1, "do": kind, "on": "a", "to": "b", "amount": 2.0})
    sentence = EventFormatter([*STARTS, fault]).describe(fault)
    assert kind not in sentence or kind in {"kill", "freeze", "partition", "transfer", "power", "version"}
    assert "{" not in sentence


def test_transcript_describes_raft_learner_events_in_complete_sentences() -> None:
    describe = EventFormatter([]).describe
    assert describe(TraceEvent(1.0, "start", "a", {"recovery": "learner"})) == "a starts as a learner"
    assert describe(TraceEvent(1.0, "role", "a", {"role": "learner", "term": 2})) == "a becomes a learner in term 2"


def test_unknown_event_is_shown_with_its_fields() -> None:
    unknown = TraceEvent(2.0, "odd_thing", "a", {"size": 3})
    assert EventFormatter([unknown]).describe(unknown) == "a: odd thing (size 3)"


def test_truncated_trace_keeps_beginning_and_violations(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.netsim.scenario.trace.MAX_EVENTS", 3)
    trace = Trace(keep=True)
    for n in range(9):
        trace.record(float(n), "message", "a", n=n)
    trace.record(9.0, "violation", check="one_leader", text="two")
    assert [(event.at, event.kind) for event in trace.events[3:]] == [(3.0, "truncated"), (9.0, "violation")]
    assert "only violations follow" in format_transcript([*STARTS, *trace.events])


@pytest.mark.parametrize("do", [*ADMINISTRATIVE, "submit_outbox"])
def test_administrative_requests_are_described_in_plain_words(do: str) -> None:
    trace = Trace(keep=True)
    trace.record(1.0, "control", "b", do=do, key="trip")
    line = format_transcript(trace.events).strip()
    assert line.startswith("1.000  a client asks b to ")
    assert "trip" in line
    assert "_" not in line
