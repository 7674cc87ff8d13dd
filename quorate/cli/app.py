"""The root command and the entry point."""

import io
import os
import sys
from collections.abc import Sequence
from typing import Any

import click

from quorate.cli.common.connection import COMMON_OPTIONS
from quorate.cli.common.errors import CommandError, ExitCode, describe_error
from quorate.cli.common.help import LazyGroup
from quorate.cli.common.options import with_options
from quorate.cli.common.output import warn
from quorate.platforms.streams import open_closed_streams
from quorate.platforms.systemd import add_priority, writes_to_journal
from quorate.termination import ensure_sigterm_exits

SECTIONS = {
    "Run peers": ("cluster.init", "cluster.dev", "cluster.up", "cluster.peer", "cluster.worker"),
    "Tasks": (
        "tasks.submit",
        "tasks.task",
        "tasks.events:logs",
        "resources.schedule",
        "resources.config",
        "resources.rollout",
        "resources.breaker",
        "resources.namespace",
    ),
    "Coordination": ("resources.supervision:lock", "resources.supervision:standby", "resources.kv", "resources.coord"),
    "Cluster": ("cluster.status", "cluster.top", "tasks.events", "cluster.member", "cluster.cluster", "cluster.island"),
    "Administration": (
        "admin.doctor",
        "admin.credentials:certs",
        "admin.credentials:tokens",
        "admin.snapshot",
        "admin.snapshot:recover",
    ),
    "Tools": ("docs", "netsim.netsim"),
}
"""The modules that define the top-level commands, by help section."""


@click.group(
    cls=LazyGroup,
    sections=SECTIONS,
    context_settings={"auto_envvar_prefix": "QUORATE", "help_option_names": ["-h", "--help"]},
    epilog=(
        "Exit codes: 0 success, 1 usage error or rejected request, 2 cannot connect, 3 not found, 4 "
        "conflict, 5 no quorum, 6 unknown outcome, 7 the awaited task or check failed."
    ),
)
@with_options(COMMON_OPTIONS)
@click.version_option(package_name="quorate", prog_name="quorate")
def quorate(**_options: Any) -> None:
    """Run and manage a Quorate cluster, which runs tasks and durable workflows.

    Every option can also be set in the environment. For example, --timeout is QUORATE_TIMEOUT, and `submit --key` is
    QUORATE_SUBMIT_KEY.
    """


def main(args: Sequence[str] | None = None) -> int:
    """Run the command line and return its exit code."""
    ensure_sigterm_exits()
    open_closed_streams()
    if isinstance(sys.stdout, io.TextIOWrapper) and sys.stdout.errors in ("strict", "surrogateescape"):
        # On Windows, a pipe uses a legacy code page that lacks most characters.
        sys.stdout.reconfigure(errors="backslashreplace")
    argv = list(sys.argv[1:] if args is None else args)
    try:
        code = quorate.main(argv, prog_name="quorate", standalone_mode=False)
    except BrokenPipeError:
        # The reader closed the pipe. Discard buffered output and exit quietly.
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return ExitCode.SUCCESS
    except (Exception, KeyboardInterrupt) as error:  # noqa: BLE001  # Print a message instead of a traceback.
        return _report_error(error, debug="--debug" in argv or bool(os.environ.get("QUORATE_DEBUG")))
    return code if isinstance(code, int) else ExitCode.SUCCESS


def _report_error(error: BaseException, *, debug: bool) -> int:
    hint = "This is a bug. Please run the command with QUORATE_DEBUG=1 and report the output."
    report = describe_error(error) or CommandError(f"unexpected {type(error).__name__}: {error}", hint)
    if debug:
        import traceback

        traceback.print_exception(error)
    text = "\n".join(filter(None, [f"Error: {report.message}", report.hint]))
    warn(add_priority(text, "error") if writes_to_journal() else text)
    return report.code
