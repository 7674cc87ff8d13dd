"""Who may join the cluster without being named by anybody."""

from hashlib import sha256

from quorate.consensus.fsm.resources.join_tokens import MAX_TOKENS, RETENTION_MS, accepts_joins
from quorate.consensus.protocol.commands import CreateJoinToken, Join, RevokeJoinToken
from tests.consensus.fsm.harness import LogHarness, check_invariants, copy_of

HOUR_MS = 3_600_000


def secret(of: str) -> bytes:
    return sha256(of.encode()).digest()


def create_token(log: LogHarness, name: str = "monday", uses: int = 1, for_ms: int = HOUR_MS) -> list[str]:
    return log.done(CreateJoinToken(name, secret(name), uses, for_ms, "nonvoter", "client/admin"))


def join_command(newcomer: str, peer: str, name: str = "monday", word: str = "") -> Join:
    return Join(name, secret(word or name), secret(newcomer), peer)


def test_no_more_come_with_an_invitation_than_it_says() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    assert log.done(join_command("first", "d")) == ["d", "nonvoter"]
    assert log.done(join_command("second", "e")) == ["e", "nonvoter"]
    log.rejected(join_command("third", "f"), "invitation_used_up", "token")
    check_invariants(log.machine)


def test_a_newcomer_that_was_interrupted_is_told_the_same_again_whatever_it_asks_and_however_late() -> None:
    log = LogHarness()
    create_token(log)
    first = log.done(join_command("first", "d"))
    log.wait(HOUR_MS)
    assert log.done(join_command("first", "another")) == first
    assert accepts_joins(copy_of(log.machine)._store)


def test_nobody_comes_after_its_time() -> None:
    log = LogHarness()
    (until,) = create_token(log)
    assert int(until) == log.wall_ms + HOUR_MS
    log.wait(HOUR_MS)
    log.rejected(join_command("first", "d"), "invitation_over", "token")
    assert not accepts_joins(log.machine._store)


def test_nobody_comes_with_another_secret_or_a_revoked_invitation() -> None:
    log = LogHarness()
    create_token(log, uses=2)
    log.rejected(join_command("first", "d", word="guessed"), "no_invitation", "token")
    log.rejected(join_command("first", "d", name="tuesday"), "no_invitation", "token")
    log.done(join_command("first", "d"))
    log.done(RevokeJoinToken("monday"))
    log.rejected(join_command("first", "d"), "no_invitation", "token")
    log.rejected(RevokeJoinToken("monday"), "no_invitation", "token")
    check_invariants(log.machine)


def test_whoever_was_taken_out_does_not_come_back_with_the_invitation_it_had() -> None:
    """And its place is not free for another."""
    log = LogHarness()
    create_token(log, uses=2)
    log.done(join_command("first", "d"))
    log.done(join_command("second", "e"))
    log.done(RevokeJoinToken("monday", "d"))
    log.rejected(join_command("first", "d"), "invitation_used_up", "token")
    assert log.done(join_command("second", "e")) == ["e", "nonvoter"]
    log.rejected(RevokeJoinToken("monday", "x"), "no_invitation", "token")
    check_invariants(log.machine)


def test_of_two_that_want_the_same_id_one_gets_it() -> None:
    log = LogHarness()
    log.open("a")
    create_token(log, uses=9)
    create_token(log, "tuesday", uses=9)
    log.done(join_command("first", "d"))
    log.rejected(join_command("second", "d"), "peer_exists", "id")
    log.rejected(join_command("second", "d", name="tuesday"), "peer_exists", "id")
    log.rejected(join_command("second", "a"), "peer_exists", "id")


def test_there_is_room_for_so_many_and_those_long_over_make_room() -> None:
    log = LogHarness()
    for number in range(MAX_TOKENS):
        create_token(log, f"number{number}")
    log.rejected(CreateJoinToken("monday", secret("monday"), 1, HOUR_MS, "voter"), "too_many_invitations")
    log.rejected(CreateJoinToken("number1", secret("monday"), 1, HOUR_MS, "voter"), "invitation_exists", "name")
    log.wait(HOUR_MS + RETENTION_MS)
    create_token(log)
    assert list(log.machine.join_tokens) == ["monday"]
    check_invariants(log.machine)
