"""Tests for encoding commands at different feature levels."""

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


def test_no_command_belongs_to_two_feature_levels() -> None:
    listed = [kind for level in LEVELS.values() for kind in level.commands]
    assert len(listed) == len(set(listed))
    assert list(LEVELS) == list(range(OLDEST + 1, NEWEST + 1))


@pytest.mark.parametrize("path", VOCABULARIES, ids=lambda path: str(path.parent.name))
def test_command_schemas_of_existing_feature_levels_match_golden_files(path: Path) -> None:
    """New commands and fields need a higher feature level. Existing ones must not be renamed, reordered or removed."""
    recorded = msgspec.json.decode(path.read_bytes(), type=CommandSchema)
    current = command_schema(recorded.level)
    for name in sorted(recorded.fields.keys() | current.fields.keys()):
        assert current.fields.get(name) == recorded.fields.get(name), (
            f"assign a feature level to {name} or its new fields in consensus/protocol/levels.py"
        )


def session(*declared: Declaration) -> OpenSession:
    return OpenSession("a", 1, 5_000, PeerDescriptor("", 4, ("h",), declared=declared))


def test_unset_new_fields_are_omitted_when_encoding_for_older_feature_level() -> None:
    plain = session(Declaration("h", retry=Retry(max=2)))
    older = encode(plain, 1)
    assert b"idempotent" not in older
    assert msgspec.msgpack.decode(older, type=Command) == plain
    options = TaskOptions(on_failure=HandlerCall("g", b"{}"), requires={"cpu": 5})
    tasks = Submit((NewTask(TaskId("0" * 26), "h", b"{}", labels={"b": "1"}, options=options),), 7)
    assert msgspec.msgpack.decode(encode(tasks, 1), type=Command) == tasks


def test_new_command_cannot_be_encoded_for_older_feature_level() -> None:
    new = RevokeJoinToken("summer")
    for command in (new, IdempotentCommand("k", encode(new, NEWEST))):
        with pytest.raises(FeatureLevelError) as raised:
            encode(command, 1)
        assert raised.value.level == 2
        assert msgspec.msgpack.decode(encode(command, 2), type=Command) == command


def test_command_that_uses_new_field_cannot_be_encoded_for_older_feature_level(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(levels, "_FIELDS", {Cancel: {"reason": 2, "if_unstarted": 2, "force": 2}})
    levels._has_newer_fields.cache_clear()
    assert msgspec.msgpack.decode(encode(Cancel(TaskId("0" * 26)), 1)) == ["cancel", "0" * 26]
    with pytest.raises(FeatureLevelError):
        encode(Cancel(TaskId("0" * 26), "enough"), 1)
    levels._has_newer_fields.cache_clear()


def test_nonessential_new_field_is_dropped_when_encoding_for_older_feature_level() -> None:
    """An upgraded peer includes a new field in the command that opens its session.

    If encoding rejected that field instead of dropping it, the peer would have no session until all peers were
    upgraded.
    """
    new, plain = Declaration("h", queue="q", idempotent=True), Declaration("h", queue="q")
    assert msgspec.msgpack.decode(encode(session(new), 1), type=Command) == session(plain)
    assert msgspec.msgpack.decode(encode(session(new), 2), type=Command) == session(new)


def test_nested_command_is_encoded_for_same_feature_level_as_its_wrapper() -> None:
    inner = Cancel(TaskId("0" * 26), "enough")
    once = msgspec.msgpack.decode(encode(IdempotentCommand("k", encode(inner, NEWEST)), 1), type=IdempotentCommand)
    assert msgspec.msgpack.decode(once.command, type=Command) == inner


def test_fields_listed_in_feature_levels_exist() -> None:
    for level in LEVELS.values():
        for struct, names in (*level.fields.items(), *level.hints.items()):
            assert set(names) <= set(struct.__struct_fields__), struct.__name__
