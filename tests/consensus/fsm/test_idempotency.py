"""Tests for commands with idempotency keys."""

from unittest.mock import ANY

import msgspec
import pytest
from msgspec.structs import replace

from quorate.consensus.fsm.history.archive import RECENT_MS
from quorate.consensus.fsm.history.retention import footprint_of
from quorate.consensus.fsm.records.keys import KeyRecord, name_command, read_key
from quorate.consensus.protocol.commands import (
    ChangeValue,
    IdempotentCommand,
    PurgeRecords,
    Refused,
    RetryTask,
    SendSignal,
)
from quorate.scheduling.model.effects import PutValue
from quorate.scheduling.model.history import ArchivedRecord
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


def test_key_moves_to_the_history_and_a_lookup_that_may_have_missed_it_is_rejected() -> None:
    log = LogHarness()
    first = log.done(put("k", b"1"))
    (record,) = log.changes[-1].archived
    assert (record.name, record.namespace, record.is_failure) == (name_command("k"), "default", False)
    assert read_key(record) == KeyRecord(ANY, first)
    log.wait(2 * RECENT_MS)
    assert not log.machine.recent_records
    log.rejected(put("k", b"1"), "stale_lookup")
    check_invariants(log.machine)


def test_update_with_a_lookup_that_may_have_missed_its_outcome_is_rejected() -> None:
    log = LogHarness()
    log.submit(new(1), new(2))
    update = SendSignal(id_of(1), "add", b"1", "k", log.machine.index)
    log.done(update)
    log.wait(2 * RECENT_MS)
    log.done(update)
    assert len(log.machine.workflows.pending_updates) == 1
    log.cancel(1)
    log.done(update)
    log.wait(2 * RECENT_MS)
    log.rejected(update, "stale_lookup")
    assert not log.machine.workflows.pending_updates


def test_records_of_an_unfinished_task_are_not_purged() -> None:
    log = LogHarness()
    log.submit(new(1), new(2))
    log.done(SendSignal(id_of(1), "add", b"1", "k"))
    log.cancel(1)
    (record,) = [record for record in log.changes[-1].archived if record.name]
    log.done(PurgeRecords(((id_of(2), footprint_of(record)),)))
    assert not log.machine.is_purged(record.end_seq)
    log.done(PurgeRecords(((id_of(1), footprint_of(record)),)))
    assert log.machine.is_purged(record.end_seq)
    check_invariants(log.machine)


def test_nested_idempotent_command_is_rejected() -> None:
    log = LogHarness()
    packed = put("k", b"1")
    for _ in range(3):
        packed = IdempotentCommand("k", msgspec.msgpack.encode(packed))
    log.rejected(packed, "malformed")


def test_repeating_retry_request_with_same_idempotency_key_does_not_retry_task_again(log: LogHarness) -> None:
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


def test_key_of_a_retry_cannot_be_reused_with_another_choice(log: LogHarness) -> None:
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    retry = RetryTask(id_of(1), choice="failure")
    log.done(IdempotentCommand("k", msgspec.msgpack.encode(retry)))
    other = replace(retry, choice="start")
    log.rejected(IdempotentCommand("k", msgspec.msgpack.encode(other)), "key_reused", "Idempotency-Key")


@pytest.mark.slow
def test_history_keeps_more_than_100_000_keys_while_the_state_stays_small() -> None:
    log, largest = LogHarness(), 0
    records: dict[str, ArchivedRecord] = {}
    for batch in range(240):
        keys = [f"{batch}/{number}" for number in range(500)]
        commands = [replace(put(key, b"1"), lookup_index=log.machine.index) for key in keys]
        records |= {record.name: record for record in log.entry([log.op(each) for each in commands]).archived}
        log.wait(10_000)
        largest = max(largest, len(log.machine.recent_records))
    floor = log.machine.history_floor()
    assert sum(map(floor.retains, records.values())) == 120_000
    assert read_key(records[name_command("0/0")]) is not None
    assert largest <= 1_000
    assert len(log.machine.dump()) < 200_000
