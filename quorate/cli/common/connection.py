"""Connection and output options shared by all commands that contact a cluster.

Settings are taken from these sources, in order of precedence:

1. Options after the subcommand.
2. Options before the subcommand.
3. The cluster file given with `--cluster`.
4. Environment variables.
5. The cluster file given in the environment.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

import click
from click.core import ParameterSource

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.options import EXISTING_FILE, OUTPUT
from quorate.cli.common.output import TABLE, Output
from quorate.errors import IncompleteListWarning

if TYPE_CHECKING:
    from quorate.client.sync import Client

F = TypeVar("F", bound=Callable[..., Any])

TIMEOUT_S = 10.0
CONNECT_TIMEOUT_S = 2.0

_OPTIONS = (
    click.option(
        "--endpoints", envvar="QUORATE_ENDPOINTS", metavar="HOST:PORT,...", help="Peer addresses, tried in order."
    ),
    click.option(
        "--cluster",
        envvar="QUORATE_CLUSTER",
        metavar="FILE",
        type=EXISTING_FILE,
        help="Read peer addresses and certificates from a cluster file.",
    ),
    click.option(
        "--token", envvar="QUORATE_TOKEN", help="Bearer token. Prefer QUORATE_TOKEN, which process lists do not show."
    ),
    click.option("--ca", envvar="QUORATE_CA", metavar="PEM", help="CA certificate of the cluster."),
    click.option("--cert", envvar="QUORATE_CERT", metavar="PEM", help="Client certificate."),
    click.option("--tls-key", envvar="QUORATE_KEY", metavar="PEM", help="Private key of the client certificate."),
    click.option(
        "--insecure-discovery",
        envvar="QUORATE_INSECURE_DISCOVERY",
        is_flag=True,
        default=None,
        help="Without TLS, also send the token to peer addresses learned from the cluster.",
    ),
    click.option(
        "--shard",
        envvar="QUORATE_SHARD",
        metavar="NAME",
        help="In a sharded cluster, the shard for commands that name no namespace, task or peer.",
    ),
    click.option(
        "--timeout",
        envvar="QUORATE_TIMEOUT",
        type=click.FloatRange(min=0.1),
        metavar="SECONDS",
        help=f"Time limit per request, including failover (default: {TIMEOUT_S:g}).",
    ),
    OUTPUT,
    click.option("--debug", is_flag=True, default=None, help="Print a traceback on errors."),
)

_CLIENT_NAMES = ("endpoints", "token", "ca", "cert", "insecure_discovery", "shard")
"""The options that `Client` accepts under the same name."""
_NAMES = (*_CLIENT_NAMES, "cluster", "tls_key", "timeout", "output", "debug")


def common_options(command: F) -> F:
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


def with_connection(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the shared options to a command, and pass it a `CliConnection` as its first argument."""

    def wrapped(*args: Any, **kwargs: Any) -> Any:
        for name in _NAMES:
            del kwargs[name]
        with warnings.catch_warnings(action="always", category=IncompleteListWarning):
            warnings.showwarning = partial(_show_warning, warnings.showwarning)
            return command(CliConnection(click.get_current_context()), *args, **kwargs)

    wrapped.__name__ = command.__name__
    wrapped.__doc__ = command.__doc__
    wrapped.__click_params__ = getattr(command, "__click_params__", [])  # type: ignore[attr-defined]  # Click stores parameters here.
    return common_options(wrapped)


def _show_warning(default: Callable[..., None], message: Warning | str, *args: Any, **kwargs: Any) -> None:
    """Print an incomplete listing as a message for the user, and leave other warnings to Python."""
    if isinstance(message, IncompleteListWarning):
        click.echo(f"Warning: {message}.", err=True)
    else:
        default(message, *args, **kwargs)


class CliConnection:
    """The resolved connection and output options of one command invocation."""

    def __init__(self, context: click.Context) -> None:
        self._from_command_line = _command_line_options(context.find_root()) | _command_line_options(context)
        self._from_environment = {name: value for name in _NAMES if (value := context.params[name]) is not None}
        self._options = self._from_environment | self._from_command_line
        self.output = Output(self._options.get("output", TABLE))
        self.shard: str = self._options.get("shard", "")
        """The shard that the user selected, or an empty string."""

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
        from quorate.client.protocol.settings import resolve_settings
        from quorate.client.sync import Client

        arguments = self._resolve_arguments()
        if shard is not None:
            arguments["shard"] = shard
        if only:
            if risk := resolve_settings(**arguments).learned_address_risk(only):
                hint = "List the peer with --endpoints or --cluster. Without TLS, you can pass --insecure-discovery."
                raise CommandError(f"Refusing to contact a peer: {risk}.", hint, ExitCode.REJECTED)
            arguments["endpoints"] = only
        timeout_s = self._options.get("timeout", TIMEOUT_S)
        client = Client(**arguments, timeout=timeout_s, connect_timeout=min(timeout_s, CONNECT_TIMEOUT_S))
        context = click.get_current_context()
        context.call_on_close(client.close)
        if not only:
            context.call_on_close(lambda: _warn_if_partitioned(client))
        return client

    def _resolve_arguments(self) -> dict[str, Any]:
        file = self._options.get("cluster")
        from_file = {} if file is None else client_arguments_from_file(file)
        if "cluster" in self._from_command_line:
            return _client_arguments(self._from_environment) | from_file | _client_arguments(self._from_command_line)
        return from_file | _client_arguments(self._options)


def _command_line_options(context: click.Context) -> dict[str, Any]:
    params = context.params
    return {name: params[name] for name in _NAMES if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}


def _client_arguments(options: dict[str, Any]) -> dict[str, Any]:
    """Convert option names to `Client` keyword arguments."""
    names = {name: name for name in _CLIENT_NAMES} | {"tls_key": "key"}
    return {names[name]: value for name, value in options.items() if name in names}


def _warn_if_partitioned(client: Client) -> None:
    if client.island:
        click.echo(
            f"Warning: this response from a minority partition ({', '.join(client.island)}) may be stale.", err=True
        )


def client_arguments_from_file(file: Path) -> dict[str, Any]:
    """Read endpoints and TLS settings from a cluster file, including the admin certificate if it exists."""
    from quorate.node.config import load
    from quorate.node.security import certs

    config = load(file)
    arguments: dict[str, Any] = {"endpoints": [f"{config.http_scheme}://{peer.http}" for peer in config.peers]}
    if config.tls is not None:
        arguments["ca"] = str(config.tls.ca)
        client = config.tls.for_peer(certs.ADMIN)
        if client.cert.is_file() and client.key.is_file():
            arguments |= {"cert": str(client.cert), "key": str(client.key)}
    return arguments
