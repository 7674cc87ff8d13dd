"""The `quorate tokens` commands."""

from pathlib import Path

import click

from quorate.cli.common.connection import CliConnection, with_connection
from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.help import examples
from quorate.cli.common.options import CLUSTER_FILE
from quorate.cli.common.revocations import revoke


@click.group()
def tokens() -> None:
    """Create and revoke bearer tokens for HTTP clients."""


@tokens.command("create", epilog=examples("tokens create cluster.yaml ci"))
@CLUSTER_FILE
@click.argument("name")
def create_token(file: Path, name: str) -> None:
    """Create and print a token for the principal NAME.

    The token is shown only once. Its hash is stored in the token file that is configured in FILE, the cluster file.
    """
    from quorate.node.config import load
    from quorate.node.security import tokens as security_tokens

    config = load(file)
    if config.tokens is None:
        hint = f"Add this section and try again:\n\ntokens:\n  file: {file.parent / 'tokens.yaml'}"
        raise CommandError(f"{file} does not configure a token file.", hint, ExitCode.REJECTED)
    click.echo(security_tokens.create(config.tokens.file, name))


@tokens.command("revoke", epilog=examples("tokens revoke ci"))
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
@with_connection
def revoke_tokens(connection: CliConnection, names: tuple[str, ...]) -> None:
    """Revoke tokens on all peers.

    NAME is the name or the hash of a token, as in the token file. Open requests and streams that use the token end. The
    command reports peers that have not applied the revocation yet; repeat it to check again. The exit code is 6 if a
    shard has not been reached yet.
    """
    revoke(connection, tokens=names)
