"""The `quorate certs` commands, which do not need a running cluster."""

from pathlib import Path

import click
import msgspec

from quorate.cli.common.help import examples
from quorate.cli.common.options import CLUSTER_FILE

DIRECTORY = click.option(
    "--dir",
    "directory",
    type=click.Path(file_okay=False, path_type=Path),
    help="Certificate directory (default: taken from the cluster file).",
)


@click.group()
def certs() -> None:
    """Create and rotate TLS certificates."""


@certs.command("create", epilog=examples("certs create cluster.yaml"))
@CLUSTER_FILE
@DIRECTORY
def create_certs(file: Path, directory: Path | None) -> None:
    """Create a CA, peer certificates and a client certificate.

    FILE is the cluster file that lists the peers.
    """
    from quorate.node.config import load
    from quorate.node.security import certs as security_certs

    config = load(file)
    target = directory or security_certs.certificate_directory(config)
    _print_paths(security_certs.create(config, target))
    if config.tls is None:
        click.echo(f"Add to {file}:\n\n{_tls_section(target, file.absolute().parent)}", err=True)


@certs.command("rotate", epilog=examples("certs rotate cluster.yaml"))
@CLUSTER_FILE
@DIRECTORY
def rotate_certs(file: Path, directory: Path | None) -> None:
    """Issue new certificates from the existing CA.

    Running peers reload them automatically.
    """
    from quorate.node.config import load
    from quorate.node.security import certs as security_certs

    config = load(file)
    _print_paths(security_certs.rotate(config, directory or security_certs.certificate_directory(config)))


def _print_paths(files: list[Path]) -> None:
    for path in files:
        click.echo(path)


def _tls_section(directory: Path, base: Path) -> str:
    """Format the `tls` section to add to the cluster file.

    Paths are relative where possible, so that one cluster file works on every host.
    """
    from quorate.node.security.certs import default_paths

    path = directory.absolute()
    path = path.relative_to(base) if path.is_relative_to(base) else path
    paths = msgspec.to_builtins(default_paths(path), enc_hook=str)
    return "tls:\n" + "".join(f"  {name}: '{value}'\n" for name, value in paths.items())
