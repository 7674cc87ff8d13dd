"""Checks that the state machine stores codes and arguments instead of English, and that each code has a wording."""

import ast
import re
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from string import Formatter

import msgspec
import pytest

from quorate import scheduling
from quorate.consensus import fsm
from quorate.consensus.protocol.commands import Refused, reject
from quorate.scheduling.messages import ARGUMENT_CHARS, Detail, coded, details, rejections
from tests.consensus.fsm.fuzzer import Fuzzer
from tests.consensus.fsm.harness import LogHarness

FSM = Path(fsm.__file__).parent
SCHEDULING = Path(scheduling.__file__).parent
READERS = ("queries", "codec.py", "snapshot.py")
"""The parts of the state machine's package that only read, so that nothing which they say is replicated."""
PROSE = re.compile(r"[A-Za-z] | [A-Za-z]")
OPERATOR = "not in"
"""The only identifier with a space. Users write it in placement constraints."""


@cache
def parse(package: Path) -> dict[Path, ast.Module]:
    return {path: ast.parse(path.read_text("utf-8")) for path in sorted(package.rglob("*.py"))}


def calls_to(*names: str) -> list[ast.Call]:
    """Return all calls to some functions in the source code of the state machine."""
    calls = [node for tree in parse(FSM).values() for node in ast.walk(tree) if isinstance(node, ast.Call)]
    return [call for call in calls if isinstance(call.func, ast.Name) and call.func.id in names]


def walk_values(node: ast.AST) -> Iterator[ast.AST]:
    """Walk a tree without the parts that cannot be stored: docstrings, type constraints and programming errors."""
    match node:
        case ast.Expr(ast.Constant()) | ast.Assert() | ast.Call(ast.Name("Meta") | ast.Attribute(attr="Meta")):
            return
        case ast.Raise(ast.Call(ast.Name(name))) if name != "Rejection":
            return
        case ast.arg():
            return
    yield node
    for child in ast.iter_child_nodes(node):
        yield from walk_values(child)


def find_definition(path: Path, name: str) -> tuple[Path, ast.AST] | None:
    """Return the definition of a module's global name, if that is in `scheduling` and is not a wording."""
    for node in (parse(FSM) | parse(SCHEDULING))[path].body:
        match node:
            case ast.ImportFrom(str(module), aliases) if name in [alias.name for alias in aliases]:
                source = SCHEDULING / f"{module.removeprefix('quorate.scheduling.').replace('.', '/')}.py"
                return find_definition(source, name) if source in parse(SCHEDULING) else None
            case (
                ast.FunctionDef(defined)
                | ast.ClassDef(defined)
                | ast.Assign([ast.Name(defined)])
                | ast.AnnAssign(ast.Name(defined))
            ) if defined == name and path.is_relative_to(SCHEDULING):
                return path, node
    return None


def find_prose() -> list[str]:
    """Find the English in the rules of the state machine, and in the definitions of `scheduling` that they use."""
    pending: list[tuple[Path, ast.AST]] = [
        (path, tree) for path, tree in parse(FSM).items() if path.relative_to(FSM).parts[0] not in READERS
    ]
    visited, found = set(pending), []
    while pending:
        path, tree = pending.pop()
        nodes = list(walk_values(tree))
        for node in nodes:
            match node:
                case ast.Constant(str(text)) if text != OPERATOR and PROSE.search(text):
                    found.append(f"{path}:{node.lineno}: {text!r}")
        for name in {node.id for node in nodes if isinstance(node, ast.Name)}:
            if (definition := find_definition(path, name)) is not None and definition not in visited:
                visited.add(definition)
                pending.append(definition)
    return sorted(found)


def state_hashes() -> list[bytes]:
    """Return the state hash after each entry of a fixed random log."""
    fuzzer, hashes = Fuzzer(1, LogHarness()), []
    for _ in range(300):
        fuzzer.step()
        hashes.append(fuzzer.machine.state_hash)
    return hashes


def test_state_machine_contains_no_english() -> None:
    assert not (found := find_prose()), (
        "the state machine must not store English, because rewording it would change the state hash; store "
        "`coded('subject.event', name=value)` in a field of type `Detail`, add its wording to "
        "scheduling/messages/details.py, and show it with `str`:\n" + "\n".join(found)
    )


@pytest.mark.parametrize(
    ("builders", "messages"),
    [(("reject", "Rejection"), rejections.MESSAGES), (("coded",), details.MESSAGES)],
    ids=["rejections", "details"],
)
def test_codes_and_arguments_match_their_wording(builders: tuple[str, ...], messages: Mapping[str, str]) -> None:
    used = {
        (ast.literal_eval(call.args[0]), frozenset({keyword.arg for keyword in call.keywords} - {"field", "cause"}))
        for call in calls_to(*builders)
    }
    defined = {
        (code, frozenset(name for _, name, _, _ in Formatter().parse(message) if name))
        for code, message in messages.items()
        if code != "text"
    }
    assert used == defined, "each code in scheduling/messages must be used, with exactly the arguments of its wording"


def test_no_code_has_two_wordings() -> None:
    assert not rejections.MESSAGES.keys() & details.MESSAGES.keys()


def test_state_machine_rejects_commands_with_codes_instead_of_free_text() -> None:
    assert not calls_to("Refused")


def test_rewording_messages_does_not_change_replicated_state(monkeypatch: pytest.MonkeyPatch) -> None:
    expected = state_hashes()
    for module in (rejections, details):
        monkeypatch.setattr(module, "MESSAGES", dict.fromkeys(module.MESSAGES, "reworded"))
    assert reject("stale_lookup").detail == str(coded("task.failed")) == "reworded"
    assert state_hashes() == expected


def test_code_without_a_wording_is_shown_as_it_is() -> None:
    rejection = reject("not_found.config", name="{nightly}")
    assert (rejection.reason, rejection.detail) == ("not_found", "config '{nightly}' does not exist")
    assert reject("not_found.from_newer_version").detail == "not_found.from_newer_version"
    assert str(coded("peer.from_newer_version", peer="a")) == "peer.from_newer_version"
    assert Refused("no_quorum", "no leader").detail == "no leader"


def test_message_is_followed_by_its_causes() -> None:
    rejection = reject("impossible.replace", cause=reject("not_found.config", name="nightly").message)
    assert rejection.detail.endswith("cluster's result: not_found: config 'nightly' does not exist")
    stored = coded("conflict.kept").because(rejection.message)
    assert str(stored) == f"the cluster's result was kept: impossible: {rejection.detail}"
    assert coded("barrier.ended").because("") == coded("barrier.ended")


@pytest.mark.parametrize("text", ["task.failed", "{text}", '["coded",[["task.failed",[]]]]', "\n\0\u202e o'clock"])
def test_text_is_never_mistaken_for_a_code(text: str) -> None:
    stored = msgspec.msgpack.encode([text, coded("barrier.ended").because(text)])
    alone, as_cause = msgspec.msgpack.decode(stored, type=list[Detail])
    assert (str(alone), str(as_cause)) == (text, f"ended by an operator: {text}")


def test_long_argument_is_truncated() -> None:
    assert str(coded("vote.vetoed", voter="x" * 10_000)) == "vetoed by " + "x" * ARGUMENT_CHARS
