"""Tests for join tokens."""

from hashlib import sha256

from quorate.consensus.fsm.resources.join_tokens import MAX_TOKENS, RETENTION_MS
from quorate.consensus.protocol.codec import encode_entry
from quorate.consensus.protocol.commands import CreateJoinToken, Join, RevokeJoinToken
from quorate.consensus.protocol.commands.entry import ClockAdjustments
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of

HOUR_MS = 3_600_000


def secret(of: str) -> bytes:
    return sha256(of.encode()).digest()


def create_token(log: LogHarness, name: str = "monday", uses: int = 1, for_ms: int = HOUR_MS) -> list[str]:
    return log.done(CreateJoinToken(name, secret(name), uses, for_ms, "nonvoter", "client/admin"))


def join_command(joiner: str, peer: str, name: str = "monday", password: str = "") -> Join:
    return Join(name, secret(password or name), secret(joiner), peer)


def test_token_enforces_use_limit() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    assert log.done(join_command("first", "d")) == ["d", "nonvoter"]
    assert log.done(join_command("second", "e")) == ["e", "nonvoter"]
    log.rejected(join_command("third", "f"), "join_token_exhausted", "token")
    check_invariants(log.machine)


def test_retried_join_returns_original_peer_id_even_after_token_expires() -> None:
    log = LogHarness()
    create_token(log)
    first = log.done(join_command("first", "d"))
    log.wait(HOUR_MS)
    assert log.done(join_command("first", "another")) == first
    assert copy_of(log.machine).accepts_joins(log.machine.age)


def test_expired_token_is_rejected() -> None:
    log = LogHarness()
    (until,) = create_token(log)
    assert int(until) == log.wall_ms + HOUR_MS
    log.wait(HOUR_MS)
    log.rejected(join_command("first", "d"), "join_token_expired", "token")
    assert not log.machine.accepts_joins(log.machine.age)


def test_token_stops_admitting_connections_when_it_expires_without_a_log_entry() -> None:
    log = LogHarness()
    create_token(log)
    assert log.machine.accepts_joins(log.machine.age + HOUR_MS - 1)
    assert not log.machine.accepts_joins(log.machine.age + HOUR_MS)


def test_token_keeps_its_lifetime_when_the_clocks_jump() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    log.wall_ms += 48 * HOUR_MS
    log.done(join_command("first", "d"))
    log.wall_ms -= 48 * HOUR_MS
    create_token(log, "tuesday")
    log.wait(HOUR_MS)
    log.rejected(join_command("second", "e", "tuesday"), "join_token_expired", "token")


def test_token_created_after_the_clocks_were_set_back_keeps_its_ttl() -> None:
    log, adjustments = LogHarness(), ClockAdjustments(setback_ms=240 * HOUR_MS)
    ahead_ms = log.wall_ms + adjustments.setback_ms
    create = log.op(CreateJoinToken("monday", secret("monday"), 1, HOUR_MS, "nonvoter", "client/admin"))
    log.raw(encode_entry(log.elapsed, ahead_ms << 16, False, [bytes(create)], adjustments=adjustments))
    assert log.machine.accepts_joins(log.machine.age + HOUR_MS - 1)
    assert not log.machine.accepts_joins(log.machine.age + HOUR_MS)
    log.wait(HOUR_MS)  # The timestamps now follow the setback.
    log.rejected(join_command("first", "d"), "join_token_expired", "token")


def test_wrong_secret_and_revoked_token_are_rejected() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    log.rejected(join_command("first", "d", password="guessed"), "unknown_join_token", "token")
    log.rejected(join_command("first", "d", name="tuesday"), "unknown_join_token", "token")
    log.done(join_command("first", "d"))
    log.done(RevokeJoinToken("monday"))
    log.rejected(join_command("first", "d"), "unknown_join_token", "token")
    log.rejected(RevokeJoinToken("monday"), "unknown_join_token", "token")
    check_invariants(log.machine)


def test_removed_peer_cannot_reuse_its_token() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    log.done(join_command("first", "d"))
    log.done(join_command("second", "e"))
    log.done(RevokeJoinToken("monday", "d"))
    log.rejected(join_command("first", "d"), "join_token_exhausted", "token")
    assert log.done(join_command("second", "e")) == ["e", "nonvoter"]
    log.rejected(RevokeJoinToken("monday", "x"), "unknown_join_token", "token")
    check_invariants(log.machine)


def test_join_rejects_duplicate_peer_id() -> None:
    log = LogHarness()
    log.open("a")
    create_token(log, uses=9)
    create_token(log, "tuesday", uses=9)
    log.done(join_command("first", "d"))
    log.rejected(join_command("second", "d"), "peer_exists", "id")
    log.rejected(join_command("second", "d", name="tuesday"), "peer_exists", "id")
    log.rejected(join_command("second", "a"), "peer_exists", "id")


def test_token_count_is_limited_and_expired_tokens_are_dropped() -> None:
    log = LogHarness()
    for number in range(MAX_TOKENS):
        create_token(log, f"number{number}")
    log.rejected(CreateJoinToken("monday", secret("monday"), 1, HOUR_MS, "voter"), "too_many_join_tokens")
    log.rejected(CreateJoinToken("number1", secret("monday"), 1, HOUR_MS, "voter"), "join_token_exists", "name")
    log.wait(HOUR_MS + RETENTION_MS)
    create_token(log)
    assert list(log.machine.join_tokens) == ["monday"]
    check_invariants(log.machine)


def test_token_for_workers_never_expires_and_admits_no_other_peer() -> None:
    log = LogHarness()
    log.done(CreateJoinToken("workers", secret("workers"), 1, HOUR_MS, "worker"))
    log.rejected(join_command("first", "d", "workers"), "unknown_join_token", "token")
    log.wait(HOUR_MS + 2 * RETENTION_MS)
    assert log.machine.accepts_joins(log.machine.age)
    create_token(log)  # This deletes the expired tokens.
    assert "workers" in log.machine.join_tokens
    log.done(RevokeJoinToken("workers"))
    assert "workers" not in log.machine.join_tokens
