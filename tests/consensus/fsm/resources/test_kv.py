"""Tests for the key-value store."""

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.protocol.commands import (
    ChangeValue,
    CloseClientSession,
    Finish,
    Limits,
    OpenClientSession,
    SetLimits,
    SetResult,
)
from quorate.scheduling.model.effects import COUNTER_MAX, DeleteValue, IncrementValue, PutValue
from tests.consensus.fsm.harness import LogHarness, check_invariants, content, copy_of, id_of, new
from tests.properties import examples

LIMITS = Limits(kv_value_bytes=8, kv_keys=3, kv_total_bytes=40)


def stored(log: LogHarness) -> dict[tuple[str, str], tuple[bytes, int]]:
    records = [value for name in ("default", "shop") for value in log.machine.kv.values(name, "", "", 100)]
    return {(value.namespace, value.key): (value.value, value.version) for value in records}


@settings(max_examples=examples(60), deadline=None)
@given(st.sets(st.text("ab.", min_size=1, max_size=3)), st.text("ab.", max_size=2), st.text("ab.", max_size=2))
def test_list_returns_sorted_keys_by_prefix_and_cursor(found: set[str], prefix: str, after: str) -> None:
    log = LogHarness()
    for key in found:
        log.done(ChangeValue(PutValue("default", key, b"1")))
    result = [value.key for value in log.machine.kv.values("default", prefix, after, 2)]
    assert result == sorted(key for key in found if key.startswith(prefix) and key > after)[:2]


def test_version_is_not_reused_after_delete() -> None:
    log = LogHarness()
    (first,) = log.done(ChangeValue(PutValue("default", "k", b"1")))
    log.done(ChangeValue(DeleteValue("default", "k")))
    (second,) = log.done(ChangeValue(PutValue("default", "k", b"1", 0)))
    assert int(second) > int(first)
    log.rejected(ChangeValue(PutValue("default", "k", b"2", int(first))), "version_mismatch", "expect")


def test_kv_entry_records_which_task_and_principal_wrote_it() -> None:
    log = LogHarness()
    log.done(ChangeValue(PutValue("default", "outside", b"1"), "ann"))
    log.open()
    log.submit(new(1, principal="bob"))
    log.done(Finish(id_of(1), log.claim(1), (PutValue("default", "inside", b"2"), SetResult(b"1"))))
    result = {value.key: (value.task, value.principal) for value in log.machine.kv.values("default", "", "", 9)}
    assert result == {"outside": ("", "ann"), "inside": (id_of(1), "bob")}


def test_entries_survive_snapshot() -> None:
    log = LogHarness()
    for key in "cab":
        log.done(ChangeValue(PutValue("default", key, b'"x"')))
    copy = copy_of(log.machine)
    assert content(copy) == content(log.machine)
    assert [value.key for value in copy.kv.values("default", "", "", 9)] == ["a", "b", "c"]


def test_store_over_its_limit_still_allows_deleting_keys_and_shrinking_values() -> None:
    log = LogHarness()
    for key in "abc":
        log.done(ChangeValue(PutValue("default", key, b'"12345"')))
    log.done(SetLimits(Limits(kv_keys=1, kv_total_bytes=10)))
    log.rejected(ChangeValue(PutValue("default", "d", b"1")), "too_many_values", "key")
    log.done(ChangeValue(PutValue("default", "a", b"1")))
    log.done(ChangeValue(DeleteValue("default", "b")))


def test_error_for_oversized_write_reports_size_and_limit() -> None:
    log = LogHarness()
    log.done(SetLimits(LIMITS))
    rejection: Any = log.rejected(ChangeValue(PutValue("default", "k", b'"123456789"')), "value_too_large", "value")
    assert "11 bytes, but the limit is 8" in rejection.detail


@pytest.fixture
def log() -> LogHarness:
    return LogHarness()


def test_increment_requires_integer_within_range(log: LogHarness) -> None:
    add = IncrementValue("default", "visits", 3)
    assert log.done(ChangeValue(add)) == ["1", "3"]
    assert log.done(ChangeValue(IncrementValue("default", "visits", -5))) == ["2", "-2"]
    log.done(ChangeValue(PutValue("default", "visits", b'"many"')))
    log.rejected(ChangeValue(add), "not_a_number", "key")
    log.done(ChangeValue(PutValue("default", "visits", b"%d" % COUNTER_MAX)))
    log.rejected(ChangeValue(add), "out_of_range", "delta")


def test_key_with_ttl_expires_unless_rewritten(log: LogHarness) -> None:
    log.done(ChangeValue(PutValue("default", "k", b"1", ttl_ms=1_000)))
    log.wait(900)
    log.done(ChangeValue(PutValue("default", "k", b"2", ttl_ms=1_000)))
    log.wait(900)
    check_invariants(log.machine)
    assert stored(log)["default", "k"][0] == b"2"
    log.wait(100)
    assert log.kinds() == ["expired"]
    assert not stored(log)


def test_key_is_deleted_when_session_that_owns_it_ends(log: LogHarness) -> None:
    log.rejected(ChangeValue(PutValue("default", "k", b"1", session="a")), "no_session", "session")
    log.done(OpenClientSession("a", 5_000))
    for key in ("k", "l"):
        log.done(ChangeValue(PutValue("default", key, b"1", session="a")))
    log.done(ChangeValue(PutValue("default", "l", b"2")))  # Detaches the entry from the session.
    check_invariants(log.machine)
    log.wait(5_000)
    assert list(stored(log)) == [("default", "l")]
    assert not log.machine.coordination.sessions
    check_invariants(log.machine)


def test_incrementing_key_right_after_its_session_closes_does_not_prevent_its_deletion(log: LogHarness) -> None:
    log.done(OpenClientSession("s", 1_000))
    log.done(ChangeValue(PutValue("default", "n", b"1", session="s")))
    log.entry([log.op(CloseClientSession("s")), log.op(ChangeValue(IncrementValue("default", "n", 1)))])
    assert log.machine.kv.value("default", "n") is None
    assert not log.machine.coordination.sessions
    check_invariants(log.machine)


def test_session_that_owns_a_key_is_not_closed_as_idle(log: LogHarness) -> None:
    log.done(OpenClientSession("s", 1_000))
    log.done(ChangeValue(PutValue("default", "n", b"1", session="s")))
    log.done(CloseClientSession("s", only_idle=True))
    assert log.machine.kv.value("default", "n") is not None


def test_key_is_deleted_when_task_attempt_that_owns_it_ends(log: LogHarness) -> None:
    log.open()
    log.submit(new(1))
    fence = log.claim(1)
    log.done(ChangeValue(PutValue("default", "n", b"1", session=f"{id_of(1)}.{fence}")))
    log.succeed(1)
    assert log.machine.kv.value("default", "n") is None
    check_invariants(log.machine)
