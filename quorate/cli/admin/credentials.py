"""The `quorate certs` and `quorate tokens` commands. Only `revoke` needs a running cluster."""

import os
import re
from pathlib import Path

import click
import msgspec

from quorate.cli.common.connection import CliConnection, ClientCommand
from quorate.cli.common.errors import CommandError
from quorate.cli.common.help import CommandGroup, examples
from quorate.cli.common.options import CLUSTER_FILE, CLUSTER_FILE_OR_DATA
from quorate.cli.common.output import warn
from quorate.cli.common.revocations import revoke
from quorate.node.config import ClusterConfig, TlsConfig, load
from quorate.node.config.lone_peer import load_file_or_directory
from quorate.node.security import certs as security_certs
from quorate.node.security import tokens as security_tokens

SERIAL = re.compile(r"[0-9a-fA-F:]+")
PEM_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----.*?-----END CERTIFICATE-----", re.DOTALL)

DIRECTORY = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Certificate directory (default: taken from the cluster file).",
)
LIFETIME = click.IntRange(1, 36_500)
RENEWED_DAYS = click.option("--days", type=LIFETIME, metavar="DAYS", help="Lifetime (default: that of the old ones).")


def _load(file: Path, directory: Path | None) -> tuple[ClusterConfig, Path]:
    """Read a cluster file, and return it with the directory of its certificates."""
    config = load(file)
    return config, directory or security_certs.certificate_directory(config)


@click.group(cls=CommandGroup)
def certs() -> None:
    """Create, rotate and revoke TLS certificates."""


@certs.command("create", epilog=examples("certs create cluster.yaml", "certs create cluster.yaml --days 90"))
@CLUSTER_FILE
@DIRECTORY
@click.option("--days", type=LIFETIME, metavar="DAYS", help="Lifetime of the certificates (default: 3650).")
@click.option("--ca-days", type=LIFETIME, metavar="DAYS", help="Lifetime of the CA (default: 7300).")
def create_certs(file: Path, directory: Path | None, days: int | None, ca_days: int | None) -> None:
    """Create a CA, peer certificates and a client certificate.

    FILE is the cluster file that lists the peers.
    """
    config, target = _load(file, directory)
    _print_paths(security_certs.create(config, target, days, ca_days))
    if config.tls is None:
        warn(f"Add to {file}:\n\n{_tls_section(target, file.absolute().parent)}")


@certs.command("add", epilog=examples("certs add cluster.yaml"))
@CLUSTER_FILE
@DIRECTORY
@RENEWED_DAYS
def add_certs(file: Path, directory: Path | None, days: int | None) -> None:
    """Issue certificates for new peers from the existing CA.

    Run this after you add peers or a shard to FILE. Existing certificates and keys are not changed.
    """
    added = security_certs.add(*_load(file, directory), days)
    _print_paths(added)
    if not added:
        warn(f"Every peer in {file} already has a certificate or a key. No files were written.")


@certs.command("rotate", epilog=examples("certs rotate cluster.yaml"))
@CLUSTER_FILE
@DIRECTORY
@RENEWED_DAYS
def rotate_certs(file: Path, directory: Path | None, days: int | None) -> None:
    """Issue new certificates from the existing CA.

    Running peers reload them automatically. The replaced certificates are not revoked, because peers and clients use
    them until the new files arrive. The command prints how to revoke them afterwards.
    """
    config, target = _load(file, directory)
    replaced = security_certs.installed_serials(config, target)
    _print_paths(security_certs.rotate(config, target, days))
    if replaced:
        warn(
            f"The replaced certificates ({', '.join(replaced)}) stay valid until they expire or are revoked. Copy the "
            "new files to all peers and clients, and then run:\n\n"
            f"  quorate certs revoke {' '.join(replaced.values())}"
        )


@certs.command("revoke", cls=ClientCommand, epilog=examples("certs revoke old/admin.pem"))
@click.argument("certificates", metavar="CERTIFICATE...", nargs=-1, required=True)
def revoke_certs(connection: CliConnection, certificates: tuple[str, ...]) -> None:
    """Revoke client or peer certificates on all peers.

    CERTIFICATE is a PEM file or a serial number in hex. Open connections that use the certificate are closed. A peer
    whose certificate is revoked stays a member, but is cut off until it has a new one. The command reports peers that
    have not applied the revocation yet; repeat it to check again. The exit code is 6 if a shard has not been reached
    yet.
    """
    revoke(connection, certificates=[_read_certificate(argument) for argument in certificates])


def _read_certificate(argument: str) -> str:
    """Return a serial number, or the first certificate in a file. A private key in the same file is never sent."""
    if SERIAL.fullmatch(argument) and not os.path.exists(argument):
        return argument
    try:
        found = PEM_CERTIFICATE.search(Path(argument).read_text(encoding="ascii", errors="replace"))
    except OSError as error:
        message = f"cannot read {argument}: {error.strerror}; give a PEM file or a serial number in hex"
        raise click.BadParameter(message, param_hint="CERTIFICATE") from error
    if found is None:
        raise click.BadParameter(f"{argument} contains no PEM certificate", param_hint="CERTIFICATE")
    return found[0]


def _print_paths(files: list[Path]) -> None:
    for path in files:
        click.echo(path)
    if files:
        warn(security_certs.describe_lifetime(files[-1]))


def _tls_section(directory: Path, base: Path) -> str:
    """Format the `tls` section to add to the cluster file.

    Paths are relative where possible, so that one cluster file works on every host.
    """
    path = directory.absolute()
    path = path.relative_to(base) if path.is_relative_to(base) else path
    paths = msgspec.to_builtins(TlsConfig.in_directory(path), enc_hook=str)
    return "tls:\n" + "".join(f"  {name}: '{value}'\n" for name, value in paths.items())


@click.group(cls=CommandGroup)
def tokens() -> None:
    """Create and revoke bearer tokens for HTTP clients."""


@tokens.command("create", epilog=examples("tokens create cluster.yaml ci", "tokens create data operator"))
@CLUSTER_FILE_OR_DATA
@click.argument("name")
def create_token(file: Path, name: str) -> None:
    """Create and print a token for the principal NAME.

    The token is shown only once. Its hash is stored in the token file that is configured in FILE, which is the
    cluster file or the data directory of a lone peer.
    """
    config = load_file_or_directory(file)
    if config.tokens is None:
        hint = f"Add this section and try again:\n\ntokens:\n  file: {file.parent / 'tokens.yaml'}"
        raise CommandError(f"{file} does not configure a token file.", hint)
    click.echo(security_tokens.create(config.tokens.file, name))


@tokens.command("revoke", cls=ClientCommand, epilog=examples("tokens revoke ci"))
@click.argument("names", metavar="NAME...", nargs=-1, required=True)
def revoke_tokens(connection: CliConnection, names: tuple[str, ...]) -> None:
    """Revoke tokens on all peers.

    NAME is the name or the hash of a token, as in the token file. Open requests and streams that use the token end. The
    command reports peers that have not applied the revocation yet; repeat it to check again. The exit code is 6 if a
    shard has not been reached yet.
    """
    revoke(connection, tokens=names)
