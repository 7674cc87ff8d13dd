"""Tests for commands with idempotency keys."""

import msgspec
import pytest

from quorate.consensus.fsm import idempotency
from quorate.consensus.fsm.idempotency import RETENTION_MS
from quorate.consensus.protocol.commands import ChangeValue, IdempotentCommand, Refused, RetryTask
from quorate.consensus.protocol.commands.entry import scope_key
from quorate.scheduling.model.effects import PutValue
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new


def put(key: str, value: bytes, expect: int | None = None) -> IdempotentCommand:
    command = ChangeValue(PutValue("default", "rate", value, expect))
    return IdempotentCommand(key, msgspec.msgpack.encode(command))


def test_repeated_key_returns_first_result() -> None:
    log = LogHarness()
    first = log.done(put("k", b"1", expect=0))
    assert log.done(put("k", b"1", expect=0)) == first
    assert log.done(put("other", b"2")) != first
    assert log.done(put("k", b"1", expect=0)) == first, "later writes must not change the result"
    log.rejected(put("k", b"7", expect=0), "key_reused", "Idempotency-Key")
    check_invariants(log.machine)


def test_rejected_command_does_not_consume_its_idempotency_key() -> None:
    log = LogHarness()
    log.rejected(put("k", b"1", expect=9), "version_mismatch", "expect")
    log.done(put("other", b"1"))
    assert isinstance(log.do(put("k", b"1", expect=9)), Refused)
    assert log.done(put("k", b"3"))


def test_idempotency_key_expires() -> None:
    log = LogHarness()
    first = log.done(put("k", b"1"))
    log.wait(RETENTION_MS - 2)
    assert log.done(put("k", b"1")) == first
    log.wait(1)
    assert log.done(put("k", b"1")) != first
    check_invariants(log.machine)


def test_nested_idempotent_command_is_rejected() -> None:
    log = LogHarness()
    packed = put("k", b"1")
    for _ in range(3):
        packed = IdempotentCommand("k", msgspec.msgpack.encode(packed))
    log.rejected(packed, "malformed")


def test_repeating_retry_request_with_same_idempotency_key_does_not_retry_task_again() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2))

    def retry(number: int) -> IdempotentCommand:
        return IdempotentCommand("k", msgspec.msgpack.encode(RetryTask(id_of(number), b"", log.machine.index)))

    log.claim(1)
    log.fail(1)
    first = log.done(retry(1))
    log.claim(1)
    log.fail(1)
    assert log.done(retry(1)) == first
    assert log.state(1) == "failed"
    log.rejected(retry(2), "key_reused", "Idempotency-Key")


def test_full_table_evicts_the_records_of_the_principal_that_has_the_most(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "MAX_RECORDS", 4)
    log = LogHarness()
    kept = log.done(put(scope_key("bank", "k"), b"1"))
    flood = [log.done(put(scope_key("shop", str(n)), b"2")) for n in range(10)]
    assert log.done(put(scope_key("bank", "k"), b"1")) == kept
    assert log.done(put(scope_key("shop", "9"), b"2")) == flood[9]
    assert log.done(put(scope_key("shop", "0"), b"2")) != flood[0]
    check_invariants(log.machine)
    log.wait(RETENTION_MS)
    assert log.done(put(scope_key("bank", "k"), b"1")) != kept
    check_invariants(log.machine)
