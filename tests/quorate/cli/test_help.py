"""Tests that every command has complete help and valid examples."""

import re
import shlex
from collections.abc import Iterator

import click
import pytest

from quorate.cli.app import SECTIONS, quorate

WIDTH = 78
"""The width of Click's help output on an 80-column terminal."""


def walk(command: click.Command, name: str, parent: click.Context | None = None) -> Iterator[click.Context]:
    context = click.Context(command, parent, name, terminal_width=WIDTH)
    yield context
    if isinstance(command, click.Group):
        for child_name in command.list_commands(context):
            child = command.get_command(context, child_name)
            assert child is not None
            yield from walk(child, child_name, context)


CONTEXTS = {context.command_path: context for context in walk(quorate, "quorate")}


def examples_in(context: click.Context) -> list[str]:
    return re.findall(r"^ +(quorate .*)$", context.get_help().partition("\n  Example")[2], re.MULTILINE)


def test_top_level_commands_are_few_and_listed_in_sections() -> None:
    root = CONTEXTS["quorate"]
    assert re.findall(r"^(\w.*):$", root.get_help(), re.MULTILINE) == ["Options", *SECTIONS]
    assert len(quorate.list_commands(root)) <= 30


def test_command_summaries_are_not_truncated() -> None:
    truncated = []
    for path, context in CONTEXTS.items():
        assert context.command.help, path
        if context.parent and context.command.help.splitlines()[0] not in context.parent.get_help():
            truncated.append(path)
    assert truncated == []


def test_every_option_has_help() -> None:
    for path, context in CONTEXTS.items():
        for param in context.command.params:
            assert not isinstance(param, click.Option) or param.help, f"{path} {param.opts[0]}"


def test_parameter_names_are_unique_within_a_command() -> None:
    for path, context in CONTEXTS.items():
        names = [param.name for param in context.command.params]
        assert len(names) == len(set(names)), path


def test_every_command_with_arguments_has_an_example() -> None:
    for path, context in CONTEXTS.items():
        if any(isinstance(param, click.Argument) for param in context.command.params):
            assert examples_in(context), path


def test_examples_parse(monkeypatch: pytest.MonkeyPatch) -> None:
    # The examples refer to files that do not exist.
    for file_type in (click.Path, click.File):
        monkeypatch.setattr(file_type, "convert", lambda _self, value, _param, _ctx: value)
    for path, context in CONTEXTS.items():
        for example in examples_in(context):
            assert example.startswith(path)
            without_redirection = example.partition(" >")[0]
            context.command.make_context(path, shlex.split(without_redirection.removeprefix(path)))
