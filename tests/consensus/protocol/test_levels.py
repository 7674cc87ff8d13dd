"""Tests for encoding commands at different feature levels."""

from pathlib import Path
from typing import Any, get_args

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
)
from quorate.consensus.protocol.levels import LEVELS, NEWEST, OLDEST, FeatureLevel, FeatureLevelError, LevelCodec
from quorate.consensus.protocol.messages import Hello, Message
from quorate.scheduling.model.task import TaskId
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


HINTS = ("async_slots", "retention", "has_application", "application")
TRIAL = LevelCodec({2: FeatureLevel((RevokeJoinToken,), {Cancel: ("force",)}, {PeerDescriptor: HINTS})})
TASK = TaskId("0" * 26)


@pytest.mark.parametrize("new", [RevokeJoinToken("summer"), Cancel(TASK, force=True)])
def test_new_command_or_field_cannot_be_encoded_for_older_feature_level(new: Command) -> None:
    for command in (new, IdempotentCommand("k", msgspec.msgpack.encode(new))):
        with pytest.raises(FeatureLevelError) as raised:
            TRIAL.encode_command(command, 1)
        assert raised.value.level == 2
        assert msgspec.msgpack.decode(TRIAL.encode_command(command, 2), type=Command) == command


@pytest.mark.parametrize("level", [1, 2])
def test_wrapped_command_keeps_its_encoding_so_that_a_retry_matches_its_idempotency_key(level: int) -> None:
    wrapper = IdempotentCommand("k", msgspec.msgpack.encode(Cancel(TASK, "enough")))
    sent = msgspec.msgpack.decode(TRIAL.encode_command(wrapper, level), type=IdempotentCommand)
    assert msgspec.msgpack.decode(sent.command) == ["cancel", TASK, "enough", False]


@pytest.mark.parametrize(("level", "expected"), [(1, 0), (2, 3)])
def test_hint_is_dropped_below_its_feature_level(level: int, expected: int) -> None:
    command = OpenSession("a", 1, 5_000, PeerDescriptor("", 4, ("h",), async_slots=3))
    assert msgspec.msgpack.decode(TRIAL.encode_command(command, level), type=OpenSession).info.async_slots == expected


@pytest.mark.parametrize("array_like", [False, True])
@pytest.mark.parametrize("omit_defaults", [False, True])
@pytest.mark.parametrize("tag", [False, True])
def test_record_with_unset_new_field_is_encoded_as_by_previous_release(
    array_like: bool, omit_defaults: bool, tag: bool
) -> None:
    options: dict[str, Any] = {"array_like": array_like, "omit_defaults": omit_defaults, "frozen": True, "tag": tag}

    def define(*added: Any) -> tuple[Any, Any]:
        part: Any = msgspec.defstruct("Part", [("z", int, 0), ("a", str, ""), *added], **options)
        fields: Any = [("first", part, part()), ("parts", dict[str, list[part]], {}), ("last", part, part())]
        return part, msgspec.defstruct("Record", fields, **options)

    def examples(part: Any, record: Any) -> list[Any]:
        return [record(), record(part(1, "x")), record(parts={"b": [part()], "a": [part(2)]})]

    encode = LevelCodec({2: FeatureLevel(fields={"Part": ("new",)})}).wrap(levels.canonical)
    part, record = define(("new", int, 0))
    assert encode(examples(part, record)) == levels.canonical(examples(*define()))
    assert msgspec.msgpack.decode(encode(record(part(new=7))), type=record).first.new == 7


def test_required_field_may_follow_an_optional_one_in_a_struct_that_gains_a_field() -> None:
    class Record(msgspec.Struct, kw_only=True, omit_defaults=True):
        optional: int = 0
        required: int | None
        new: int = 0

    encode = LevelCodec({2: FeatureLevel(fields={Record: ("new",)})}).wrap(msgspec.msgpack.encode)
    assert msgspec.msgpack.decode(encode(Record(required=None))) == {"required": None}


def test_level_without_new_fields_leaves_encoding_to_msgspec() -> None:
    assert LevelCodec({2: FeatureLevel((RevokeJoinToken,))}).wrap(msgspec.msgpack.encode) is msgspec.msgpack.encode


@pytest.mark.parametrize("value", [RevokeJoinToken("summer"), ["a", 1, RevokeJoinToken("summer")]])
def test_value_that_has_no_new_field_is_not_copied(value: object) -> None:
    assert TRIAL.wrap(lambda encoded: b"same" if encoded is value else b"copy")(value) == b"same"


def test_new_field_must_come_last() -> None:
    with pytest.raises(TypeError, match="Cancel must come last and have defaults: reason"):
        LevelCodec({2: FeatureLevel(fields={Cancel: ("reason",)})}).encode_command(Cancel(TASK), 1)


def test_messages_tolerate_fields_that_a_later_release_appends() -> None:
    kinds = [Hello, *get_args(Message)]
    assert [kind.__name__ for kind in kinds if kind.__struct_config__.forbid_unknown_fields] == []
