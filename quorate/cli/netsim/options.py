"""Options shared by the `quorate netsim` commands. Importing this module does not load the simulator."""

import os
from pathlib import Path
from typing import Any

import click

from quorate.cli.common.output import JSON, TABLE, Output

FILE = click.Path(exists=True, dir_okay=False, path_type=Path)


class OutFile(click.Path):
    """An output path whose directory is checked up front, so that a long run does not fail at the end."""

    def __init__(self) -> None:
        super().__init__(dir_okay=False, writable=True, path_type=Path)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        if not path.absolute().parent.is_dir():
            self.fail(f"{str(path)!r}: there is no folder {str(path.parent)!r}; make it first", param, ctx)
        return path


OUT = OutFile()

OUTPUT = click.option(
    "-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), help="How to print (default table)."
)
JOBS = click.option(
    "--jobs",
    type=click.IntRange(1, 256),
    default=lambda: os.cpu_count() or 1,
    show_default="one for each processor",
    help="Processes that play runs.",
)
PROFILE = click.option(
    "--profile",
    "profiles",
    metavar="NAME",
    multiple=True,
    help="A kind of world, such as plain, power or clocks; repeat it for several (default: all; the first column of the"
    " output names them).",
)


def resolve_output(form: str | None) -> Output:
    """Return the output format from the command's option, or else from the root command's."""
    root = click.get_current_context().find_root().params
    return Output(form or root.get("output") or TABLE)


def validate_profiles(profiles: tuple[str, ...]) -> tuple[str, ...]:
    """Return the names unchanged, or raise `click.BadParameter` for an unknown profile."""
    from quorate.netsim.runner.campaign import profile_names

    for name in profiles:
        if name not in profile_names():
            raise click.BadParameter(f"got {name!r}, expected one of: {', '.join(profile_names())}")
    return profiles
