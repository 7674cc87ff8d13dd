"""The `quorate certs` commands, which do not need a running cluster."""

from pathlib import Path

import click
import msgspec

from quorate.cli.common.errors import CommandError, ExitCode
from quorate.cli.common.output import JSON, TABLE, Output

_PATH = click.Path(exists=True, dir_okay=False, path_type=Path)
FILE = click.argument("file", envvar="QUORATE_FILE", type=_PATH)
DIRECTORY = click.option(
    "--folder", type=click.Path(file_okay=False, path_type=Path), help="Instead of where the file expects them."
)
MARKS = {"ok": ("ok", "green"), "warning": ("warning", "yellow"), "problem": ("problem", "red")}


@click.command()
@click.argument("file", envvar="QUORATE_FILE", type=_PATH, default="cluster.yaml")
@click.option("--peer", "peer_id", metavar="ID", help="As this peer (default: all peers on loopback addresses).")
@click.option("-o", "--output", envvar="QUORATE_OUTPUT", type=click.Choice([TABLE, JSON]), default=TABLE)
def doctor(file: Path, peer_id: str | None, output: str) -> None:
    """Check a cluster file and this host for problems.

    FILE defaults to cluster.yaml. Exits with code 1 if a problem must be fixed.
    """
    from quorate.node.doctor import diagnose

    findings = diagnose(file, peer_id)
    if output == JSON:
        Output(JSON).document(findings)
    else:
        for finding in findings:
            word, colour = MARKS[finding.level]
            click.echo(f"{click.style(f'{word:<8}', fg=colour)} {finding.what}: {finding.detail}")
            if finding.fix:
                click.echo(f"{'':<8} {finding.fix}")
    problems = sum(finding.level == "problem" for finding in findings)
    if problems:
        noun = "problem" if problems == 1 else "problems"
        raise CommandError(
            f"{problems} {noun} in {file}.", "Mend what is marked `problem`, then look again.", ExitCode.REJECTED
        )


@click.group()
def certs() -> None:
    """Create and rotate TLS certificates."""


@certs.command("create")
@FILE
@DIRECTORY
def create_certs(file: Path, folder: Path | None) -> None:
    """Create a CA, peer certificates and a client certificate.

    FILE is the cluster file that lists the peers.
    """
    from quorate.node.config import load
    from quorate.node.security import certs as security_certs

    config = load(file)
    target = folder or security_certs.certificate_directory(config)
    _print_paths(security_certs.create(config, target))
    if config.tls is None:
        click.echo(f"Add to {file}:\n\n{_tls_section(target, file.absolute().parent)}", err=True)


@certs.command("rotate")
@FILE
@DIRECTORY
def rotate_certs(file: Path, folder: Path | None) -> None:
    """Issue new certificates from the existing CA.

    Running peers reload them automatically.
    """
    from quorate.node.config import load
    from quorate.node.security import certs as security_certs

    config = load(file)
    _print_paths(security_certs.rotate(config, folder or security_certs.certificate_directory(config)))


def _print_paths(files: list[Path]) -> None:
    for path in files:
        click.echo(path)


def _tls_section(folder: Path, base: Path) -> str:
    """Format the `tls` section. Paths are relative where possible, so one cluster file works on every host."""
    from quorate.node.security.certs import default_paths

    path = folder.absolute()
    path = path.relative_to(base) if path.is_relative_to(base) else path
    paths = msgspec.to_builtins(default_paths(path), enc_hook=str)
    return "tls:\n" + "".join(f"  {name}: '{value}'\n" for name, value in paths.items())


@click.group()
def tokens() -> None:
    """Create bearer tokens for HTTP clients."""


@tokens.command("create")
@FILE
@click.argument("name")
def create_token(file: Path, name: str) -> None:
    """Create and print a token for the principal NAME.

    The token is shown only once. Its hash is stored in the token file that the cluster file FILE names.
    """
    from quorate.node.config import load
    from quorate.node.security import tokens as security_tokens

    config = load(file)
    if config.tokens is None:
        hint = f"Add to it, then repeat:\n\ntokens:\n  file: {file.parent / 'tokens.yaml'}"
        raise CommandError(f"{file} names no file for tokens.", hint, ExitCode.REJECTED)
    click.echo(security_tokens.create(config.tokens.file, name))


COMMANDS = {"doctor": doctor, "certs": certs, "tokens": tokens}
