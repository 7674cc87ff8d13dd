"""The `quorate peer` command."""

import os
import signal
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import DIRECTORY, EXISTING_FILE, parse_pairs, with_options
from quorate.cli.common.output import warn
from quorate.platforms import require_posix
from quorate.platforms.systemd import writes_to_journal

if TYPE_CHECKING:
    from quorate.node.config import ClusterConfig

LONE_OPTIONS = {"data": "--data", "modules": "--module", "settings": "--set", "socket": "--socket"}
JOIN_OPTIONS = {"directory": "--dir", "requested_id": "--id", "raft": "--raft", "no_start": "--no-start"}
JOIN_TOKEN_VARIABLE = "QUORATE_JOIN_TOKEN"
JOIN_TIMEOUT_S = 60.0
"""Seconds for which a new peer retries its join request."""
LOG_OPTIONS = (
    click.option(
        "--log-format", type=click.Choice(["text", "json"]), default="text", help="Log format (default: text)."
    ),
    click.option(
        "--log-level",
        type=click.Choice(["debug", "info", "warning", "error"]),
        default="info",
        help="Lowest level to log, unless the handler modules configure logging themselves (default: info).",
    ),
)


@click.command(
    epilog=examples(
        "peer --data /var/lib/quorate --module shop.tasks",
        "peer --data data --module quorate.contrib.django --set workers.max=4",
        "peer cluster.yaml a",
        'peer --join 10.0.0.1:8101 --token "$JOIN_TOKEN"',
    )
)
@click.argument("file", envvar="QUORATE_FILE", type=EXISTING_FILE, required=False)
@click.argument("peer_id", metavar="[ID]", envvar="QUORATE_PEER_ID", required=False)
@click.option("--data", envvar="QUORATE_DATA", type=DIRECTORY, help="Run a lone peer on this data directory.")
@click.option(
    "-m", "--module", "modules", metavar="NAME", multiple=True, help="With --data: module with handlers. Repeatable."
)
@click.option(
    "--set",
    "settings",
    metavar="KEY=VALUE",
    multiple=True,
    callback=parse_pairs,
    help="With --data: a setting of the cluster file, such as workers.max=4. Repeatable.",
)
@click.option(
    "--socket",
    type=click.Path(dir_okay=False, readable=False, path_type=Path),
    help="With --data: Unix socket for clients (default: quorate.sock in the data directory).",
)
@click.option("--join", "address", metavar="HOST:PORT", help="Join the cluster through the peer at this HTTP address.")
@click.option(
    "--token",
    envvar=JOIN_TOKEN_VARIABLE,
    metavar="TOKEN",
    help=f"With --join: the token from `quorate member join-token create`. Prefer {JOIN_TOKEN_VARIABLE}, which "
    "process lists do not show.",
)
@click.option("--dir", "directory", type=DIRECTORY, default="peer", help="With --join: new directory (default: peer).")
@click.option("--id", "requested_id", default="", metavar="ID", help="With --join: new peer ID (default: generated).")
@click.option("--raft", default="", metavar="HOST:PORT", help="With --join: address for connections from other peers.")
@click.option(
    "--http",
    default="",
    metavar="HOST:PORT",
    help="With --join: address for connections from clients. With --data: TCP port for the dashboard and for clients "
    "that have a token.",
)
@click.option("--no-start", is_flag=True, help="With --join: add the new peer to the cluster, but do not start it.")
@click.option(
    "--bootstrap",
    is_flag=True,
    help="On the first start, form the cluster as soon as a majority of its peers is up, instead of all of them. A new "
    "or recovered shard also does not wait for unreachable shards.",
)
@with_options(LOG_OPTIONS)
def peer(file: Path | None, peer_id: str | None, address: str | None, **options: Any) -> int:
    """Run one peer, alone or as a member of a cluster.

    With --data, a lone peer serves the handlers in each --module. It needs no cluster file, and listens only on a Unix
    socket. Modules are searched in the working directory first.

    Otherwise, FILE is the cluster file, and ID names one of its peers. With --join and --token, a new peer joins a
    running cluster instead. The same command restarts that peer later.

    The peer runs until SIGTERM or Ctrl-C. SIGHUP makes it load new code, like `quorate cluster reload`.
    """
    require_posix()
    signal.signal(signal.SIGHUP, lambda *_: None)  # Until the first worker starts, there is nothing to reload.
    from quorate.node.system.tuning import fast_imports, tune_gc

    with fast_imports():
        from quorate.node.config import load, lone_peer
        from quorate.node.process import StartupError, run
        from quorate.node.system.logs import LogSettings, configure_logging

    os.environ.pop(JOIN_TOKEN_VARIABLE, None)  # Worker processes must not inherit it.
    logging = LogSettings(options["log_format"], options["log_level"], writes_to_journal())
    configure_logging(logging)
    is_member = file is not None or address is not None
    if is_member:
        _reject_options(LONE_OPTIONS, "is for a lone peer, which has no cluster file")
    if address is not None:
        file, peer_id = _join(address, **options)
        if options["no_start"]:
            return ExitCode.SUCCESS
    if file is not None and peer_id is not None:
        config = load(file, peer_id)
    elif options["data"] is not None and not is_member:
        config = _configure_lone_peer(**options)
        peer_id = lone_peer.PEER_ID
    else:
        raise click.UsageError("Specify --data, or FILE and ID, or --join and --token.")

    def on_loaded() -> None:
        if not is_member:
            lone_peer.record(config)
        tune_gc()

    try:
        return run(config, peer_id, logging, bootstrap=options["bootstrap"], on_loaded=on_loaded)
    except StartupError as error:
        raise CommandError(str(error), error.hint) from error


def _reject_options(flags: dict[str, str], reason: str) -> None:
    """Reject the options that the command line gives in vain. The environment may be meant for other commands."""
    for name, flag in flags.items():
        if click.get_current_context().get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"{flag} {reason}.")


def _configure_lone_peer(data: Path, modules: tuple[str, ...], **options: Any) -> "ClusterConfig":
    from quorate.node.config import lone_peer

    _reject_options(JOIN_OPTIONS, "requires --join")
    return lone_peer.configure(data, modules, options["settings"], socket=options["socket"], http=options["http"])


def _join(address: str, token: str | None, directory: Path, requested_id: str, **options: str) -> tuple[Path, str]:
    from quorate.node.admin.join import JoinError, JoinOptions, join

    if not token:
        raise click.UsageError("--join requires --token. Create one with `quorate member join-token create`.")
    try:
        file, peer_id = join(
            JoinOptions(address, token, directory, requested_id, options["raft"], options["http"]),
            JOIN_TIMEOUT_S,
            lambda reason: warn(f"{reason}. Retrying for up to {JOIN_TIMEOUT_S:g} s."),
        )
    except JoinError as error:
        raise CommandError(f"{error}.", error.hint) from error
    warn(f"Joined as peer {peer_id}. To start it again, run: quorate peer {file} {peer_id}")
    return file, peer_id
