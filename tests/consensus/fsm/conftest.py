"""Fixtures for the tests of the state machine."""

import traceback
from collections.abc import Iterator, Mapping

import pytest

from quorate.consensus.fsm import StateMachine
from quorate.scheduling import messages
from tests.consensus.fsm.harness import LogHarness, check_invariants


@pytest.fixture(autouse=True, scope="module")
def _forbid_wording_during_apply() -> Iterator[None]:
    """Fail if a rule turns a coded message into English, which it could then store or compare."""
    format_message, apply = messages._format, StateMachine.apply.__code__

    def format_outside_apply(wordings: Mapping[str, str], code: str, arguments: Mapping[str, str]) -> str:
        if any(frame.f_code is apply for frame, _ in traceback.walk_stack(None)):
            pytest.fail(f"a rule has read the wording of {code}; use `TaskError.detail` or `Refused.message` instead")
        return format_message(wordings, code, arguments)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(messages, "_format", format_outside_apply)
        yield


@pytest.fixture
def log() -> Iterator[LogHarness]:
    """Provide a harness in which peer a has a session, and check the state machine's invariants after the test."""
    harness = LogHarness()
    harness.open()
    yield harness
    check_invariants(harness.machine)
