"""Tests for the records that a temporary peer leaves in the replicated state."""

from quorate.consensus.protocol.commands import (
    AddBlobs,
    CloseSession,
    ForgetPeer,
    OpenSession,
    Pause,
    PeerDescriptor,
    ReportBlobs,
    ReportErasure,
    StartErasure,
    UpdateSession,
)
from quorate.conversion.blobs import identify
from tests.consensus.fsm.harness import TTL_MS, LogHarness, check_invariants, copy_of, new

WORKER = "pod-1.abcd2345"
BLOB = identify("default", b"x" * 100_000)


def join() -> LogHarness:
    """Return a harness in which every table that can name a peer has a record of the worker."""
    log = LogHarness()
    log.open("a")
    log.done(OpenSession(WORKER, 1, TTL_MS, PeerDescriptor("", 10, ("h",)), build="0.1.0+w"), WORKER)
    log.done(AddBlobs(WORKER, "disk", (BLOB,), {"a": "disk-a"}), WORKER)
    log.done(ReportBlobs(WORKER, "disk", {BLOB: True}), WORKER)
    log.done(StartErasure())
    log.done(ReportErasure(WORKER, "disk", log.machine.erasure_index, ("a", WORKER)), WORKER)
    log.done(Pause("peer", WORKER))
    return log


def test_state_does_not_name_a_forgotten_peer() -> None:
    log = join()
    log.done(CloseSession(WORKER, 1), WORKER)
    assert WORKER in repr(log.machine.dump())
    log.done(ForgetPeer(WORKER))
    assert WORKER not in repr(log.machine.dump())
    assert copy_of(log.machine).state_hash == log.machine.state_hash
    check_invariants(log.machine)


def test_peer_with_a_session_is_not_forgotten() -> None:
    log = join()
    log.done(ForgetPeer(WORKER))
    assert WORKER in log.machine.proposers
    assert WORKER in log.machine.blobs.records[BLOB].holders
    assert ("peer", WORKER) in log.machine.pauses


def test_operations_around_the_deletion_in_one_entry_leave_a_consistent_state() -> None:
    log = join()
    late = [log.op(command, WORKER) for command in (CloseSession(WORKER, 1), UpdateSession(WORKER, 1, 1))]
    log.entry([late[0], log.op(ForgetPeer(WORKER)), late[1]])
    assert copy_of(log.machine).state_hash == log.machine.state_hash
    log.done(ForgetPeer(WORKER))
    assert WORKER not in repr(log.machine.dump())


def test_lost_temporary_peer_gets_no_failure_report_but_its_task_is_blamed() -> None:
    log = LogHarness()
    log.open(WORKER)
    log.submit(new(1))
    log.claim(1, WORKER)
    log.wait(TTL_MS)
    assert (log.state(1), log.task(1).peer_failures) == ("ready", 1)
    assert not log.machine.failures
