"""Tests for the deduplication of proposals."""

import msgspec

from quorate.consensus.fsm.proposal_dedup import WINDOW
from quorate.consensus.protocol.commands import Command, Done, Op, OpenSession, PeerDescriptor, Refused, Submit
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, content, copy_of, encode, id_of, new

SUBMIT = Submit((new(1),))


def op(number: int, command: Command = SUBMIT, floor: int = 0, peer: str = "a", incarnation: int = 1) -> msgspec.Raw:
    return msgspec.Raw(encode(Op(peer, incarnation, number, floor, encode(command))))


def test_duplicate_operation_returns_cached_result() -> None:
    log = LogHarness()
    first = log.entry([op(5), op(5)]).results
    assert first == [("a", 1, 5, Done([id_of(1)]))] * 2
    before = content(log.machine)
    assert log.entry([op(5)]).results == first[:1]
    assert content(log.machine) == before
    assert log.machine.recorded("a", 1, 5) == Done([id_of(1)])


def test_duplicate_of_rejected_proposal_is_rejected_even_if_it_would_now_be_valid() -> None:
    log = LogHarness()
    impossible = Submit((new(2, after=(1,)),))
    (result,) = log.entry([op(1, impossible)]).results
    log.submit(new(1))
    assert log.entry([op(1, impossible)]).results == [result]
    assert id_of(2) not in log.machine.tasks


def test_duplicate_operation_is_ignored_after_proposer_acknowledged_its_result() -> None:
    log = LogHarness()
    log.entry([op(1), op(2, Submit((new(2),)), floor=2)])
    assert log.machine.recorded("a", 1, 1) == Done([id_of(1)]), "the outcomes of one entry are dropped together"
    log.entry([op(3, Submit((new(3),)), floor=3)])
    assert log.machine.recorded("a", 1, 1) is None
    before = content(log.machine)
    assert log.entry([op(0, Submit((new(4),)), floor=3)]).results == []
    assert content(log.machine) == before
    check_invariants(log.machine)


def test_proposal_is_rejected_if_its_sequence_number_is_beyond_deduplication_window() -> None:
    log = LogHarness()
    (result,) = log.entry([op(WINDOW)]).results
    assert isinstance(result[3], Refused)
    assert result[3].reason == "window"
    assert log.machine.recorded("a", 1, WINDOW) is None
    assert isinstance(log.entry([op(WINDOW, floor=1)]).results[0][3], Done)


def test_dedup_table_drops_acknowledged_results() -> None:
    log = LogHarness()
    for number in range(1, 500):
        log.entry([op(number, Submit(()), floor=max(0, number - 3))])
    assert len(log.machine._store.proposal_results.records) == 4
    check_invariants(log.machine)


def test_operation_proposed_before_peer_restarted_is_rejected() -> None:
    log = LogHarness()
    log.entry([op(1, OpenSession("a", 2, TTL_MS, PeerDescriptor("", 1, ())), incarnation=2)])
    before, cached = content(log.machine), dict(log.machine._store.proposal_results.records)
    change = log.entry([op(1)])
    assert [result[3].reason for result in change.results if isinstance(result[3], Refused)] == ["superseded"]
    assert log.machine.recorded("a", 1, 1) is None
    assert content(log.machine) == before
    assert log.machine._store.proposal_results.records == cached


def test_peer_restart_clears_cached_results_of_its_proposals() -> None:
    log = LogHarness()
    log.entry([op(1)])
    log.entry([op(1, Submit((new(2),)), incarnation=2)])
    assert log.machine.recorded("a", 2, 1) == Done([id_of(2)])
    assert log.machine.recorded("a", 1, 1) is None
    check_invariants(log.machine)


def test_proposal_from_before_peer_restart_is_rejected_after_newer_one_in_same_log_entry() -> None:
    log = LogHarness()
    results = log.entry([op(1), op(1, Submit((new(2),)), incarnation=2), op(2)]).results
    assert [type(result[3]) for result in results] == [Done, Done, Refused]
    check_invariants(log.machine)


def test_cached_results_survive_snapshot() -> None:
    log = LogHarness()
    log.entry([op(1), op(2, Submit((new(2, after=(9,)),)))])
    check_invariants(log.machine)
    other = copy_of(log.machine)
    for number in (1, 2):
        assert other.recorded("a", 1, number) == log.machine.recorded("a", 1, number) is not None
