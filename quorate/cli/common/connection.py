"""Connection and output options shared by all commands that contact a cluster.

Settings are taken from these sources, in order of precedence:

1. Options after the subcommand.
2. Options before the subcommand.
3. The cluster file given with `--cluster`.
4. Environment variables.
5. The cluster file given in the environment.
6. The data directory given in the environment.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click
from click.core import ParameterSource

from quorate.api.selectors import AddressText
from quorate.cli.common.errors import CommandError
from quorate.cli.common.help import CommandGroup
from quorate.cli.common.options import DIRECTORY, EXISTING_FILE, OUTPUT, Seconds
from quorate.cli.common.output import TABLE, Output, warn
from quorate.client.protocol.settings import resolve_settings
from quorate.connections.unix import locate_peer
from quorate.errors import IncompleteListWarning

if TYPE_CHECKING:
    from quorate.client.sync import Client


TIMEOUT_S = 10.0
CONNECT_TIMEOUT_S = 2.0


def _option(name: str, text: str, **settings: Any) -> Callable[[Any], Any]:
    """Declare an option whose environment variable is the same for all commands."""
    settings.setdefault("envvar", f"QUORATE_{name.replace('-', '_').upper()}")
    return click.option(f"--{name}", help=text, default=None, **settings)


COMMON_OPTIONS = (
    _option("endpoints", "Peer addresses, tried in order.", metavar="HOST:PORT,..."),
    _option("cluster", "Read peer addresses and certificates from a cluster file.", type=EXISTING_FILE),
    _option("data", "Use the lone peer that has this data directory.", type=DIRECTORY),
    _option("token", "Bearer token. Prefer QUORATE_TOKEN, which process lists do not show."),
    _option("ca", "CA certificate of the cluster.", metavar="PEM"),
    _option("cert", "Client certificate.", metavar="PEM"),
    _option("tls-key", "Private key of the client certificate.", metavar="PEM", envvar="QUORATE_KEY"),
    _option("insecure-discovery", "Without TLS, also send the token to discovered peer addresses.", is_flag=True),
    _option("shard", "The shard for commands that name no namespace, task or peer (provisional).", metavar="NAME"),
    _option("timeout", f"Time limit per request, including failover (default: {TIMEOUT_S:g}).", type=Seconds(0.1)),
    OUTPUT,
    _option("debug", "Print a traceback on errors.", is_flag=True),
)

_ARGUMENTS = {name: name for name in ("endpoints", "token", "ca", "cert", "insecure_discovery", "shard")}
"""The keyword argument of `Client` for each option."""
_ARGUMENTS["tls_key"] = "key"
_NAMES = (*_ARGUMENTS, "cluster", "data", "timeout", "output", "debug")


class ClientCommand(click.Command):
    """A command that contacts a cluster. It has the common options, and its first argument is a `CliConnection`."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        for param in self.params:
            if isinstance(param, click.Option) and param.default != "":
                param.show_default = param.show_default or True
        for option in COMMON_OPTIONS:
            option(self)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Accept a negative number as an argument, which Click would take for an option."""
        try:
            return super().parse_args(ctx, [*args])
        except click.NoSuchOption as error:
            if not re.fullmatch(r"-\d", error.option_name):
                raise
        ctx.ignore_unknown_options = True
        return super().parse_args(ctx, args)

    def invoke(self, ctx: click.Context) -> Any:
        assert self.callback is not None
        arguments = {name: value for name, value in ctx.params.items() if name not in _NAMES}
        with warnings.catch_warnings(action="always", category=IncompleteListWarning):
            warnings.showwarning = partial(_show_warning, warnings.showwarning)
            return ctx.invoke(self.callback, CliConnection(ctx), **arguments)


class ClientGroup(CommandGroup):
    """A group whose commands are `ClientCommand`s, as are those of its subgroups."""

    command_class = ClientCommand
    group_class = type


def _show_warning(default: Callable[..., None], message: Warning | str, *args: Any, **kwargs: Any) -> None:
    """Print an incomplete listing as a message for the user, and leave other warnings to Python."""
    if isinstance(message, IncompleteListWarning):
        warn(f"Warning: {message}.")
    else:
        default(message, *args, **kwargs)


class CliConnection:
    """The resolved connection and output options of one command invocation."""

    def __init__(self, context: click.Context) -> None:
        self._context = context
        self._options = {name: value for name in _NAMES if (value := context.params[name]) is not None}
        self._from_command_line = {
            name: level.params[name]
            for level in (context.find_root(), context)
            for name in _NAMES
            if level.get_parameter_source(name) is ParameterSource.COMMANDLINE
        }
        if "data" in self._from_command_line:
            self._from_command_line.setdefault("endpoints", [locate_peer(self._from_command_line["data"])])
        self._options |= self._from_command_line
        self.output = Output(self._options.get("output", TABLE))
        self.shard: str = self._options.get("shard", "")
        """The shard that the user selected, or an empty string."""

    def resolve_task(self, task: str, consistency: Any = "linearizable") -> str:
        """Return the task ID for an ID or an address, so that all requests of a command concern the same task."""
        return task if "=" not in task else self.client().task(AddressText(task)).info(consistency).id

    def client(self, only: str = "", shard: str | None = None) -> Client:
        """Create a client, which is closed when the command ends.

        Args:
            only: The URL that a peer announces. If it is given, the client contacts no other peer.
            shard: Shard to select instead of the one in `--shard`.

        Raises:
            ValueError: An option is invalid.
            ConfigError: The cluster file is invalid.
            CommandError: The credentials must not be sent to `only`.
        """
        from quorate.client.sync import Client

        options = self._options
        if file := options.get("cluster"):
            from_file = read_cluster_options(file)
            is_explicit = "cluster" in self._from_command_line
            options = options | from_file | (self._from_command_line if is_explicit else options)
        arguments: Any = {argument: options.get(name) for name, argument in _ARGUMENTS.items()}
        if shard is not None:
            arguments["shard"] = shard
        if only:
            if risk := resolve_settings(**arguments).learned_address_risk(only):
                hint = "List the peer with --endpoints or --cluster. Without TLS, you can pass --insecure-discovery."
                raise CommandError(f"Refusing to contact a peer: {risk}.", hint)
            arguments["endpoints"] = only
        timeout_s = options.get("timeout", TIMEOUT_S)
        client = Client(**arguments, timeout=timeout_s, connect_timeout=min(timeout_s, CONNECT_TIMEOUT_S))

        @self._context.call_on_close
        def close() -> None:
            if (island := ", ".join(client.island)) and not only:
                warn(f"Warning: this response from a minority partition ({island}) may be stale.")
            client.close()

        return client


def read_cluster_options(file: Path) -> dict[str, Any]:
    """Read endpoints and TLS settings from a cluster file, including the admin certificate if it exists."""
    from quorate.node.config import load
    from quorate.node.security import certs

    config = load(file)
    locate = config.local_url_of if config.is_lone else config.url_of
    arguments: dict[str, Any] = {"endpoints": [locate(peer) for peer in config.peers]}
    if config.tls is not None:
        arguments["ca"] = str(config.tls.ca)
        client = config.tls.for_peer(certs.ADMIN)
        if client.cert.is_file() and client.key.is_file():
            arguments |= {"cert": str(client.cert), "tls_key": str(client.key)}
    return arguments
