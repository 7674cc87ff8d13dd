"""What may be said at which feature level, and in which words."""

from pathlib import Path

import msgspec
import pytest

from quorate.consensus.protocol import levels
from quorate.consensus.protocol.commands import (
    Cancel,
    Command,
    IdempotentCommand,
    OpenSession,
    PeerDescriptor,
    RevokeJoinToken,
    Submit,
)
from quorate.consensus.protocol.levels import LEVELS, NEWEST, OLDEST, FeatureLevelError, encode
from quorate.scheduling.model.declaration import Declaration
from quorate.scheduling.model.options import HandlerCall, TaskOptions
from quorate.scheduling.model.task import NewTask, Retry, TaskId
from tests.formats.commands import NAME, CommandSchema, command_schema
from tests.formats.files import GOLDEN_DIR

VOCABULARIES = sorted(GOLDEN_DIR.rglob(NAME))


def test_every_command_has_one_level() -> None:
    listed = [kind for level in LEVELS.values() for kind in level.commands]
    assert len(listed) == len(set(listed))
    assert set(Command.__args__) - set(listed) == set()
    assert list(LEVELS) == list(range(OLDEST, NEWEST + 1))


@pytest.mark.parametrize("path", VOCABULARIES, ids=lambda path: str(path.parent.name))
def test_what_an_older_version_could_say_is_what_its_level_lists(path: Path) -> None:
    """Whatever was added since, a command or a field, has a higher level; nothing is renamed, moved or taken away."""
    kept = msgspec.json.decode(path.read_bytes(), type=CommandSchema)
    now = command_schema(kept.level)
    for name in sorted(kept.fields.keys() | now.fields.keys()):
        assert now.fields.get(name) == kept.fields.get(name), (
            f"give what is new in {name} a level: consensus/protocol/levels.py"
        )


def session(*declared: Declaration) -> OpenSession:
    return OpenSession("a", 1, 5_000, PeerDescriptor("", 4, ("h",), declared=declared))


def test_at_an_older_level_newer_fields_are_left_out_while_they_say_nothing() -> None:
    plain = session(Declaration("h", retry=Retry(max=2)))
    older = encode(plain, 1)
    assert b"idempotent" not in older
    assert msgspec.msgpack.decode(older, type=Command) == plain
    terms = TaskOptions(on_failure=HandlerCall("g", b"{}"), requires={"cpu": 5})
    tasks = Submit((NewTask(TaskId("0" * 26), "h", b"{}", labels={"b": "1"}, options=terms),), 7)
    assert msgspec.msgpack.decode(encode(tasks, 1), type=Command) == tasks


def test_what_an_older_level_cannot_say_is_told_before_it_is_sent() -> None:
    new = RevokeJoinToken("summer")
    for command in (new, IdempotentCommand("k", encode(new, NEWEST))):
        with pytest.raises(FeatureLevelError) as needs:
            encode(command, 1)
        assert needs.value.level == 2
        assert msgspec.msgpack.decode(encode(command, 2), type=Command) == command


def test_a_newer_field_that_matters_waits_until_all_know_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """It is not left out of what somebody has asked for."""
    monkeypatch.setattr(levels, "_FIELDS", {Cancel: {"reason": 2}})
    levels._has_newer_fields.cache_clear()
    assert msgspec.msgpack.decode(encode(Cancel(TaskId("0" * 26)), 1)) == ["cancel", "0" * 26]
    with pytest.raises(FeatureLevelError):
        encode(Cancel(TaskId("0" * 26), "enough"), 1)
    levels._has_newer_fields.cache_clear()


def test_a_hint_is_left_out_where_it_is_not_understood() -> None:
    """Otherwise a new version could open no session, and run nothing, until all others have it too."""
    new, plain = Declaration("h", queue="q", idempotent=True), Declaration("h", queue="q")
    assert msgspec.msgpack.decode(encode(session(new), 1), type=Command) == session(plain)
    assert msgspec.msgpack.decode(encode(session(new), 2), type=Command) == session(new)


def test_a_command_that_stands_in_another_one_is_said_in_the_same_words() -> None:
    inner = Cancel(TaskId("0" * 26), "enough")
    once = msgspec.msgpack.decode(encode(IdempotentCommand("k", encode(inner, NEWEST)), 1), type=IdempotentCommand)
    assert msgspec.msgpack.decode(once.command, type=Command) == inner
