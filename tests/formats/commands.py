"""The schema of log commands: the field names of every command and nested struct."""

from typing import Any

import msgspec

from quorate.consensus.protocol.commands import Command
from quorate.consensus.protocol.levels import LEVELS, NEWEST, fields_at, structs_in

NAME = "commands.json"


class CommandSchema(msgspec.Struct, frozen=True):
    level: int
    fields: dict[str, tuple[str, ...]]
    """Field names by struct name."""


def command_schema(level: int = NEWEST) -> CommandSchema:
    """Return the field names of the log commands, omitting those introduced after the given feature level."""
    newer = {kind for number, added in LEVELS.items() if number > level for kind in added.commands}
    inside = [structs_in(kind, level) for kind in Command.__args__ if kind not in newer]
    known = {kind for kinds in inside for kind in kinds} - newer
    return CommandSchema(
        level, {kind.__name__: _fields(kind, level) for kind in sorted(known, key=lambda struct: struct.__name__)}
    )


def _fields(kind: Any, level: int) -> tuple[str, ...]:
    return tuple([field.name for field in fields_at(kind, level)])
