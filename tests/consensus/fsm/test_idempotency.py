"""Commands under a key of whoever asks."""

import msgspec

from quorate.consensus.fsm.idempotency import RETENTION_MS
from quorate.consensus.protocol.commands import ChangeValue, IdempotentCommand, Refused, RetryTask
from quorate.scheduling.model.effects import PutValue
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of, new


def put(key: str, value: bytes, expect: int | None = None) -> IdempotentCommand:
    command = ChangeValue(PutValue("default", "rate", value, expect))
    return IdempotentCommand(key, msgspec.msgpack.encode(command))


def test_what_comes_again_under_its_key_is_done_once_and_told_the_same() -> None:
    log = LogHarness()
    first = log.done(put("k", b"1", expect=0))
    assert log.done(put("k", b"1", expect=0)) == first
    assert log.done(put("other", b"2")) != first
    assert log.done(put("k", b"1", expect=0)) == first, "also when something else has happened since"
    log.rejected(put("k", b"7", expect=0), "key_reused", "Idempotency-Key")
    check_invariants(log.machine)


def test_a_refusal_is_not_remembered() -> None:
    log = LogHarness()
    log.rejected(put("k", b"1", expect=9), "version_mismatch", "expect")
    log.done(put("other", b"1"))
    assert isinstance(log.do(put("k", b"1", expect=9)), Refused)
    assert log.done(put("k", b"3"))


def test_keys_are_forgotten_in_time() -> None:
    log = LogHarness()
    first = log.done(put("k", b"1"))
    log.wait(RETENTION_MS - 2)
    assert log.done(put("k", b"1")) == first
    log.wait(1)
    assert log.done(put("k", b"1")) != first
    check_invariants(log.machine)


def test_one_that_carries_another_is_no_command() -> None:
    """However deep they are packed, nothing is unpacked more than once."""
    log = LogHarness()
    packed = put("k", b"1")
    for _ in range(3):
        packed = IdempotentCommand("k", msgspec.msgpack.encode(packed))
    log.rejected(packed, "malformed")


def test_a_task_is_tried_again_once_under_a_key_whatever_was_looked_up_for_it() -> None:
    log = LogHarness()
    log.open()
    log.submit(new(1), new(2))

    def again(number: int) -> IdempotentCommand:
        return IdempotentCommand("k", msgspec.msgpack.encode(RetryTask(id_of(number), b"", log.machine.index)))

    log.claim(1)
    log.fail(1)
    first = log.done(again(1))
    log.claim(1)
    log.fail(1)
    assert log.done(again(1)) == first
    assert log.state(1) == "failed"
    log.rejected(again(2), "key_reused", "Idempotency-Key")


def test_until_all_know_better_what_was_looked_up_makes_another_wish() -> None:
    """As older versions have it: else their states would differ."""
    log = LogHarness(level=1)
    log.open()
    log.submit(new(1))
    log.claim(1)
    log.fail(1)
    log.done(IdempotentCommand("k", msgspec.msgpack.encode(RetryTask(id_of(1), b"", log.machine.index))))
    log.claim(1)
    log.fail(1)
    later = IdempotentCommand("k", msgspec.msgpack.encode(RetryTask(id_of(1), b"", log.machine.index)))
    log.rejected(later, "key_reused", "Idempotency-Key")
