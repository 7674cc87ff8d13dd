"""Options shared by the `quorate netsim` commands. Importing this module does not load the simulator."""

import os
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

if TYPE_CHECKING:
    from quorate.netsim.scenario.trace import TraceEvent


class OutFile(click.Path):
    """An output path whose directory is checked up front, so that a long run does not fail at the end."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        path = Path(os.fsdecode(super().convert(value, param, ctx)))
        if not path.absolute().parent.is_dir():
            self.fail(f"cannot write {str(path)!r}: directory {str(path.parent)!r} does not exist", param, ctx)
        return path


OUT = OutFile(dir_okay=False, writable=True, path_type=Path)

JOBS = click.option(
    "--jobs",
    type=click.IntRange(1, 256),
    default=lambda: min(os.cpu_count() or 1, 61),  # Windows allows no larger process pool.
    show_default="number of CPUs",
    help="Number of simulation processes.",
)
PROFILE = click.option(
    "--profile",
    "profiles",
    metavar="NAME",
    multiple=True,
    help="Named mix of workload and faults to simulate, such as `plain` or `power`. Repeatable (default: all).",
)


def validate_profiles(profiles: tuple[str, ...]) -> tuple[str, ...]:
    """Check that each name is a known simulation profile and return the names, or raise `click.BadParameter`."""
    from quorate.netsim.runner.profiles import PROFILES

    for name in profiles:
        if name not in PROFILES:
            raise click.BadParameter(f"got {name!r}, expected one of: {', '.join(PROFILES)}")
    return profiles


def write_report(
    path: Path, title: str, events: "Sequence[TraceEvent]", facts: dict[str, str], transcript: str
) -> None:
    """Write the HTML report that `--html` requests."""
    from quorate.netsim.report.page import render_page

    path.write_text(render_page(title, events, facts, transcript), "utf-8")
    click.echo(f"Wrote the HTML report to {path}", err=True)
