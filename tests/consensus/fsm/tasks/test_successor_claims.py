"""Tests for claims that share a log entry with the completion of the task's last dependency."""

from quorate.consensus.fsm.tasks.dependencies import MAX_EARLY_NOTIFICATIONS
from quorate.consensus.protocol.commands import Claim, Command, Finish, Pause, SetResult
from tests.consensus.fsm.harness import LogHarness, check_invariants, id_of
from tests.consensus.fsm.tasks.test_dependencies import wide


def finish_and_claim(log: LogHarness, number: int, *, fence: int = 0) -> None:
    commands: list[Command] = [
        Finish(id_of(1), fence or log.task(1).fence, (SetResult(b"7"),)),
        Claim("a", 1, ((id_of(number), 0),)),
    ]
    log.entry([log.op(command, "a") for command in commands])
    check_invariants(log.machine)


def test_dependent_starts_in_the_entry_that_ends_its_dependency() -> None:
    log = wide(3)
    finish_and_claim(log, 3)
    assert [log.state(number) for number in (2, 3, 4)] == ["ready", "running", "ready"]
    assert log.machine.results_for(log.task(3)) == {id_of(1): b"7"}


def test_claim_fails_if_the_completion_is_rejected() -> None:
    log = wide(1)
    finish_and_claim(log, 2, fence=log.task(1).fence + 1)
    assert log.state(2) == "blocked"


def test_claim_fails_if_the_namespace_is_paused() -> None:
    log = wide(1)
    log.done(Pause("namespace", "default"))
    finish_and_claim(log, 2)
    assert log.state(2) == "ready"


def test_claim_performs_a_bounded_number_of_notifications() -> None:
    log = wide(MAX_EARLY_NOTIFICATIONS + 1)
    finish_and_claim(log, MAX_EARLY_NOTIFICATIONS + 2)
    assert log.state(MAX_EARLY_NOTIFICATIONS + 2) == "ready"
