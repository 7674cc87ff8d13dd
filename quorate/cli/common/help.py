"""Help formatting: usage examples, and command lists that are divided into sections."""

import importlib
from collections.abc import Mapping, Sequence
from typing import Any

import click

from quorate.cli.common.errors import ExitCode
from quorate.cli.common.output import warn


def examples(*commands: str) -> str:
    """Return an epilog that lists example invocations. Each is given without the leading `quorate`."""
    heading = "Examples:" if len(commands) > 1 else "Example:"
    # Click does not rewrap a paragraph that starts with a backspace character.
    return "\n".join(["\b", heading, *(f"  quorate {command}" for command in commands)])


class CommandGroup(click.Group):
    """A group that reports a missing subcommand as a usage error. Click 8.1 would exit with 0."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if not args and not ctx.resilient_parsing:
            warn(ctx.get_help())
            ctx.exit(ExitCode.REJECTED)
        return super().parse_args(ctx, args)


class LazyGroup(CommandGroup):
    """A group that imports each subcommand on first use, which keeps startup fast.

    Args:
        sections: Maps each help heading to modules under `quorate.cli`. A module defines the command of the same name,
            unless the entry has the form `module:command`.
    """

    def __init__(self, *args: Any, sections: Mapping[str, Sequence[str]], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._sections = sections
        self._modules = {_command_name(module): module for modules in sections.values() for module in modules}

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(self._modules)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        return self._load(cmd_name) if cmd_name in self._modules else None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        width = max(map(len, self._modules))
        for heading, modules in self._sections.items():
            names = map(_command_name, modules)
            rows = [(name.ljust(width), self._load(name).get_short_help_str(formatter.width)) for name in names]
            with formatter.section(heading):
                formatter.write_dl(rows)

    def _load(self, name: str) -> click.Command:
        module = self._modules[name].partition(":")[0]
        command: click.Command = getattr(importlib.import_module(f"quorate.cli.{module}"), name)
        return command


def _command_name(module: str) -> str:
    return module.replace(":", ".").rpartition(".")[2]
