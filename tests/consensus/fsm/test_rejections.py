"""Checks that the state machine stores rejections as codes and arguments, and that each code has a message."""

import ast
from pathlib import Path
from string import Formatter

import pytest

from quorate.consensus import fsm
from quorate.consensus.fsm.store.quotes import summarize
from quorate.consensus.protocol import rejections
from quorate.consensus.protocol.commands import Refused, reject
from tests.consensus.fsm.traffic.generator import Traffic

pytestmark = pytest.mark.sampled


def calls_to(name: str) -> list[ast.Call]:
    """Return all calls to a function in the source code of the state machine."""
    trees = [ast.parse(path.read_text("utf-8")) for path in Path(fsm.__file__).parent.rglob("*.py")]
    calls = [node for tree in trees for node in ast.walk(tree) if isinstance(node, ast.Call)]
    return [call for call in calls if isinstance(call.func, ast.Name) and call.func.id == name]


def state_hashes() -> list[bytes]:
    """Return the state hash after each entry of a fixed random log."""
    traffic, hashes = Traffic(1), []
    for _ in range(300):
        traffic.step()
        hashes.append(traffic.log.machine.state_hash)
    return hashes


def test_rejection_codes_and_arguments_match_message_templates() -> None:
    used = {
        (ast.literal_eval(call.args[0]), frozenset(keyword.arg for keyword in call.keywords if keyword.arg != "field"))
        for call in calls_to("reject") + calls_to("Rejection")
    }
    defined = {
        (code, frozenset(name for _, name, _, _ in Formatter().parse(message) if name))
        for code, message in rejections.MESSAGES.items()
    }
    assert used == defined


def test_state_machine_rejects_commands_with_codes_instead_of_free_text() -> None:
    assert not calls_to("Refused")


def test_rewording_error_messages_does_not_change_replicated_state(monkeypatch: pytest.MonkeyPatch) -> None:
    expected = state_hashes()
    monkeypatch.setattr(rejections, "MESSAGES", dict.fromkeys(rejections.MESSAGES, "reworded"))
    assert reject("stale_lookup").detail == "reworded"
    assert state_hashes() == expected


def test_rejection_has_a_message_whether_or_not_its_error_code_has_a_template() -> None:
    rejection = reject("not_found.config", name="{nightly}")
    assert (rejection.reason, rejection.detail) == ("not_found", "config '{nightly}' does not exist")
    assert reject("not_found.from_newer_version").detail == "not_found.from_newer_version"
    assert Refused("no_quorum", "no leader").detail == "no leader"


@pytest.mark.parametrize("value", ["", "plain", "o'clock", "'\", x='1')", "{key} \\n\\", "\n\0\u202e\ufeff Zürich"])
def test_every_rejection_stored_as_code_and_arguments_can_be_rendered_as_full_message(value: str) -> None:
    for code, message in rejections.MESSAGES.items():
        rejection = reject(code, **{name: value for _, name, _, _ in Formatter().parse(message) if name})
        assert rejections.expand_summary(summarize(rejection)) == f"{rejection.reason}: {rejection.detail}"


def test_rejection_message_includes_full_message_of_the_rejection_that_caused_it() -> None:
    rejection = reject("impossible.replace", cause=summarize(reject("not_found.config", name="nightly")))
    stored = f"the cluster's result was kept: {summarize(rejection)}"
    assert rejections.expand_message(stored).endswith("result: not_found: config 'nightly' does not exist")


@pytest.mark.parametrize("tail", ["cycle (cycle='trunc", "cycle (other='1')", "newer_code (a='1')", "quota: is full"])
def test_rendering_rejection_messages_leaves_ordinary_text_unchanged(tail: str) -> None:
    text = f"a staged value was rejected: {tail}"
    assert rejections.expand_message(text) == text


def test_rendering_forged_rejection_cannot_produce_invalid_unicode() -> None:
    assert rejections.expand_summary(r"cycle (cycle='\ud800')").isascii()
