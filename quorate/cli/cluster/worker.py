"""The `quorate worker` command."""

import os
import signal
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from quorate.cli.cluster.peer import JOIN_TOKEN_VARIABLE, LOG_OPTIONS
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import DIRECTORY, parse_pairs, with_options
from quorate.platforms import require_posix
from quorate.platforms.systemd import writes_to_journal


@click.command(
    epilog=examples(
        "worker shop --endpoints 10.0.0.1:8101,10.0.0.2:8101,10.0.0.3:8101",
        "worker shop --data /var/lib/quorate --set workers.max=4 --set labels.zone=east",
    )
)
@click.argument("modules", metavar="MODULE...", nargs=-1, required=True)
@click.option("--endpoints", envvar="QUORATE_ENDPOINTS", metavar="HOST:PORT,...", help="HTTP addresses of the voters.")
@click.option("--data", envvar="QUORATE_DATA", type=DIRECTORY, help="Join the lone peer that has this data directory.")
@click.option(
    "--token",
    envvar=JOIN_TOKEN_VARIABLE,
    metavar="TOKEN",
    help=f"The token from `quorate member join-token create --worker`. Prefer {JOIN_TOKEN_VARIABLE}, which process "
    "lists do not show.",
)
@click.option(
    "--set",
    "settings",
    metavar="KEY=VALUE",
    multiple=True,
    callback=parse_pairs,
    help="A setting of this worker, such as workers.max=4, labels.zone=east, resources.gpu=1 or "
    "timeouts.shutdown_s=60. Repeatable.",
)
@click.option("--http", metavar="HOST:PORT", help="Serve /livez, /readyz and /metrics, without TLS or credentials.")
@click.option("--dir", "directory", type=DIRECTORY, help="Where to keep scratch files (default: the system's place).")
@with_options(LOG_OPTIONS)
def worker(modules: tuple[str, ...], token: str | None, directory: Path | None, **options: Any) -> int:
    """Run handlers as a temporary member of a cluster.

    A worker joins a running cluster, runs the tasks and workflows of each MODULE, and leaves. It does not vote,
    serves no clients and needs no persistent disk. Modules are searched in the working directory first.

    On SIGTERM or Ctrl-C, it finishes its tasks for up to `timeouts.shutdown_s` (by default 7 seconds), and hands back
    the rest. SIGHUP makes it load new code.
    """
    require_posix()
    signal.signal(signal.SIGHUP, lambda *_: None)  # Until the application has started, there is nothing to reload.
    from quorate.node.system.tuning import fast_imports

    with fast_imports():
        from quorate.node.process import StartupError
    # These modules need `cryptography`, which `fast_imports` hides.
    from quorate.node.admin.join import JoinError
    from quorate.node.config import Address
    from quorate.node.system.logs import LogSettings, configure_logging
    from quorate.node.temporary.node import RejectedError
    from quorate.node.temporary.process import WorkerOptions, run

    endpoints = _list_endpoints(options["endpoints"], options["data"])
    if not token:
        advice = "Create one with `quorate member join-token create --worker`."
        raise click.UsageError(f"A worker needs --token or {JOIN_TOKEN_VARIABLE}. {advice}")
    try:
        http = Address.parse(options["http"]) if options["http"] else None
    except ValueError:
        raise click.BadParameter(f"got {options['http']!r}, expected HOST:PORT.", param_hint="--http") from None
    os.environ.pop(JOIN_TOKEN_VARIABLE, None)  # Worker processes must not inherit it.
    logging = LogSettings(options["log_format"], options["log_level"], writes_to_journal())
    configure_logging(logging)
    try:
        return run(WorkerOptions(modules, endpoints, token.strip(), options["settings"], http, directory), logging)
    except JoinError as error:
        code = ExitCode.CANNOT_CONNECT if error.is_unreachable else ExitCode.REJECTED
        raise CommandError(f"{error}.", error.hint, code) from error
    except (RejectedError, StartupError) as error:
        raise CommandError(str(error), error.hint) from error


def _list_endpoints(endpoints: str | None, data: Path | None) -> tuple[str, ...]:
    from quorate.connections import unix

    is_data_explicit = click.get_current_context().get_parameter_source("data") is ParameterSource.COMMANDLINE
    if data is not None and (is_data_explicit or not endpoints):
        return (unix.locate_peer(data),)
    if names := tuple(filter(None, map(str.strip, (endpoints or "").split(",")))):
        return names
    raise click.UsageError("Give the addresses of the voters in --endpoints or QUORATE_ENDPOINTS, or use --data.")
