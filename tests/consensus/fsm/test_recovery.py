"""The fencing tokens of a cluster that was created by a recovery or a restore."""

from pathlib import Path

import pytest

from quorate.consensus.fsm import SnapshotRestore, StateMachine
from quorate.consensus.fsm.recovery import FALLBACK_JUMP, LATEST_MS, token_floor
from quorate.consensus.protocol.codec import encode_entry, encode_recovery_entry
from quorate.consensus.protocol.commands.coordination import OpenClientSession
from quorate.guards import FenceRejectedError, files
from quorate.guards.fence import parse_fence
from quorate.scheduling.model.hlc import EARLIEST_PLAUSIBLE_MS, next_stamp
from quorate.scheduling.model.types import MAX_MS
from tests.consensus.fsm.coordination.builders import acquire_command
from tests.consensus.fsm.harness import LogHarness

DAY_MS = 86_400_000
NOW_MS = EARLIEST_PLAUSIBLE_MS + 700 * DAY_MS


def last_token(*entries: bytes) -> int:
    """Apply the entries, and return the token counter after a round trip through a snapshot."""
    machine, restore = StateMachine(), SnapshotRestore()
    for index, entry in enumerate(entries, 2):
        machine.apply(index, 1, entry)
    snapshot = machine.begin_snapshot()
    while chunk := snapshot.chunk(1_000):
        restore.feed(chunk)
    return restore.finish()._store.now.fence


def test_later_restore_of_same_data_starts_at_much_higher_token() -> None:
    first, second = (last_token(encode_recovery_entry(NOW_MS + days * DAY_MS)) for days in (0, 1))
    assert first > 2**48
    assert second - first > 3.5e11


def test_clock_that_is_behind_the_data_is_not_used() -> None:
    written = encode_entry(1, next_stamp(0, NOW_MS), False, [])
    assert last_token(written, encode_recovery_entry(EARLIEST_PLAUSIBLE_MS)) == token_floor(NOW_MS)


def test_tokens_still_jump_if_an_earlier_recovery_used_a_fast_clock() -> None:
    fast = encode_recovery_entry(NOW_MS + 365 * DAY_MS)
    assert last_token(fast, encode_recovery_entry(NOW_MS)) == last_token(fast) + FALLBACK_JUMP


@pytest.mark.parametrize("wall_ms", [0, LATEST_MS, MAX_MS])
def test_tokens_leave_room_below_the_json_limit_and_work_in_guards(wall_ms: int, tmp_path: Path) -> None:
    token = last_token(*[encode_recovery_entry(wall_ms)] * 20)
    assert 2**48 <= token < 2**53 - 2**48
    assert parse_fence(str(token)) == token
    files.replace(tmp_path / "report", b"new", token)
    with pytest.raises(FenceRejectedError):
        files.replace(tmp_path / "report", b"old", token - 1)


def test_session_of_the_old_cluster_keeps_its_locks_but_gets_no_others() -> None:
    """Its client then opens a new session, instead of losing the new lock at the next renewal."""
    log = LogHarness()
    log.done(OpenClientSession("old", 60_000))
    log.done(acquire_command("old", "held"))
    log.recover()
    log.rejected(acquire_command("old", "free"), "no_session", "session")
    log.rejected(OpenClientSession("old", 60_000), "session_closing")
    assert log.machine.coordination.renewable_session("old") is None
    log.done(OpenClientSession("new", 60_000))
    assert len(log.done(acquire_command("new", "free"))) == 2
    assert len(log.done(acquire_command("new", "held"))) == 1, "the request has a number, but no token"
